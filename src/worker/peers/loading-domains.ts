/** Which egress domains load a file at the same time, as load orders say: they bring in its blocks together. */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { PriceLocation } from "../../base/egress/prices.ts";
import type { FileVersionId, JobId } from "../../base/ids.ts";

/** So long counts what a worker of another domain says of a load that no order has told of. */
const heardMs = 10_000;
const heardMax = 1000;

export class LoadingDomains {
  readonly #nowMs: () => number;
  readonly #heard = new BoundedMap<
    FileVersionId,
    { readonly domains: readonly PriceLocation[]; readonly untilMs: number }
  >({ entriesMax: heardMax });
  readonly #byJob = new Map<JobId, readonly PriceLocation[]>();
  readonly #jobs = new Map<FileVersionId, Set<JobId>>();

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs;
  }

  /** A worker of another domain asks for a block of the file, which these load. */
  hear(id: FileVersionId, domains: readonly string[]): void {
    if (domains.length < 2 || this.#jobs.has(id)) return;
    this.#heard.set(id, { domains: domains as readonly PriceLocation[], untilMs: this.#nowMs() + heardMs });
  }

  /** An order names files of a job, and the domains of all its workers. */
  begin(jobId: JobId, domains: readonly string[], files: Iterable<FileVersionId>): void {
    if (domains.length < 2) return;
    this.#byJob.set(jobId, domains as readonly PriceLocation[]);
    for (const id of files) {
      const jobs = this.#jobs.get(id);
      if (jobs === undefined) this.#jobs.set(id, new Set([jobId]));
      else jobs.add(jobId);
    }
  }

  end(jobId: JobId): void {
    if (!this.#byJob.delete(jobId)) return;
    for (const [id, jobs] of this.#jobs) if (jobs.delete(jobId) && jobs.size === 0) this.#jobs.delete(id);
  }

  /** Empty: no load that is known here spans several domains. */
  of(id: FileVersionId): readonly PriceLocation[] {
    const jobs = this.#jobs.get(id);
    if (jobs === undefined) {
      const heard = this.#heard.get(id);
      return heard !== undefined && heard.untilMs > this.#nowMs() ? heard.domains : [];
    }
    return [...new Set([...jobs].flatMap((jobId) => this.#byJob.get(jobId) ?? []))];
  }
}
