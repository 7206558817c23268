/** Reads the job documents: loads, and the other kinds that share their table. */

import type { JobId } from "../../base/ids.ts";
import { parseJson } from "../../base/lenient.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { isLoad, type StoredJob } from "./job-document.ts";
import type { TimeSlices } from "./time-slices.ts";

/** `value` is the parsed document. */
export type ParsedJob = StoredJob & { readonly value: unknown };

const storedJobsMax = 50_000;
const pageRows = 200;

type Dependencies = { readonly namespace: Pick<Namespace, "documents">; readonly slices: Pick<TimeSlices, "pause"> };

export class StoredJobs {
  readonly #deps: Dependencies;
  #held: readonly ParsedJob[] | undefined;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  get(id: JobId): ParsedJob | undefined {
    return this.#read(1, id).find((job) => job.id === id);
  }

  loads(): ParsedJob[] {
    return (this.#held ?? this.#read(storedJobsMax)).filter(({ value }) => isLoad(value));
  }

  others(): ParsedJob[] {
    return (this.#held ?? this.#read(storedJobsMax)).filter(({ value }) => !isLoad(value));
  }

  /**
   * Reads them once for all duties of a new leader, and pauses, because thousands would block it for so long that it is
   * deposed. No job may change until the result is disposed of.
   */
  async hold(): Promise<Disposable> {
    const all: ParsedJob[] = [];
    for (let page = this.#read(pageRows); ; page = this.#read(pageRows, ((all.at(-1)?.id ?? 0) + 1) as JobId)) {
      if (all.push(...page) >= storedJobsMax || page.length < pageRows) break;
      await this.#deps.slices.pause();
    }
    this.#held = all;
    return { [Symbol.dispose]: () => void (this.#held = undefined) };
  }

  #read(limit: number, from?: JobId): ParsedJob[] {
    return this.#deps.namespace.documents
      .jobs(limit, from)
      .map(({ jobId, document, progress }) => ({ id: jobId, document, progress, value: parseJson(document) }));
  }
}
