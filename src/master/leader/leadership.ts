/**
 * Checks shared by all handlers: whether this master may serve a request (only the leader accepts changes), read
 * barriers, mount lookup, and the under store metadata that must be fresh before a path is served.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { MasterId, MountId } from "../../base/ids.ts";
import { type Path, parentPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Journal } from "../../journal/journal.ts";
import type { CommandResult, Origin, Stamp } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { MountRow } from "../../namespace/registry.ts";
import type { ReadOptions } from "../../rpc/master/fields.ts";
import type { Proposer } from "../state/proposer.ts";
import type { Terms } from "../state/term.ts";
import type { MetadataSync } from "../sync/sync.ts";
import type { Intents } from "./intents.ts";
import { StoreWaits, storeWaitLimits } from "./store-waits.ts";

export type LeadershipDependencies = {
  readonly terms: Terms;
  readonly id: MasterId;
  readonly namespace: Namespace;
  readonly journal: Journal<CommandResult>;
  readonly proposer: Proposer;
  readonly sync: MetadataSync;
  readonly intents: Intents;
  readonly clock: Clock;
  /** The reason, if any, why this master's state must not be served. */
  readonly alarm: () => string | undefined;
};

/** Default maximum age of the state for a `stale` read. */
export const maxStaleMsDefault = 1000;

/** Maximum root switches of a mount during one read of its tree. */
const movesMax = 10;

/** Retry delay for clients while a new leader takes over: about one round trip between masters. */
const takeOverRetryMs = 5;

export class Leadership {
  readonly terms: Terms;
  readonly namespace: Namespace;
  readonly journal: Journal<CommandResult>;
  readonly proposer: Proposer;
  readonly sync: MetadataSync;
  readonly intents: Intents;
  readonly clock: Clock;
  readonly #deps: LeadershipDependencies;
  readonly #storeWaits: StoreWaits;
  readonly #mounts = new Map<Path, MountRow>();
  /** Shared by all reads that request it before it starts. */
  #nextBarrier: Promise<void> | undefined;

  constructor(dependencies: LeadershipDependencies) {
    this.namespace = dependencies.namespace;
    this.journal = dependencies.journal;
    this.proposer = dependencies.proposer;
    this.sync = dependencies.sync;
    this.intents = dependencies.intents;
    this.clock = dependencies.clock;
    this.#deps = dependencies;
    this.terms = dependencies.terms;
    this.#storeWaits = new StoreWaits(dependencies.clock, storeWaitLimits.readsMax);
  }

  get mountCount(): number {
    return this.namespace.mountCount;
  }

  /** Whether this master leads and has finished taking over. */
  get leads(): boolean {
    return this.journal.role === "leader" && this.terms.isLeading;
  }

