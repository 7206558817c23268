/**
 * The leader's read leases, which let gateways cache the result of `open` (docs/internals/read-leases.md). A command is
 * proposed only after every lease in its scope has been released or has expired, and no lease is granted in the scope
 * of a command that is not applied yet. A cached result is therefore never stale.
 *
 * Holders are journaled, their leases are not. A new leader assumes that each journaled holder has a lease on
 * everything, until the holder reconnects or one lease duration has passed.
 */

import { HeadpondError } from "../../base/errors.ts";
import { isWithin, type Path, parentPath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import type { Command } from "../../namespace/command.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { changeScope, type ScopeState } from "./command-paths.ts";
import { PushQueue } from "./push-queue.ts";
import type { Terms } from "./term.ts";

/** Also the longest that an unreachable holder delays a change. Leaders of later releases must not assume less. */
export const readLeaseMs = 2000;
/** The leader waits a little longer than holders cache, because clocks run at slightly different rates. */
const marginMs = 100;

export const readLeaseLimits = {
  holdersMax: 10_000,
  leasesMax: 200_000,
  /** With more commands in flight, or applied during one `open`, the leader grants nothing instead of checking them. */
  commandsCheckedMax: 256,
  recallsQueuedMax: 10_000,
} as const;

const settingPrefix = "read-lease/";

/** Tells a holder to drop the cached results of `paths`. The first item of a stream only assigns the id. */
export type Recall = { readonly holder: string; readonly sequence: number; readonly paths: string[] };

type Holder = {
  readonly id: string;
  /** By the path that the holder opened. */
  readonly leases: Map<string, Lease>;
  /** Recalled and not released yet, in the order of their recalls. */
  recalled: Lease[];
  sequence: number;
  /** Absent unless the holder is journaled and connected to this leader. */
  stream: PushQueue<Recall> | undefined;
};

type Lease = {
  readonly holder: Holder;
  readonly key: string;
  /** The paths that the result depends on, and their ancestors. */
  readonly prefixes: readonly Path[];
  readonly untilMs: number;
  recall?: { readonly sequence: number; readonly ended: PromiseWithResolvers<void> };
};

/** The state of an `open` that may end in a lease. */
export type LeaseRequest = { readonly holder: Holder; readonly changes: number };

export type ReadLeasesDependencies = {
  readonly terms: Terms;
  readonly namespace: ScopeState & Pick<Namespace, "documents">;
  /** Journals a setting, or removes it if the value is null. */
  readonly save: (key: string, value: string | null) => Promise<unknown>;
  /** Returns a string that no master has returned before. */
  readonly newId: () => string;
  readonly clock: Clock;
};

export class ReadLeases {
  readonly #deps: ReadLeasesDependencies;
  readonly #holders = new Map<string, Holder>();
  /** All leases, oldest first. */
  readonly #leases = new Set<Lease>();
  /** The leases at or below each path. */
  readonly #below = new Map<Path, Set<Lease>>();
  /** Holders of earlier leaders that may still have leases, on paths that this leader does not know. */
  readonly #inherited = new Set<Holder>();
  #inheritedEnded = Promise.withResolvers<void>();
  #isLoaded = false;
  /** Commands that are waiting for recalls or are in the journal, with their scope when they arrived. */
  readonly #inFlight = new Map<Command, readonly Path[]>();
  /** Commands whose outcome is unknown. They count as in flight until a later command is applied. */
  #inDoubt: Command[] = [];
  /** Scopes of the latest applied commands, and the number of all. */
  readonly #applied: (readonly Path[])[] = [];
  #changes = 0;
  #timer: { clear(): void } | undefined;
  #inheritedTimer: { clear(): void } | undefined;
  /** Since startup. `expired` counts recalls that a holder did not confirm. */
  readonly counts = { granted: 0, recalled: 0, expired: 0 };

  constructor(dependencies: ReadLeasesDependencies) {
    this.#deps = dependencies;
  }

  get size(): number {
    return this.#leases.size;
  }

  /** If false, commands need not pass `track`: a new holder is journaled after them, so they are applied first. */
  get isActive(): boolean {
    if (!this.#isLoaded) this.inherit();
    return this.#holders.size > 0;
  }

  /** Reads the journaled holders. The state must have all committed commands. */
  inherit(): void {
    this.#forget();
    this.#isLoaded = true;
    const { namespace, terms, clock } = this.#deps;
    terms.elected.onEnd(() => this.#forget());
    for (const { key } of namespace.documents.settings(settingPrefix, 2 * readLeaseLimits.holdersMax)) {
      this.#inherited.add(this.#addHolder(key.slice(settingPrefix.length)));
    }
    if (this.#inherited.size === 0) return;
    this.#inheritedTimer = clock.timer(readLeaseMs + marginMs, () => {
      for (const holder of this.#inherited) this.#removeHolder(holder);
    });
  }

  /** Forgets all leases. Commands that wait for one continue, and the journal refuses them. */
  #forget(): void {
    const error = new HeadpondError("not-leader", "this master no longer leads: ask the others");
    for (const holder of this.#holders.values()) holder.stream?.end(error);
    for (const lease of this.#leases) this.#end(lease);
    this.#holders.clear();
    this.#inherited.clear();
    this.#endInherited();
    this.#timer?.clear();
    this.#timer = undefined;
    this.#isLoaded = false;
  }

  /** Registers a holder and yields its recalls. The holder `replaces` has already dropped its whole cache. */
  async *attach(replaces: string | undefined, signal: AbortSignal): AsyncGenerator<Recall> {
    const former = replaces !== undefined && this.isActive ? this.#holders.get(replaces) : undefined;
    if (former !== undefined) this.#removeHolder(former);
    if (this.#holders.size >= readLeaseLimits.holdersMax) {
      throw new HeadpondError("overloaded", `${this.#holders.size} gateways hold read leases, which is the maximum`);
    }
    if (!this.#isLoaded) this.inherit();
    const holder = this.#addHolder(this.#deps.newId());
    const stream = new PushQueue<Recall>({ name: "read lease recalls", limit: readLeaseLimits.recallsQueuedMax });
    const onAbort = (): void => stream.end();
    signal.addEventListener("abort", onAbort, { once: true });
    try {
      await this.#deps.save(settingPrefix + holder.id, "");
      if (signal.aborted || this.#holders.get(holder.id) !== holder) return;
      holder.stream = stream;
      stream.push({ holder: holder.id, sequence: 0, paths: [] });
      yield* stream;
    } finally {
      signal.removeEventListener("abort", onAbort);
      holder.stream = undefined;
      // A broken stream does not prove that the holder has stopped using its leases.
      if (holder.leases.size === 0) this.#removeHolder(holder);
    }
  }

  /** The holder has dropped everything that was recalled up to `sequence`. */
  release(id: string, sequence: number): void {
    for (const lease of this.#holders.get(id)?.recalled ?? []) {
      if (lease.recall !== undefined && lease.recall.sequence <= sequence) this.#end(lease);
    }
  }

  /** Call before the `open` reads the state. Undefined if the holder is not connected to this leader. */
  request(id: string): LeaseRequest | undefined {
    const holder = this.#holders.get(id);
    return holder?.stream === undefined ? undefined : { holder, changes: this.#changes };
  }

  /** Leases the result of opening `key`, which depends on `paths`, unless a change may have overtaken it. */
  grant({ holder, changes }: LeaseRequest, key: string, paths: readonly Path[]): boolean {
    const { commandsCheckedMax, leasesMax } = readLeaseLimits;
    const since = this.#changes - changes;
    const earlier = holder.leases.get(key);
    if (this.#holders.get(holder.id)?.stream === undefined || earlier?.recall !== undefined) return false;
    if (since > this.#applied.length || this.#inFlight.size > commandsCheckedMax) return false;
    if (this.#leases.size >= leasesMax) return false;
    const scopes = since === 0 ? [] : this.#applied.slice(-since);
    // A rename that was applied meanwhile can have moved a command's scope.
    for (const [command, scope] of this.#inFlight) scopes.push(scope, changeScope(command, this.#deps.namespace));
    if (scopes.some((scope) => scope.some((changed) => paths.some((path) => isWithin(path, changed))))) return false;
    const untilMs = this.#deps.clock.monotonicMs() + readLeaseMs + marginMs;
    const lease: Lease = { holder, key, prefixes: prefixesOf(paths), untilMs };
    if (earlier !== undefined) this.#end(earlier);
    holder.leases.set(key, lease);
    this.#leases.add(lease);
    for (const prefix of lease.prefixes) this.#below.getOrInsertComputed(prefix, () => new Set()).add(lease);
    this.counts.granted++;
    this.#expireLater();
    return true;
  }

  /** Blocks grants in the command's scope while `propose` runs. `propose` rejects only if the journal fails. */
  async track<T>(command: Command, propose: () => Promise<T>): Promise<T> {
    const scope = changeScope(command, this.#deps.namespace);
    if (scope.length > 0) this.#inFlight.set(command, scope);
    const earlier = [...this.#inDoubt];
    try {
      const result = await propose();
      // The log is ordered, so the earlier commands were applied before this one or never will be.
      for (const settled of [...earlier, command]) this.#settle(settled);
      if (earlier.length > 0) this.#inDoubt = this.#inDoubt.filter((other) => !earlier.includes(other));
      return result;
    } catch (error) {
      if (scope.length > 0) this.#inDoubt.push(command);
      throw error;
    }
  }

  /** Recalls the leases in the command's scope. Undefined if there are none; otherwise await it and call again. */
  recall(command: Command): Promise<unknown> | undefined {
    const scope = this.isActive ? changeScope(command, this.#deps.namespace) : [];
    if (scope.length === 0) return undefined;
    if (this.#inherited.size > 0) return this.#inheritedEnded.promise;
    const leases = new Set(scope.flatMap((path) => [...(this.#below.get(path) ?? [])]));
    if (leases.size === 0) return undefined;
    const unrecalled = [...leases].filter(({ recall }) => recall === undefined);
    for (const [holder, own] of Map.groupBy(unrecalled, (lease) => lease.holder)) {
      const sequence = ++holder.sequence;
      for (const lease of own) lease.recall = { sequence, ended: Promise.withResolvers() };
      holder.recalled = [...holder.recalled.filter((lease) => this.#leases.has(lease)), ...own];
      holder.stream?.push({ holder: holder.id, sequence, paths: own.map(({ key }) => key) });
    }
    this.counts.recalled += unrecalled.length;
    return Promise.all([...leases].flatMap(({ recall }) => recall?.ended.promise ?? []));
  }

  #settle(command: Command): void {
    const scope = this.#inFlight.get(command);
    if (scope === undefined) return;
    this.#inFlight.delete(command);
    this.#changes++;
    if (this.#applied.push(scope) > readLeaseLimits.commandsCheckedMax) this.#applied.shift();
  }

  #addHolder(id: string): Holder {
    const holder: Holder = { id, leases: new Map(), recalled: [], sequence: 0, stream: undefined };
    this.#holders.set(id, holder);
    return holder;
  }

  /** For a holder that caches nothing. */
  #removeHolder(holder: Holder): void {
    if (this.#holders.get(holder.id) !== holder) return;
    this.#holders.delete(holder.id);
    holder.stream?.end();
    for (const lease of holder.leases.values()) this.#end(lease);
    if (this.#inherited.delete(holder) && this.#inherited.size === 0) this.#endInherited();
    // If this fails, the next leader inherits the holder and removes it.
    this.#deps.save(settingPrefix + holder.id, null).catch(() => {});
  }

  #endInherited(): void {
    this.#inheritedTimer?.clear();
    this.#inheritedEnded.resolve();
    this.#inheritedEnded = Promise.withResolvers();
  }

  #end(lease: Lease): void {
    if (!this.#leases.delete(lease)) return;
    lease.holder.leases.delete(lease.key);
    for (const prefix of lease.prefixes) {
      const leases = this.#below.get(prefix);
      if (leases?.delete(lease) === true && leases.size === 0) this.#below.delete(prefix);
    }
    lease.recall?.ended.resolve();
  }

  /** All leases have the same duration, so the oldest expires first. */
  #expireLater(): void {
    const { clock } = this.#deps;
    const [oldest] = this.#leases;
    if (oldest === undefined || this.#timer !== undefined) return;
    this.#timer = clock.timer(Math.max(marginMs, oldest.untilMs - clock.monotonicMs()), () => {
      this.#timer = undefined;
      const nowMs = clock.monotonicMs();
      for (const lease of this.#leases) {
        if (lease.untilMs > nowMs) break;
        if (lease.recall !== undefined) this.counts.expired++;
        this.#end(lease);
        if (lease.holder.stream === undefined && lease.holder.leases.size === 0) this.#removeHolder(lease.holder);
      }
      this.#expireLater();
    });
  }
}

function prefixesOf(paths: readonly Path[]): Path[] {
  const prefixes = new Set<Path>();
  for (const path of paths) {
    for (let at: Path | undefined = path; at !== undefined && !prefixes.has(at); at = parentPath(at)) prefixes.add(at);
  }
  return [...prefixes];
}
