/**
 * Keeps this worker's copy of the worker list in sync with the leader. An update carries a version, a checksum and
 * possibly a delta. If the delta does not apply, a matching checksum suffices to adopt the version; otherwise the
 * follower requests the missing changes, and as a last resort the full list. A version therefore always names the same
 * list.
 */

import { HeadpondError } from "../../base/errors.ts";
import { ListedWorkers } from "../../base/listed-workers.ts";
import { WorkerListChanges, type WorkerOrder } from "../../base/worker-messages.ts";
import { inflate } from "../../io/deflate.ts";
import { unpack } from "../../rpc/packed.ts";
import type { MasterConnection } from "./master-link.ts";

type ListUpdate = Extract<WorkerOrder, { kind: "workers-changed" }>;

/** Ten thousand workers take about 1 MB. */
const messageBytesMax = 64 * 1024 * 1024;

/** The newest list in this process, shared by all of its workers. */
let newest = new WeakRef(ListedWorkers.none);

export class ListFollower {
  #list = ListedWorkers.none;

  get list(): ListedWorkers {
    return this.#list;
  }

  /** Resolves with the announced list or a newer one. Throws if it cannot be obtained. */
  async follow(update: ListUpdate, master: Pick<MasterConnection, "workerChanges">): Promise<ListedWorkers> {
    const { version, sum, from, changes } = update;
    if (version <= this.#list.version) return this.#list;
    if (sum === this.#list.sum) return this.#take(this.#list.as(version));
    if (changes !== undefined && from === this.#list.version) {
      const next = listOf(version, sum, this.#list, changes);
      if (next !== undefined) return this.#take(next);
    }
    return (await this.#ask(master, true)) ?? (await this.#ask(master, false)) ?? this.#fail(version);
  }

  /** Undefined if the response does not reproduce the master's list. */
  async #ask(master: Pick<MasterConnection, "workerChanges">, knowsSome: boolean): Promise<ListedWorkers | undefined> {
    const asksWhole = !knowsSome || this.#list.workers.length === 0;
    const base = this.#list;
    const { version, sum, changes } = await master.workerChanges(asksWhole ? {} : { partSums: base.partSums });
    if (version < base.version) return this.#list;
    const next = listOf(version, sum, base, changes);
    return next && this.#take(next);
  }

  #take(list: ListedWorkers): ListedWorkers {
    if (list.version > this.#list.version) this.#list = list;
    return this.#list;
  }

  #fail(version: number): never {
    throw new HeadpondError("corrupt", `the master's list of workers ${version} does not match its checksum`);
  }
}

/** Undefined if applying the changes to `base` does not give this checksum. */
function listOf(version: number, sum: string, base: ListedWorkers, changes: Uint8Array): ListedWorkers | undefined {
  const known = newest.deref();
  if (known?.version === version && known.sum === sum) return known;
  const message = inflate(changes, messageBytesMax);
  const list = base.with(unpack(WorkerListChanges, message, "changes of the list of workers"), version);
  if (list.sum !== sum) return undefined;
  if (version > (known?.version ?? 0)) newest = new WeakRef(list);
  return list;
}
