/**
 * Refreshes only those under store paths that a webhook reported as changed. Events that arrive while a directory is
 * being refreshed are batched into its next round. A few names are looked up individually and many by one listing, so a
 * thousand events for a directory cause only a few requests.
 *
 * A caller gets the result of the first round that starts after its call. Transient failures are also retried in the
 * background, because not every sender redelivers.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { type Path, parentPath, parsePath, rootPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { RefreshTarget } from "../../rpc/hook-schemas.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { Term, Terms } from "../state/term.ts";

export type StoreRefreshLimits = {
  /** Directories and trees queued for a refresh. */
  readonly waitingMax: number;
  /** A directory with more changed names than this is listed instead. */
  readonly singlesMax: number;
  readonly attemptsMax: number;
  /** Delay before the second attempt; doubles after each. */
  readonly retryMs: number;
};

const defaultLimits: StoreRefreshLimits = { waitingMax: 10_000, singlesMax: 8, attemptsMax: 6, retryMs: 5000 };
/** After a listing, the next one waits as long as that listing took, up to this limit. */
const restMsMax = 10_000;
/** Immediate refreshes per path and second. Further events are batched for `batchWindowMs`. */
const immediatePerSecond = 5;
const batchWindowMs = 200;

type Round = {
  readonly at: Path;
  readonly isTree: boolean;
  readonly paths: Set<Path>;
  attempt: number;
  readonly done: PromiseWithResolvers<void>;
};

export type StoreRefreshDependencies = {
  readonly terms: Terms;
  readonly leadership: Pick<Leadership, "sync" | "namespace" | "mountOf" | "proposer">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<StoreRefreshLimits>;
};

class TermState {
  readonly lastEventMs = new Map<string, number>();
}

export class StoreRefresh {
  readonly #deps: StoreRefreshDependencies;
  readonly #limits: StoreRefreshLimits;
  /** Keyed by kind and path. */
  readonly #waiting = new Map<string, Round>();
  readonly #running = new Set<string>();
  /** Refreshes of each path in the current second. */
  readonly #recent = new Map<string, number>();
  #secondMs = 0;
  readonly #state: () => TermState;

  constructor(dependencies: StoreRefreshDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
    this.#limits = { ...defaultLimits, ...dependencies.limits };
  }

  /** Cluster time of the webhook's last event under this leader. */
  lastEventMs(hook: string): number | undefined {
    return this.#state().lastEventMs.get(hook);
  }

