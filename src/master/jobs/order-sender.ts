/** Sends the orders of load jobs to workers: what to load, and which jobs have ended. */

import { present } from "../../base/assert.ts";
import { defined } from "../../base/defined.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import type { LoadPlan } from "../../base/jobs.ts";
import type { Clock } from "../../io/clock.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { Protection } from "../pins/protection.ts";
import type { JobDocument } from "../state/job-document.ts";
import { isStart, workOf } from "./job-work.ts";
import type { LoadSpans } from "./load-spans.ts";
import type { JobPlannerDependencies } from "./planner.ts";
import type { JobRun, LoadOrder } from "./run.ts";
import { loadingWorkers } from "./status.ts";

export type OrderSenderDependencies = Pick<JobPlannerDependencies, "registry" | "blockMap" | "files" | "slices"> & {
  readonly orders: Pick<WorkerOrders, "pushWorkerList">;
  readonly protection: Pick<Protection, "onLoad">;
  readonly clock: Clock;
};

/** The domains of a file's loading workers, and those workers that are not alone in theirs. */
type Loaders = { readonly domains: readonly string[]; readonly shared: ReadonlySet<WorkerId> };

export class OrderSender {
  readonly #deps: OrderSenderDependencies;
  readonly #spans: LoadSpans;
  /** The regions last sent to each job's workers. */
  readonly #sentDomains = new WeakMap<JobRun, readonly string[]>();

  constructor(dependencies: OrderSenderDependencies, spans: LoadSpans) {
    this.#deps = dependencies;
    this.#spans = spans;
  }

  /** Sends the orders that are due. `runs` are all that may send some. With `only`, those that share its first file. */
  send(runs: readonly JobRun[], only?: JobId): void {
    const { clock, registry } = this.#deps;
    const nowMs = clock.monotonicMs();
    const loadersByFile = new Map<string | undefined, Loaders>();
    const sharedFile = runs.find(({ id }) => id === only)?.files[0]?.id ?? "";
    for (const run of runs) {
      if (only !== undefined && !run.hasFile(sharedFile)) continue;
      const { domains, shared } = loadersByFile.getOrInsertComputed(run.files[0]?.id, () => this.#loadersOf(run, runs));
      // A load of the same files started in another region. The repeated order only updates the region list.
      if (domains.length > (this.#sentDomains.get(run) ?? domains).length) run.orderAgain(nowMs);
      this.#sentDomains.set(run, domains);
      const orders = run.takeOrders(nowMs);
      // The orders depend on the current worker list.
      if (orders.length > 0) this.#deps.orders.pushWorkerList();
      for (const order of orders) {
        const { worker } = order;
        const files = this.#neededOf(order, run.document.plan);
        if (files.length === 0) continue;
        const { priority, plan, isForDrain } = run.document;
        this.#deps.protection.onLoad(worker, files, worker === plan.encoding?.entryWorker);
        const bases = basesField(run.document, files);
        const together = domains.length > 1 ? { domains: [...domains] } : {};
        const turn = defined({ isStart: isStart(run.document) || undefined, team: workOf(run.document).team });
        const trace = this.#spans.orderField(run.id);
        registry.get(worker)?.sink?.push({
          kind: "load",
          jobId: run.id,
          priority,
          files: [...files],
          ...together,
          ...trace,
          ...bases,
          ...turn,
          ...defined({ isForDrain, isShared: shared.has(worker) || undefined }),
        });
      }
    }
  }

  /** Fails the files that changed in the namespace during the load. */
  async failChangedFiles(run: JobRun, signal: AbortSignal): Promise<void> {
    if (run.document.plan.commit !== undefined) return;
    await this.#deps.slices.forEach(
      run.files.keys(),
      (index) => {
        const file = present(run.files[index], "a file of the job");
        const now = this.#deps.files.current(file.inodeId, file.contentVersion);
        if (now !== undefined) return;
        const message = `${file.path} changed or was removed while it was loaded: retry the job`;
        run.fileGone(index, "version-mismatch", message);
      },
      signal,
    );
  }

  /** Releases the space that workers reserved for the job. */
  release(run: JobRun): void {
    for (const worker of loadingWorkers(run.document.plan)) {
      this.#deps.registry.get(worker)?.sink?.push({ kind: "cancel-load", jobId: run.id });
    }
  }

  /** An entry worker skips the files that every target has. */
  #neededOf({ worker, files }: LoadOrder, { workers, encoding }: LoadPlan): readonly FileDescriptor[] {
    if (worker !== encoding?.entryWorker) return files;
    const { blockMap } = this.#deps;
    return files.filter((file) => workers.some((id) => !blockMap.isComplete(id, file.inodeId, file.contentVersion)));
  }

  /** The workers that are loading this job's files, for any job. */
  #loadersOf(run: JobRun, runs: readonly JobRun[]): Loaders {
    const { registry } = this.#deps;
    const [first] = run.files;
    const byDomain = new Map<string, Set<WorkerId>>();
    for (const other of runs) {
      if (other !== run && (first === undefined || !other.hasFile(first.id))) continue;
      for (const id of loadingWorkers(other.document.plan)) {
        const place = registry.get(id)?.address.place;
        if (place !== undefined) byDomain.getOrInsertComputed(registry.domains.of(place), () => new Set()).add(id);
      }
    }
    const shared = [...byDomain.values()].flatMap((workers) => (workers.size > 1 ? [...workers] : []));
    return { domains: [...byDomain.keys()].sort(), shared: new Set(shared) };
  }
}

function basesField({ baseFiles = {} }: JobDocument, files: readonly FileDescriptor[]) {
  const bases = files.flatMap(({ id }) => (baseFiles[id] === undefined ? [] : { file: id, bases: baseFiles[id] }));
  return bases.length === 0 ? {} : { bases };
}
