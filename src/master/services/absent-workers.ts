/** Journals what each lost worker had cached, so that `free` and `why` can name it, also after an election. */

import { ignoring } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { leavingLabel } from "../../base/labels.ts";
import { leaseDurationMaxMs } from "../../base/models/leases.ts";
import { type Path, parentPath, pathsOverlap } from "../../base/path.ts";
import { documentBytesMax } from "../../namespace/apply/documents.ts";
import type { DeletedCopies } from "../pins/deleted-copies.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Term } from "../state/term.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";
import { isServing, type RegisteredWorker, type WorkerRegistry } from "../workers/worker-registry.ts";
import type { ForgottenWorkers } from "./forgotten-workers.ts";

const recordsMax = 10_000;
const passEveryMs = 2000;
/** A worker that has returned has freed the deleted files by then. */
const returnedMs = 60_000;

/** `directories` is absent if the worker went away while no master knew its cache. */
type AbsentWorker = { readonly worker: WorkerId; readonly directories?: readonly Path[]; readonly timeMs: number };

type Dependencies = StoredDocumentsParts & {
  readonly registry: Pick<WorkerRegistry, "get">;
  readonly known: Pick<KnownWorkers, "unheard">;
  readonly forgotten: Pick<ForgottenWorkers, "has">;
  readonly deleted: Pick<DeletedCopies, "directories">;
  readonly settled: () => Promise<unknown>;
};

export class AbsentWorkers {
  readonly #deps: Dependencies;
  readonly #stored: StoredDocuments<AbsentWorker>;
  readonly #state: () => { readonly unsaved: Map<WorkerId, AbsentWorker>; readonly backMs: Map<WorkerId, number> };

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#stored = new StoredDocuments(dependencies, "absent-worker/", recordsMax);
    this.#state = dependencies.terms.local(() => ({ unsaved: new Map(), backMs: new Map() }));
  }

  lead(term: Term): void {
    const isDue = (): boolean => this.#all().length > 0;
    term.loop("absent-workers", { everyMs: passEveryMs, isDue, after: this.#deps.settled() }, () => this.#pass());
  }

  /** Call while the block map still has the worker's files. */
  noteLoss(worker: RegisteredWorker): void {
    const { terms, forgotten, deleted } = this.#deps;
    if (!terms.isLeading || Object.hasOwn(worker.labels, leavingLabel) || forgotten.has(worker)) return;
    const { id } = worker;
    const earlier = this.#state().unsaved.get(id) ?? this.#stored.get(id);
    const directories = isServing(worker.state)
      ? [...new Set(deleted.directories(id)), ...(earlier?.directories ?? [])]
      : undefined;
    if (directories?.length === 0 || (directories === undefined && earlier !== undefined)) return;
    const record = { worker: id, ...(directories && { directories: fitted(directories) }), timeMs: this.#stored.nowMs };
    this.#state().unsaved.set(id, record);
    terms.current.notify();
  }

  /** The workers that are away, with their directories at, below or above `path`. Those are undefined if unknown. */
  near(path: Path): Pick<AbsentWorker, "worker" | "directories">[] {
    return this.#all().flatMap(({ worker, directories }) => {
      if (isServing(this.#deps.registry.get(worker)?.state)) return [];
      const near = directories?.filter((each) => pathsOverlap(each, path));
      return near?.length === 0 ? [] : { worker, ...(near && { directories: near }) };
    });
  }

  /** Returns whether the worker had a record. */
  async forget(id: WorkerId): Promise<boolean> {
    const wasKnown = this.#state().unsaved.delete(id) || this.#stored.get(id) !== undefined;
    await this.#stored.change(id, () => undefined);
    return wasKnown;
  }

  #all(): AbsentWorker[] {
    const timeMs = this.#stored.nowMs;
    const unheard = this.#deps.known.unheard().filter((id) => !this.#state().backMs.has(id));
    const all = [
      ...unheard.map((worker) => ({ worker, timeMs })),
      ...this.#stored.all(),
      ...this.#state().unsaved.values(),
    ];
    return [...new Map(all.map((record) => [record.worker, record])).values()];
  }

  async #pass(): Promise<void> {
    const { registry } = this.#deps;
    const { unsaved, backMs } = this.#state();
    const { nowMs } = this.#stored;
    for (const record of this.#all()) {
      const { worker } = record;
      if (!isServing(registry.get(worker)?.state)) backMs.delete(worker);
      else if (!backMs.has(worker)) backMs.set(worker, nowMs);
      if (nowMs - (backMs.get(worker) ?? nowMs) >= returnedMs || nowMs - record.timeMs > leaseDurationMaxMs) {
        await this.forget(worker);
        backMs.delete(worker);
      } else {
        await this.#stored.change(worker, () => record).catch(ignoring("overloaded"));
        if (unsaved.get(worker) === record) unsaved.delete(worker);
      }
    }
  }
}

/** Replaces the directories by their parents until they fit into a document. */
function fitted(directories: readonly Path[]): Path[] {
  const all = [...new Set(directories)];
  if (Buffer.byteLength(JSON.stringify(all)) <= documentBytesMax - 4096) return all;
  const deepest = all.reduce((most, path) => Math.max(most, path.split("/").length), 0);
  return fitted(all.map((path) => (path.split("/").length === deepest ? (parentPath(path) ?? path) : path)));
}
