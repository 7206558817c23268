/**
 * Tracks which regions load a file at the same time, according to load orders. Those regions share its origin reads.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { PriceLocation } from "../../base/egress/prices.ts";
import type { FileVersionId, JobId } from "../../base/ids.ts";
import { addTo } from "../../base/maps.ts";

/** Lifetime of another region's report of a load for which no order has arrived. */
const announcedMs = 10_000;
const announcedMax = 1000;

export class LoadingDomains {
  readonly #nowMs: () => number;
  readonly #announced = new BoundedMap<
    FileVersionId,
    { readonly domains: readonly PriceLocation[]; readonly untilMs: number }
  >({ entriesMax: announcedMax });
  readonly #byJob = new Map<JobId, readonly PriceLocation[]>();
  readonly #jobs = new Map<FileVersionId, Set<JobId>>();

  constructor(nowMs: () => number) {
    this.#nowMs = nowMs;
  }

  /** A worker of another region says that these regions are loading the file. */
  receive(id: FileVersionId, domains: readonly string[]): void {
    if (domains.length < 2 || this.#jobs.has(id)) return;
    this.#announced.set(id, { domains: domains as readonly PriceLocation[], untilMs: this.#nowMs() + announcedMs });
  }

  /** Records an order's files and the regions of all its workers. */
  begin(jobId: JobId, domains: readonly string[], files: Iterable<FileVersionId>): void {
    if (domains.length < 2) return;
    this.#byJob.set(jobId, domains as readonly PriceLocation[]);
    for (const id of files) addTo(this.#jobs, id, jobId);
  }

  end(jobId: JobId): void {
    if (!this.#byJob.delete(jobId)) return;
    for (const [id, jobs] of this.#jobs) if (jobs.delete(jobId) && jobs.size === 0) this.#jobs.delete(id);
  }

  /** Empty if no known load of the file spans several regions. */
  of(id: FileVersionId): readonly PriceLocation[] {
    const jobs = this.#jobs.get(id);
    if (jobs === undefined) {
      const announced = this.#announced.get(id);
      return announced !== undefined && announced.untilMs > this.#nowMs() ? announced.domains : [];
    }
    return [...new Set([...jobs].flatMap((jobId) => this.#byJob.get(jobId) ?? []))];
  }
}
