/**
 * The last published worker list. Workers that have the previous list get the changes, encoded once for all. Others get
 * the current version and checksum, and request what they lack: a few workers, or the whole list.
 */

import { ListedWorkers } from "../../base/listed-workers.ts";
import { type WorkerList, WorkerListChanges, type WorkerOrder } from "../../base/worker-messages.ts";
import { deflate } from "../../io/deflate.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import { pack } from "../../rpc/packed.ts";

/** Maximum cached responses. After a leader change, thousands of workers lack the same parts. */
const responsesMax = 64;

export class PublishedWorkers {
  #list: WorkerList | undefined;
  #listed = ListedWorkers.none;
  /** Keyed by the requested parts. */
  readonly #responses = new Map<string, Uint8Array>();
  /** Lists published, and requests for some or all of a list. */
  readonly counts = { broadcast: 0, some: 0, whole: 0 };

  /** Undefined if none was published in this term. */
  get list(): WorkerList | undefined {
    return this.#list;
  }

  /** Called at the start of a term, when no worker has a list from this leader. */
  forget(): void {
    this.#list = undefined;
  }

  /** Publishes `list`. Returns the order for workers that have the previous one. */
  publish(list: WorkerList): WorkerOrder {
    const before = this.#list === undefined ? undefined : this.#listed;
    this.counts.broadcast++;
    this.#list = list;
    this.#listed = ListedWorkers.of(list.version, list.workers);
    this.#responses.clear();
    if (before === undefined) return this.greeting();
    const changes = deflate(pack(WorkerListChanges, this.#listed.changesSince(before)));
    return { ...this.greeting(), from: before.version, changes };
  }

  /** The order for a worker whose list is unknown. */
  greeting(): Extract<WorkerOrder, { kind: "workers-changed" }> {
    const { version, sum } = this.#listed;
    return { kind: "workers-changed", version, sum };
  }

  /** The parts that differ from a list with these `partSums`. */
  lacking({ partSums }: RequestOf<MasterMethods["workerChanges"]>): ReplyOf<MasterMethods["workerChanges"]> {
    const { version, sum } = this.#listed;
    const parts = partSums === undefined ? undefined : this.#listed.partsUnlike(partSums);
    this.counts[parts === undefined ? "whole" : "some"]++;
    const key = parts?.join() ?? "whole";
    let changes = this.#responses.get(key);
    if (changes === undefined) {
      changes = deflate(pack(WorkerListChanges, this.#listed.contents(parts)));
      if (this.#responses.size >= responsesMax) this.#responses.clear();
      this.#responses.set(key, changes);
    }
    return { version, sum, changes };
  }
}
