/**
 * Looks at those places of under stores of which somebody says that they have changed, and at nothing else. What comes while a directory is looked at waits together for the next
 * look at it; a few names are asked for one by one, many by one listing. So a thousand events for a directory make a few looks.
 *
 * Who waits hears when the look that began after his word has ended, or why it failed. What fails for a while is tried again a few times all the same: not every sender comes again.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { type Path, parentPath, parsePath, rootPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { StoreLook } from "../../rpc/hook-schemas.ts";
import type { Leadership } from "../leader/leadership.ts";

export type StoreLookLimits = {
  /** Directories and trees that wait for their look. */
  readonly waitingMax: number;
  /** More names in one directory are found by listing it. */
  readonly singlesMax: number;
  readonly attemptsMax: number;
  /** Before the second attempt; it doubles. */
  readonly retryMs: number;
};

const defaultLimits: StoreLookLimits = { waitingMax: 10_000, singlesMax: 8, attemptsMax: 6, retryMs: 5000 };
/** A directory that took long to list is left alone for as long, but for no longer than this. */
const restMsMax = 10_000;
/** So often in a second a place is looked at as soon as it is told; from then on what comes is gathered for a while. */
const promptLooks = 5;
const gatherMs = 200;

type Round = {
  readonly at: Path;
  readonly isTree: boolean;
  readonly paths: Set<Path>;
  attempt: number;
  readonly done: PromiseWithResolvers<void>;
};

export type StoreLooksDependencies = {
  readonly leadership: Pick<Leadership, "sync" | "namespace" | "mountOf" | "proposer">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<StoreLookLimits>;
};

export class StoreRefresh {
  readonly #deps: StoreLooksDependencies;
  readonly #limits: StoreLookLimits;
  /** By what is looked at. */
  readonly #waiting = new Map<string, Round>();
  readonly #running = new Set<string>();
  /** How often each place was looked at in this second, as far as it was. */
  readonly #lately = new Map<string, number>();
  #secondMs = 0;
  readonly #heardMs = new Map<string, number>();
  #leading = new AbortController();
  #count = 0;