  /** Elected, but its state may still lack entries committed in earlier terms. */
  #isElected(): boolean {
    return this.journal.cluster?.members().find(({ leader }) => leader)?.id === this.#deps.id;
  }

  /** Throws `not-leader` (with `details.leader` if known), or `overloaded` while this master takes over. */
  requireLeader(): void {
    if (this.leads) return;
    if (this.journal.role === "leader" || this.#isElected()) {
      throw new HeadpondError("overloaded", "this master was just elected and is taking over: try again in a moment", {
        details: { retryAfterMs: takeOverRetryMs },
      });
    }
    const leader = this.journal.leaderAddress;
    const { term } = this.journal.status();
    if (leader === undefined) {
      throw new HeadpondError("not-leader", "this master does not lead, and knows of no leader: ask the others", {
        details: { term },
      });
    }
    throw new HeadpondError("not-leader", `this master does not lead: ask ${leader}`, { details: { leader, term } });
  }

  /** False during an election, and on a master that is cut off. */
  get knowsLeader(): boolean {
    return (
      this.leads || this.journal.role === "leader" || this.#isElected() || this.journal.leaderAddress !== undefined
    );
  }

  /**
   * Resolves when the state is fresh enough for the read, on any master; undefined if it already is. Rejects if
   * freshness cannot be established in time. Throws `unavailable` if this master's state cannot be trusted.
   */
  barrier({ consistency, maxStaleMs }: ReadOptions): Promise<void> | undefined {
    const alarm = this.#deps.alarm();
    if (alarm !== undefined) throw new HeadpondError("unavailable", alarm);
    if (consistency === "local") return undefined;
    if (this.journal.mayRead) return undefined;
    if (consistency !== "stale") return this.#sharedBarrier();
    const boundMs = maxStaleMs ?? maxStaleMsDefault;
    const staleMs = this.#staleMs();
    if (staleMs !== undefined && staleMs <= boundMs) return undefined;
    return this.#sharedBarrier().catch((error: unknown) => {
      throw isHeadpondError(error, "not-leader") ? tooOld(error, staleMs, boundMs) : error;
    });
  }

  /** Freshness of a relaxed read; undefined for a linearizable one. */
  readInfo({ consistency }: ReadOptions): { readonly appliedIndex: number; readonly staleMs?: number } | undefined {
    if (consistency === undefined || consistency === "linearizable") return undefined;
    const staleMs = this.#staleMs();
    const { index: appliedIndex } = this.namespace.applied;
    return staleMs === undefined ? { appliedIndex } : { appliedIndex, staleMs };
  }

  /** Time since the state was last known to include all acknowledged changes. Undefined if it never was. */
  #staleMs(): number | undefined {
    const { cluster, mayRead } = this.journal;
    if (cluster === undefined || mayRead) return 0;
    const freshnessMs = cluster.freshnessMs();
    return freshnessMs === undefined ? undefined : Math.ceil(freshnessMs);
  }

  /**
   * One barrier for all reads of an event-loop tick. It starts at the end of the tick, after each of them arrived, so
   * it covers every change that was acknowledged before any of them was sent.
   */
  #sharedBarrier(): Promise<void> {
    this.#nextBarrier ??= this.clock.nextTurn().then(() => {
      this.#nextBarrier = undefined;
      return this.journal.readBarrier();
    });
    return this.#nextBarrier;
  }

  /** The mount of a status, with its options. Returns the same object until the mount changes. */
  mountOfStatus(status: FileStatus): MountRow | undefined {
    return status.mount === undefined ? undefined : this.#mountAt(status.mount);
  }

  /** The innermost mount that contains `path`, whether or not the path exists. */
  mountOf(path: Path): MountRow | undefined {
    const found = this.namespace.mountOf(path);
    return found === undefined ? undefined : this.#mountAt(found.path);
  }

  /** The mounts that back the tree at `path`: the enclosing mount first, then nested ones, each with its own path. */
  mountsWithin(path: Path): readonly { readonly path: Path; readonly mount: MountRow }[] {
    const mount = this.mountOf(path);
    const inside = this.namespace
      .mountsWithin(path)
      .filter((each) => each.id !== mount?.id)
      .map((each) => ({ path: each.path, mount: each }));
    return mount === undefined ? inside : [{ path, mount }, ...inside];
  }

  /** Runs a read of the tree at `path`, and repeats it if a mount there switched its root meanwhile. */
  async steadily<T>(path: Path, take: () => Promise<T>): Promise<T> {
    for (let moves = 0; moves < movesMax; moves++) {
      const roots = this.rootsWithin(path);
      try {
        const taken = await take();
        if (this.rootsWithin(path) === roots) return taken;
      } catch (error) {
        if (this.rootsWithin(path) === roots) throw error;
      }
    }
    throw new HeadpondError("unavailable", `${path}: its under store keeps switching its root`);
  }

  /** A string that changes whenever a mount in the tree at `path` switches its root. */
  rootsWithin(path: Path): string {
    let roots = "";
    for (const { mount } of this.mountsWithin(path))
      if (mount.root !== undefined) roots += `${mount.id} ${mount.root}\n`;
    return roots;
  }

  mountById(id: MountId): MountRow | undefined {
    return this.namespace.mountWithSecrets(id);
  }

  mounts(): readonly MountRow[] {
    return this.namespace.mountsWithSecrets();
  }

  /**
   * Refreshes a path under a mount before a read; undefined if its metadata is fresh. Only the leader contacts under
   * stores, so a standby throws `not-leader` if its metadata is too old for the mount's sync policy.
   */
  beforeRead(path: Path, mount: MountRow, status: FileStatus | undefined): Promise<void> | undefined {
    if (this.#mayContactStores(() => this.sync.isFresh(path, mount, status))) {
      return this.waitForStore(path, mount, this.sync.beforeRead(path, mount, status));
    }
    return undefined;
  }

  /** Like `beforeRead`, for a directory listing. */
  async beforeList(path: Path, mount: MountRow, signal: AbortSignal): Promise<void> {
    if (this.#mayContactStores(() => this.sync.isListingFresh(path, mount)))
      await this.waitForStore(path, mount, this.sync.beforeList(path, mount, signal));
  }

  /** Lets a request wait for a lookup or listing. Rejects with `overloaded` if too many already wait for the store. */
  waitForStore(path: Path, { id }: MountRow, work: Promise<void> | undefined): Promise<void> | undefined {
    return work && this.#storeWaits.wait(id, path, work);
  }

  #mayContactStores(isFresh: () => boolean): boolean {
    if (this.leads) return true;
    if (!isFresh()) this.requireLeader();
    return false;
  }

  /** Refreshes `path`, and any unknown directories above it, from its under store before a change. Undefined if there is nothing to wait for. */
  beforeChange(path: Path): Promise<void> | undefined {
    const status = this.namespace.find(path);
    if (status !== undefined && status.mount === undefined) return undefined;
    const mount = this.mountOf(path);
    if (mount === undefined) return undefined;
    const lookup = this.waitForStore(path, mount, this.sync.beforeRead(path, mount, status));
    const parent = parentPath(path);
    if (status !== undefined || parent === undefined || this.namespace.find(parent) !== undefined) return lookup;
    // The store may have the directory, although nothing has listed it yet.
    return Promise.resolve(lookup).then(() =>
      this.namespace.find(parent) === undefined ? this.beforeChange(parent) : undefined,
    );
  }

  /** Delays new commands while too many rows are unflushed. Undefined if there is nothing to wait for. */
  backPressure(): Promise<void> | undefined {
    return this.namespace.pressure >= 1 ? this.namespace.drained() : undefined;
  }

  /** The status of a path after any required refresh. Throws `not-found` and similar errors. */
  async statFresh(path: Path): Promise<FileStatus> {
    const status = this.namespace.find(path);
    const mount = status === undefined ? this.mountOf(path) : this.mountOfStatus(status);
    if (mount === undefined) return this.namespace.stat(path);
    await this.beforeRead(path, mount, status);
    return this.statBelow(path, mount);
  }

  /** Follows `beforeRead`. Refreshes again if the mount has switched its root, where the path may not be known yet. */
  statBelow(path: Path, { id, root }: MountRow): FileStatus | Promise<FileStatus> {
    const status = this.namespace.find(path);
    const isMoved = status === undefined && root !== undefined && this.mountById(id)?.root !== root;
    return isMoved ? this.statFresh(path) : (status ?? this.namespace.stat(path));
  }

  #mountAt(path: Path): MountRow | undefined {
    const cached = this.#mounts.get(path);
    if (cached !== undefined && this.namespace.mountWithSecrets(cached.id) === cached) return cached;
    this.#mounts.delete(path);
    const info = this.namespace.mountOf(path);
    const mount = info === undefined ? undefined : this.namespace.mountWithSecrets(info.id);
    if (mount?.path === path) this.#mounts.set(path, mount);
    return mount;
  }
}

/** Adds advice to the error of a stale read whose state is too old. */
function tooOld(
  { code, message, details }: HeadpondError,
  staleMs: number | undefined,
  boundMs: number,
): HeadpondError {
  const advice =
    staleMs === undefined
      ? "the age of its state is unknown until it has contacted a leader: read it with consistency `local`"
      : `its state may be ${staleMs} ms old, and ${boundMs} are allowed: raise maxStaleMs, or read it with consistency \`local\``;
  return new HeadpondError(code, `${message}; ${advice}`, details === undefined ? {} : { details });
}

/** The common fields of a mutation's command. */
export function stampOf(request: { readonly origin?: Origin; readonly requestId?: string }, timeMs: number): Stamp {
  if (request.origin === undefined && request.requestId === undefined) return { timeMs };
  return {
    timeMs,
    ...(request.origin === undefined ? {} : { origin: request.origin }),
    ...(request.requestId === undefined ? {} : { requestId: request.requestId }),
  };
}