  /** `hook` names the sender. Throws `overloaded` if the queue is full; rejects with the under store's error. */
  async refresh(targets: readonly RefreshTarget[], hook?: string): Promise<void> {
    this.#deps.terms.current.signal.throwIfAborted();
    if (hook !== undefined) this.#state().lastEventMs.set(hook, this.#deps.leadership.proposer.nowMs());
    const rounds = new Set<Round>();
    for (const target of targets) {
      const path = parsePath(target.path);
      const { isTree } = target;
      rounds.add(this.#join({ at: isTree ? path : (parentPath(path) ?? rootPath), isTree, paths: [path], attempt: 0 }));
    }
    await Promise.all([...rounds].map(({ done }) => done.promise));
  }

  lead(term: Term): void {
    term.onEnd(() => {
      for (const { done } of this.#waiting.values()) done.reject(term.signal.reason);
      this.#waiting.clear();
    });
  }

  #join(asked: Pick<Round, "at" | "isTree" | "attempt"> & { readonly paths: Iterable<Path> }): Round {
    const { at, isTree, attempt } = asked;
    const key = `${isTree ? "tree" : "names"} ${at}`;
    let round = this.#waiting.get(key);
    if (round === undefined) {
      if (this.#waiting.size >= this.#limits.waitingMax) {
        throw new HeadpondError(
          "overloaded",
          `${this.#waiting.size} directories are queued for a refresh: retry later`,
        );
      }
      round = { at, isTree, paths: new Set(), attempt, done: Promise.withResolvers() };
      // A background retry has no caller.
      round.done.promise.catch(() => {});
      this.#waiting.set(key, round);
      if (!this.#running.has(key)) void this.#run(key, this.#deps.terms.current.signal);
    }
    for (const path of asked.paths) round.paths.add(path);
    return round;
  }

  /** Never rejects. */
  async #run(key: string, signal: AbortSignal): Promise<void> {
    const { clock } = this.#deps;
    this.#running.add(key);
    // Batch the events of the same event-loop tick.
    await (this.#isFlooded(key) ? clock.sleep(batchWindowMs, signal).catch(() => {}) : clock.nextTurn());
    for (let round = this.#waiting.get(key); round !== undefined && !signal.aborted; round = this.#waiting.get(key)) {
      this.#waiting.delete(key);
      const beganMs = clock.monotonicMs();
      const isListed = round.isTree || round.paths.size > this.#limits.singlesMax;
      await this.#finish(round, isListed, signal);
      const tookMs = clock.monotonicMs() - beganMs;
      if (isListed && this.#waiting.has(key)) await clock.sleep(Math.min(tookMs, restMsMax), signal).catch(() => {});
    }
    this.#running.delete(key);
    // Queued after this master became leader again.
    if (this.#waiting.has(key)) void this.#run(key, this.#deps.terms.current.signal);
  }

  #isFlooded(key: string): boolean {
    const nowMs = this.#deps.clock.monotonicMs();
    if (nowMs - this.#secondMs >= 1000) {
      this.#secondMs = nowMs;
      // A flooded path stays flooded until a quiet second has passed.
      for (const [each, count] of this.#recent) if (count < immediatePerSecond) this.#recent.delete(each);
      for (const each of this.#recent.keys()) this.#recent.set(each, immediatePerSecond - 1);
    }
    const count = (this.#recent.get(key) ?? 0) + 1;
    this.#recent.set(key, count);
    return count > immediatePerSecond;
  }

  async #finish(round: Round, isListed: boolean, signal: AbortSignal): Promise<void> {
    const { clock, logger } = this.#deps;
    try {
      if (isListed) await this.#list(round, signal);
      else await Promise.all([...round.paths].map((path) => this.#refreshPath(path)));
      round.done.resolve();
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      round.done.reject(error);
      const attempt = round.attempt + 1;
      if (signal.aborted || !error.retryable || attempt >= this.#limits.attemptsMax) return;
      logger.warn("could not refresh a changed path; will retry", { at: round.at, attempt, error });
      const again = (): void => {
        if (!signal.aborted && this.#waiting.size < this.#limits.waitingMax) this.#join({ ...round, attempt });
      };
      clock.timer(this.#limits.retryMs * 2 ** round.attempt, again);
    }
  }

  async #refreshPath(path: Path): Promise<void> {
    const { leadership } = this.#deps;
    const mount = leadership.mountOf(path);
    if (mount === undefined) return;
    await leadership.sync.refreshPath(path, mount);
    if (leadership.namespace.find(path) === undefined) await this.#refreshParents(path);
  }

  async #list({ at, isTree }: Round, signal: AbortSignal): Promise<void> {
    const { leadership } = this.#deps;
    const mount = leadership.mountOf(at);
    if (mount === undefined) return;
    try {
      for await (const _ of leadership.sync.sync(at, mount, isTree, signal, { isWanted: belongsToModel }));
    } catch (error) {
      // The whole directory was removed.
      if (!isHeadpondError(error, "not-found") || at === mount.path) throw error;
      await this.#refreshParents(at);
    }
  }

  /** Object stores have no empty directories: removing the last file removes its directory too. */
  async #refreshParents(path: Path): Promise<void> {
    const { leadership } = this.#deps;
    const { sync, namespace } = leadership;
    for (let at = parentPath(path); at !== undefined; at = parentPath(at)) {
      const mount = leadership.mountOf(at);
      const status = namespace.find(at);
      if (mount === undefined || at === mount.path) return;
      if (status !== undefined) {
        if (status.kind !== "directory" || namespace.list(at, { limit: 1 }).length > 0) return;
        await sync.refreshPath(at, mount);
        if (namespace.find(at) !== undefined) return;
      }
    }
  }
}