  constructor(dependencies: StoreLooksDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...defaultLimits, ...dependencies.limits };
  }

  /** Looks that were begun, in all: at one name, one directory, or one tree. */
  get count(): number {
    return this.#count;
  }

  /** When a webhook was heard of last, by the cluster's time; since this master leads. */
  heardMs(hook: string): number | undefined {
    return this.#heardMs.get(hook);
  }

  /** `hook`: who says so. Throws `overloaded` when too much waits; rejects with what the store says. */
  async look(looks: readonly StoreLook[], hook?: string): Promise<void> {
    if (hook !== undefined) this.#heardMs.set(hook, this.#deps.leadership.proposer.nowMs());
    const rounds = new Set<Round>();
    for (const look of looks) {
      const path = parsePath(look.path);
      const { isTree } = look;
      rounds.add(this.#join({ at: isTree ? path : (parentPath(path) ?? rootPath), isTree, paths: [path], attempt: 0 }));
    }
    await Promise.all([...rounds].map(({ done }) => done.promise));
  }

  /** This master leads no more, or is closing. */
  close(): void {
    const reason = new HeadpondError("unavailable", "this master leads no more: tell the others");
    this.#leading.abort(reason);
    this.#leading = new AbortController();
    for (const { done } of this.#waiting.values()) done.reject(reason);
    this.#waiting.clear();
    this.#heardMs.clear();
  }

  #join(asked: Pick<Round, "at" | "isTree" | "attempt"> & { readonly paths: Iterable<Path> }): Round {
    const { at, isTree, attempt } = asked;
    const key = `${isTree ? "tree" : "names"} ${at}`;
    let round = this.#waiting.get(key);
    if (round === undefined) {
      if (this.#waiting.size >= this.#limits.waitingMax) {
        throw new HeadpondError("overloaded", `${this.#waiting.size} directories wait to be looked at: tell it again`);
      }
      round = { at, isTree, paths: new Set(), attempt, done: Promise.withResolvers() };
      // Nobody may be waiting any more.
      round.done.promise.catch(() => {});
      this.#waiting.set(key, round);
      if (!this.#running.has(key)) void this.#run(key, this.#leading.signal);
    }
    for (const path of asked.paths) round.paths.add(path);
    return round;
  }

  /** Never rejects. */
  async #run(key: string, signal: AbortSignal): Promise<void> {
    const { clock } = this.#deps;
    this.#running.add(key);
    // What comes in the same moment is looked at together.
    await (this.#isFlooded(key) ? clock.sleep(gatherMs, signal).catch(() => {}) : clock.nextTurn());
    for (let round = this.#waiting.get(key); round !== undefined && !signal.aborted; round = this.#waiting.get(key)) {
      this.#waiting.delete(key);
      const beganMs = clock.monotonicMs();
      const isListed = round.isTree || round.paths.size > this.#limits.singlesMax;
      await this.#finish(round, isListed, signal);
      const tookMs = clock.monotonicMs() - beganMs;
      if (isListed && this.#waiting.has(key)) await clock.sleep(Math.min(tookMs, restMsMax), signal).catch(() => {});
    }
    this.#running.delete(key);
    // It was asked for since this master leads again.
    if (this.#waiting.has(key)) void this.#run(key, this.#leading.signal);
  }

  #isFlooded(key: string): boolean {
    const nowMs = this.#deps.clock.monotonicMs();
    if (nowMs - this.#secondMs >= 1000) {
      this.#secondMs = nowMs;
      // One that was flooded is so until a second has passed without.
      for (const [each, count] of this.#lately) if (count < promptLooks) this.#lately.delete(each);
      for (const each of this.#lately.keys()) this.#lately.set(each, promptLooks - 1);
    }
    const count = (this.#lately.get(key) ?? 0) + 1;
    this.#lately.set(key, count);
    return count > promptLooks;
  }

  async #finish(round: Round, isListed: boolean, signal: AbortSignal): Promise<void> {
    const { clock, logger } = this.#deps;
    try {
      if (isListed) await this.#list(round, signal);
      else await Promise.all([...round.paths].map((path) => this.#lookAt(path)));
      round.done.resolve();
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      round.done.reject(error);
      const attempt = round.attempt + 1;
      if (signal.aborted || !error.retryable || attempt >= this.#limits.attemptsMax) return;
      logger.warn("what was told to have changed cannot be looked at now", { at: round.at, attempt, error });
      const again = (): void => {
        if (!signal.aborted && this.#waiting.size < this.#limits.waitingMax) this.#join({ ...round, attempt });
      };
      clock.timer(this.#limits.retryMs * 2 ** round.attempt, again);
    }
  }

  async #lookAt(path: Path): Promise<void> {
    const { leadership } = this.#deps;
    const mount = leadership.mountOf(path);
    if (mount === undefined) return;
    this.#count++;
    await leadership.sync.lookAgain(path, mount);
    if (leadership.namespace.find(path) === undefined) await this.#lookAbove(path);
  }

  async #list({ at, isTree }: Round, signal: AbortSignal): Promise<void> {
    const { leadership } = this.#deps;
    const mount = leadership.mountOf(at);
    if (mount === undefined) return;
    this.#count++;
    try {
      for await (const _ of leadership.sync.sync(at, mount, isTree, signal, { isWanted: belongsToModel }));
    } catch (error) {
      // All of it was removed.
      if (!isHeadpondError(error, "not-found") || at === mount.path) throw error;
      await this.#lookAbove(at);
    }
  }

  /** Object stores have no empty directories: with its last file a directory goes, too. */
  async #lookAbove(path: Path): Promise<void> {
    const { leadership } = this.#deps;
    const { sync, namespace } = leadership;
    for (let at = parentPath(path); at !== undefined; at = parentPath(at)) {
      const mount = leadership.mountOf(at);
      const status = namespace.find(at);
      if (mount === undefined || at === mount.path) return;
      if (status !== undefined) {
        if (status.kind !== "directory" || namespace.list(at, { limit: 1 }).length > 0) return;
        await sync.lookAgain(at, mount);
        if (namespace.find(at) !== undefined) return;
      }
    }
  }
}
