/**
 * Journals which worker processes are gone for good, so that every master removes them instead of listing them as lost.
 * A record names one incarnation: a worker that returns under the same id is monitored again.
 */

import type { WorkerId } from "../../base/ids.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import { type RegisteredWorker, type WorkerRegistry, workerRegistryLimits } from "../workers/worker-registry.ts";

/** Workers that were forgotten within the time for which lost workers are listed. */
const forgottenMax = 10_000;

type Forgotten = { readonly worker: WorkerId; readonly incarnation: string; readonly timeMs: number };

export class ForgottenWorkers {
  readonly #stored: StoredDocuments<Forgotten>;
  readonly #registry: Pick<WorkerRegistry, "get">;

  constructor(parts: StoredDocumentsParts, registry: Pick<WorkerRegistry, "get">) {
    this.#stored = new StoredDocuments(parts, "forgotten-worker/", forgottenMax);
    this.#registry = registry;
  }

  has({ id, incarnation }: RegisteredWorker): boolean {
    const record = this.#stored.get(id);
    return record?.incarnation === incarnation && !this.#isExpired(record);
  }

  isAttached(id: WorkerId): boolean {
    return this.#registry.get(id)?.sink !== undefined;
  }

  /** Idempotent, and durable when it resolves. Returns false if there is no such worker. */
  async add(id: WorkerId): Promise<boolean> {
    const worker = this.#registry.get(id);
    if (worker === undefined) return false;
    if (this.has(worker)) return true;
    const { incarnation } = worker;
    for (const record of this.#stored.all().filter((each) => this.#isExpired(each))) {
      await this.#stored.change(record.worker, (now) => (now === undefined || this.#isExpired(now) ? undefined : now));
    }
    await this.#stored.change(id, () => ({ worker: id, incarnation, timeMs: this.#stored.nowMs }));
    return true;
  }

  #isExpired({ timeMs }: Forgotten): boolean {
    return this.#stored.nowMs - timeMs > workerRegistryLimits.lostKeptMs;
  }
}
