/**
 * The list of workers as they were told it last. Whoever has the one before gets the changes, encoded once for all; everybody else hears
 * which list there is now, and asks for what he lacks: a few workers, or the whole list when he knows none.
 */

import { type WorkerList, WorkerListChanges, type WorkerOrder } from "../../base/cluster.ts";
import { ListedWorkers } from "../../base/listed-workers.ts";
import { deflate } from "../../io/deflate.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import { pack } from "../../rpc/packed.ts";

/** Answers that are kept: after a change of leader thousands lack the same. */
const answersMax = 64;

export class PublishedWorkers {
  #list: WorkerList | undefined;
  #told = ListedWorkers.none;
  /** By the parts that were asked for. */
  readonly #answers = new Map<string, Uint8Array>();
  /** Lists that were told, and workers that lacked some of one, or all of it. */
  readonly counts = { told: 0, some: 0, whole: 0 };

  /** Undefined: they were told nothing in this term. */
  get list(): WorkerList | undefined {
    return this.#list;
  }

  /** A new term begins: nobody knows a list of this leader. */
  forget(): void {
    this.#list = undefined;
  }

  /** From now on this is the list. Returns what those are told who were told of the one before. */
  tell(list: WorkerList): WorkerOrder {
    const before = this.#list === undefined ? undefined : this.#told;
    this.counts.told++;
    this.#list = list;
    this.#told = ListedWorkers.of(list.version, list.workers);
    this.#answers.clear();
    if (before === undefined) return this.greeting();
    const changes = deflate(pack(WorkerListChanges, this.#told.changesSince(before)));
    return { ...this.greeting(), from: before.version, changes };
  }

  /** What somebody is told who may have any list, or none. */
  greeting(): Extract<WorkerOrder, { kind: "workers-changed" }> {
    const { version, sum } = this.#told;
    return { kind: "workers-changed", version, sum };
  }

  /** What somebody lacks whose list has these `partSums`. */
  lacking({ partSums }: RequestOf<MasterMethods["workerChanges"]>): ReplyOf<MasterMethods["workerChanges"]> {
    const { version, sum } = this.#told;
    const parts = partSums === undefined ? undefined : this.#told.partsUnlike(partSums);
    this.counts[parts === undefined ? "whole" : "some"]++;
    const key = parts?.join() ?? "whole";
    let changes = this.#answers.get(key);
    if (changes === undefined) {
      changes = deflate(pack(WorkerListChanges, this.#told.contents(parts)));
      if (this.#answers.size >= answersMax) this.#answers.clear();
      this.#answers.set(key, changes);
    }
    return { version, sum, changes };
  }
}
