/**
 * Carries policies and aliases out, as a part of upkeep (master/replication/replication-manager.ts), which does the loads: a version that is published is brought to its
 * places; when it is at all of them, aliases go to it; then what it replaces is given up. Each step follows from what is journaled and from
 * what workers hold, so a new leader goes on wherever the last one stopped.
 */

import type { JobStatus } from "../../base/cluster.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { isSameVersion, type ModelVersion, splitAlias } from "../../base/models/aliases.ts";
import { type Area, areasOf } from "../../base/models/placement.ts";
import type { Path } from "../../base/path.ts";
import { egressDomain, type Place } from "../../base/place.ts";
import { formatBytes } from "../../base/units.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Revisions } from "../models/revisions.ts";
import type { Lacking, Wish, Wished, Wishes } from "../replication/demand.ts";
import type { EventLog } from "../state/events.ts";
import type { Notices } from "../state/notices.ts";
import type { Proposer } from "../state/proposer.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { AliasStore } from "./alias-store.ts";
import { type Decision, decide, type Version } from "./decisions.ts";
import { compareVersions, type ModelLines } from "./model-lines.ts";
import type { PolicyStore, Rule } from "./policy-store.ts";
import type { Publishing } from "./publishing.ts";
import { type HoldingDependencies, Retention } from "./retention.ts";
import type { VersionStore } from "./version-store.ts";

const priorityDefault = 5;
const remembersMax = 100_000;
/** Others have their turn between. */
const decisionsPerSlice = 2000;

export type AutomationDependencies = HoldingDependencies & {
  readonly namespace: Pick<Namespace, "applied">;
  readonly events: Pick<EventLog, "isUnchanged">;
  readonly policies: PolicyStore;
  readonly aliases: AliasStore;
  readonly versions: VersionStore;
  readonly lines: ModelLines;
  readonly publishing: Publishing;
  readonly revisions: Pick<Revisions, "renew">;
  readonly registry: Pick<WorkerRegistry, "live" | "listVersion">;
  readonly blockMap: Pick<BlockMap, "isComplete" | "onChange">;
  readonly slices: Pick<TimeSlices, "forEach" | "pause">;
  readonly proposer: Pick<Proposer, "nowMs">;
  readonly notices: Notices;
};

type Rest = {
  readonly tag: string;
  readonly changes: number;
  readonly wished: Wished;
  /** Of the last command that was applied before models were looked at. */
  index: number;
};

export class Automation implements Wishes {
  readonly #deps: AutomationDependencies;
  readonly #holding: Retention;
  /** Fires when this master leads no more, or leads anew. */
  #term = new AbortController();
  #looking: Promise<Wished> | undefined;
  #roots: readonly Path[] = [];
  #isWaiting = false;
  /** Monotonic: when there is something to free. */
  #againMs = Number.POSITIVE_INFINITY;
  /** Undefined: the last look has left something to do. */
  #rest: Rest | undefined;
  /** Of what is held or is to go, on workers. */
  #changes = 0;
  /** By wish: why it is not fulfilled. */
  readonly #troubles = new Map<string, { readonly cause: "room" | "load"; readonly reason: string }>();
  #lacking = new Set<string>();
  readonly #fulfilled = new Set<string>();
  #fulfilledTag = "";
  /** By model: the commit that was there when older ones were renewed. */
  readonly #renewedAt = new Map<Path, string>();
  /** By policy: why an alias could not follow it when that was logged last. */
  readonly #unfollowed = new Map<string, string>();
  readonly #counts = { ready: 0, failed: 0 };

  constructor(dependencies: AutomationDependencies) {
    this.#deps = dependencies;
    this.#holding = new Retention(dependencies);
    dependencies.blockMap.onChange(({ version, before, after }) => {
      if (before.complete === after.complete) return;
      const isLost = before.complete && dependencies.held.has(version.id);
      if (isLost) this.#fulfilled.clear();
      if (isLost || (after.complete && this.#holding.isLeaving(version.id))) this.#changes++;
      if (after.complete) this.#holding.came(version.id);
    });
  }

  get isWaiting(): boolean {
    return this.#isWaiting || this.#deps.clock.monotonicMs() >= this.#againMs;
  }

  get roots(): readonly Path[] {
    return this.#roots;
  }

  /** Versions since the start. */
  get counts(): { readonly published: number; readonly ready: number; readonly failed: number } {
    return { published: this.#deps.publishing.publishedCount, ...this.#counts };
  }

  get policies(): PolicyStore {
    return this.#deps.policies;
  }

  basesOf(rules: readonly Rule[]): Path[] {
    return this.#deps.lines.basesOf(rules);
  }

  /** What an alias would follow now: the last look may have seen less, or have been another master's. */
  async newestFor(alias: Path, signal: AbortSignal): Promise<ModelVersion | undefined> {
    const { series } = splitAlias(alias);
    const decisions = await this.decide(this.#deps.policies.rules(), signal);
    const newest = newestFor(
      alias,
      decisions.filter((decision) => decision.series === series),
    );
    return newest === undefined ? undefined : { path: newest.path, commit: newest.commit };
  }

  /** Why a version is not yet where it is wanted; undefined: nothing is known that would keep it. */
  troubleOf(version: Version): string | undefined {
    return this.#troubles.get(nameOf(version))?.reason;
  }

  begin(): void {
    const { held, publishing, policies, aliases, versions } = this.#deps;
    this.#term.abort();
    this.#term = new AbortController();
    publishing.forget();
    for (const book of [aliases, policies, versions]) book.forget();
    this.#troubles.clear();
    this.#holding.begin();
    this.#renewedAt.clear();
    this.#fulfilled.clear();
    this.#lacking.clear();
    this.#rest = undefined;
    // Nothing is held on to where nobody has said so.
    if (policies.rules().length === 0 && aliases.all().length === 0) held.replace(new Set());
    else held.forget();
  }

  end(): void {
    this.#term.abort();
  }

  /** Many that ask at once are answered together. */
  look(signal: AbortSignal): Promise<Wished> {
    this.#looking ??= this.#look(signal).finally(() => {
      this.#looking = undefined;
    });
    return this.#looking;
  }

  lacking(tasks: readonly Lacking[]): void {
    this.#lacking = new Set(tasks.flatMap(({ wish }) => wish ?? []));
    for (const { wish, path, bytes, lacking } of tasks) {
      if (wish === undefined) continue;
      const copies = lacking === 1 ? "a copy" : `${lacking} copies`;
      this.#fail(wish, "room", `no worker has room for ${copies} of ${path}, which take ${formatBytes(bytes)} each`);
    }
  }

  ended(wish: string, { state, reason, failed }: JobStatus): void {
    if (state === "succeeded" || state === "cancelled") return;
    const [first] = failed;
    const why = first === undefined ? (reason ?? state) : `${first.path} on ${first.worker}: ${first.message}`;
    this.#fail(wish, "load", `a load ${state === "partial" ? "brought a part only" : state}: ${why}`);
  }

  /** What these rules would make of what there is; nothing is changed by it. */
  async decide(rules: readonly Rule[], signal: AbortSignal): Promise<Decision[]> {
    const { aliases, lines, publishing, proposer, slices } = this.#deps;
    const waits: Parameters<ModelLines["lines"]>[2] = (model, series, rule) => publishing.waits(model, series, rule);
    const found = await lines.lines(rules, aliases.all(), waits, signal);
    const circumstances = {
      nowMs: proposer.nowMs(),
      lacksRoom: (version: Version): boolean => this.#lacksRoom(version),
    };
    const decisions: Decision[] = [];
    await slices.forEach(found, (line) => void decisions.push(decide(line, circumstances)), signal);
    return decisions;
  }

  /** Copies that decisions want, the newest versions first. */
  wishesOf(decisions: readonly Decision[]): Wish[] {
    const workers = this.#workers();
    const wishes: Wish[] = [];
    for (const { governing, wanted, newest } of decisions) {
      if (governing === undefined) continue;
      const { spread, policy } = governing.rule;
      if (spread === undefined) continue;
      const areas = areasOf(spread, workers);
      for (const version of wanted) {
        const { path, files, readyMs } = version;
        const priority = policy.priority ?? priorityDefault;
        const shared = {
          name: nameOf(version),
          path,
          files,
          priority,
          isNew: version === newest && readyMs === undefined,
        };
        wishes.push(...areas.map(({ workers: within, copies }): Wish => ({ ...shared, within, copies })));
      }
    }
    return [...wishes.filter(({ isNew }) => isNew), ...wishes.filter(({ isNew }) => !isNew)];
  }

  /** Workers that have all of a version. */
  readyOn({ files }: Pick<Version, "files">): WorkerId[] {
    const [first] = files;
    // Most versions of most models are nowhere.
    const some = first === undefined ? [] : this.#deps.blockMap.holders(first.inodeId, first.contentVersion);
    if (some.length === 0) return [];
    const live = new Set(this.#workers().map(({ id }) => id));
    return some.filter((id) => live.has(id) && files.every((file) => this.#isWhole(id, file))).sort();
  }

  async #look(signal: AbortSignal): Promise<Wished> {
    const { policies, aliases, lines, held, namespace, clock } = this.#deps;
    const rules = policies.rules();
    this.#roots = lines.basesOf(rules);
    if (rules.length === 0 && aliases.all().length === 0) {
      this.#isWaiting = false;
      this.#againMs = Number.POSITIVE_INFINITY;
      if (held.ids.size > 0 || !held.isKnown) this.#holding.hold([]);
      return { names: new Set(), open: [], costMs: 0 };
    }
    const rest = this.#unchanged(lines.basesOf(rules, aliases.all()));
    if (rest !== undefined) return rest;
    let beganMs = clock.monotonicMs();
    let { index } = namespace.applied;
    let decisions = await this.#decideNow(signal);
    let costMs = clock.monotonicMs() - beganMs;
    const advanced = await this.#advance(decisions, signal);
    beganMs = clock.monotonicMs();
    // What has just become READY lets others go, and aliases hold on to what they lead to.
    if (advanced) {
      index = namespace.applied.index;
      decisions = await this.#decideNow(signal);
    }
    const [tag, changes] = [this.#tag(), this.#changes];
    if (tag !== this.#fulfilledTag) this.#fulfilled.clear();
    this.#fulfilledTag = tag;
    const nextMs = decisions.reduce((least, { againMs = least }) => Math.min(least, againMs), Number.POSITIVE_INFINITY);
    this.#againMs = clock.monotonicMs() + nextMs - this.#deps.proposer.nowMs();
    this.#holding.hold(decisions);
    const isGoing = this.#holding.free(decisions);
    const wishes = [...this.wishesOf(decisions), ...this.#wishesOfAliases(decisions)];
    const open: Wish[] = [];
    // What is not wished for a while may be lost unnoticed.
    const keys = new Set(wishes.map(keyOf));
    for (const key of [...this.#fulfilled]) if (!keys.has(key)) this.#fulfilled.delete(key);
    await this.#deps.slices.forEach(
      wishes,
      (wish) => {
        if (!this.#isFulfilled(wish)) open.push(wish);
      },
      signal,
    );
    costMs += clock.monotonicMs() - beganMs;
    const names = new Set(wishes.map(({ name }) => name));
    // What has just come to its places is still to be called READY.
    const isDone = open.length === 0 && !wishes.some(({ isNew }) => isNew) && !isGoing && !this.#isWaiting;
    this.#rest = isDone ? { tag, changes, index, wished: { names, open, costMs: 0 } } : undefined;
    return { names, open, costMs };
  }

  /** What the last look has found, if it left nothing to do and nothing has changed since. */
  #unchanged(bases: readonly Path[]): Wished | undefined {
    const { events, namespace } = this.#deps;
    const rest = this.#rest;
    if (rest?.tag !== this.#tag() || rest.changes !== this.#changes || this.isWaiting) return undefined;
    const { index } = namespace.applied;
    if (!bases.every((base) => events.isUnchanged(base, rest.index))) return undefined;
    rest.index = index;
    return rest.wished;
  }

  /** Another one when policies, aliases or workers are others. */
  #tag(): string {
    const { policies, aliases, registry } = this.#deps;
    const rules = policies.rules().map(({ policy }) => `${policy.name} ${policy.version} ${policy.changedMs}`);
    return `${registry.listVersion} ${aliases.tag} ${rules.join()}`;
  }

  /** As policies and aliases are when it resolves: what somebody has just called by an alias must not be freed. */
  async #decideNow(signal: AbortSignal): Promise<Decision[]> {
    for (;;) {
      const tag = this.#tag();
      const decisions = await this.decide(this.#deps.policies.rules(), signal);
      if (tag === this.#tag()) return decisions;
    }
  }

  /** What was fulfilled is so until policies or aliases are others, or a worker comes, goes, or loses something that is held. */
  #isFulfilled(wish: Wish): boolean {
    const { files, within, copies } = wish;
    const key = keyOf(wish);
    if (this.#fulfilled.has(key)) return true;
    const whole = [...within].filter((id) => files.every((file) => this.#isWhole(id, file)));
    if (whole.length < copies) return false;
    if (this.#fulfilled.size < remembersMax) this.#fulfilled.add(key);
    return true;
  }

  /** Journals what has come about. Returns whether anything has. */
  async #advance(decisions: readonly Decision[], signal: AbortSignal): Promise<boolean> {
    const { publishing, versions, notices, slices } = this.#deps;
    let hasAdvanced = false;
    this.#isWaiting = false;
    const ofModels = Map.groupBy(decisions, ({ series }) => series);
    for (const [i, decision] of decisions.entries()) {
      if (i % decisionsPerSlice === decisionsPerSlice - 1) await slices.pause(signal);
      const { newest, governing, series, versions: all, held } = decision;
      if (held.some(({ isCurrent }) => !isCurrent)) await this.#renewCommits(decision);
      if (all.at(-1)?.waits !== undefined) this.#isWaiting = true;
      if (newest === undefined || governing === undefined) continue;
      const { path, commit, publishedMs, readyMs } = newest;
      if (publishedMs === undefined) {
        this.#isWaiting = publishing.confirm(newest, series, this.#term.signal) || this.#isWaiting;
        continue;
      }
      const { spread, policy } = governing.rule;
      if (readyMs === undefined) {
        const areas = spread === undefined ? undefined : areasOf(spread, this.#workers());
        if (areas !== undefined && !this.#isAt(newest, areas)) continue;
        if (areas !== undefined) notices.tell({ kind: "ready", path, commit, places: this.#placesOf(newest) });
        await notices.kept;
        await versions.ready(series, path, commit);
        hasAdvanced = true;
        this.#counts.ready++;
        this.#troubles.delete(nameOf(newest));
      }
      const alias = policy.alias === undefined ? undefined : (`${series}@${policy.alias}` as Path);
      // Another policy may give the same one to other versions of the model.
      if (alias !== undefined && newestFor(alias, ofModels.get(series)) === newest) {
        hasAdvanced = (await this.#follow(alias, newest, policy.name)) || hasAdvanced;
      }
      signal.throwIfAborted();
    }
    return (await this.#switchAwaited(decisions, ofModels)) || hasAdvanced;
  }

  /** The state keeps the last commits of a directory only, and a reader may have it note one for each file of an upload. */
  async #renewCommits({ series, versions, held }: Decision): Promise<void> {
    const now = versions.at(-1);
    const overwritten = held.filter(({ isCurrent }) => !isCurrent);
    if (now === undefined || overwritten.length === 0 || this.#renewedAt.get(series) === now.commit) return;
    for (const { path, commit } of overwritten) await this.#deps.revisions.renew(path, commit);
    if (this.#renewedAt.size >= remembersMax) this.#renewedAt.clear();
    this.#renewedAt.set(series, now.commit);
  }

  /** An alias goes to the newest version, unless somebody has taken it away from there. */
  async #follow(alias: Path, { path, commit, series }: Version, policy: string): Promise<boolean> {
    const { aliases, namespace, logger } = this.#deps;
    const now = aliases.get(alias);
    const newest: ModelVersion = { path, commit };
    if (isSameVersion(now?.target, newest, series) || isSameVersion(now?.heldAt, newest, series)) return false;
    // Somebody has said where it goes next.
    if (now?.next !== undefined) return false;
    try {
      if (now === undefined && namespace.find(alias) !== undefined) {
        throw new HeadpondError("already-exists", `there is something at ${alias}: an alias would hide it`);
      }
      await aliases.switch(alias, newest, { by: `policy ${policy}`, ifVersion: now?.version ?? 0 });
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (error.code === "not-leader") throw error;
      // There may be thousands that cannot, at each look.
      if (this.#unfollowed.get(policy) !== error.code) {
        logger.warn("an alias cannot follow its policy", { alias, policy, error });
      }
      this.#unfollowed.set(policy, error.code);
      return false;
    }
    this.#unfollowed.delete(policy);
    logger.info("an alias follows the newest version", { alias, path, commit, policy });
    return true;
  }

  /** Aliases that somebody wants elsewhere as soon as the version is there. */
  async #switchAwaited(
    decisions: readonly Decision[],
    ofModels: ReadonlyMap<Path, readonly Decision[]>,
  ): Promise<boolean> {
    const { aliases } = this.#deps;
    let isSwitched = false;
    for (const { path, next } of aliases.all()) {
      if (next === undefined) continue;
      const { series } = splitAlias(path);
      const version = versionAt(decisions, next, series);
      const areas = this.#areasOfAlias(path, decisions);
      if (version === undefined || (areas !== undefined && !this.#isAt(version, areas))) continue;
      const { by, ...to } = next;
      const newest = newestFor(path, ofModels.get(series));
      const heldAt = newest === undefined ? {} : { heldAt: { path: newest.path, commit: newest.commit } };
      await aliases.switch(path, to, { by, ...heldAt });
      isSwitched = true;
    }
    return isSwitched;
  }

  #wishesOfAliases(decisions: readonly Decision[]): Wish[] {
    return this.#deps.aliases.all().flatMap(({ path, next }) => {
      const version = next === undefined ? undefined : versionAt(decisions, next, splitAlias(path).series);
      if (version?.isCurrent !== true) return [];
      const { files } = version;
      const shared = { name: nameOf(version), path: version.path, files, priority: priorityDefault, isNew: true };
      const areas = this.#areasOfAlias(path, decisions) ?? [];
      return areas.map(({ workers: within, copies }) => ({ ...shared, within, copies }));
    });
  }

  /** Where its next version has to be: at the places of its policy, else where the present one is. Undefined: that is nowhere. */
  #areasOfAlias(alias: Path, decisions: readonly Decision[]): Area[] | undefined {
    const { series } = splitAlias(alias);
    const now = this.#deps.aliases.get(alias)?.target;
    const present = now === undefined ? undefined : versionAt(decisions, now, series);
    const spread = decisions.find((decision) => decision.series === present?.series)?.governing?.rule.spread;
    if (spread !== undefined) return areasOf(spread, this.#workers());
    const workers = new Set(present === undefined ? [] : this.readyOn(present));
    return workers.size === 0 ? undefined : [{ name: "", workers, copies: workers.size }];
  }

  #isAt(version: Version, areas: readonly Area[]): boolean {
    const whole = new Set(this.readyOn(version));
    const isIn = ({ workers, copies }: Area): boolean => [...workers].filter((id) => whole.has(id)).length >= copies;
    return areas.length > 0 && areas.every(isIn);
  }

  /** Others could make room for it: what is larger than a cache gets none by that. */
  #lacksRoom(version: Version): boolean {
    if (!this.#lacking.has(nameOf(version))) return false;
    const bytes = version.files.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    return this.#deps.registry.live().some(({ capacityBytes }) => capacityBytes >= bytes);
  }

  #isWhole(worker: WorkerId, { inodeId, contentVersion }: FileDescriptor): boolean {
    return this.#deps.blockMap.isComplete(worker, inodeId, contentVersion);
  }

  #workers(): { readonly id: WorkerId; readonly place: Place }[] {
    return this.#deps.registry.live().map(({ id, address }) => ({ id, place: address.place }));
  }

  #placesOf(version: Version): string[] {
    const ready = new Set(this.readyOn(version));
    return [
      ...new Set(this.#workers().flatMap(({ id, place }) => (ready.has(id) ? [egressDomain(place)] : []))),
    ].sort();
  }

  /** Told once, until it is another trouble. */
  #fail(wish: string, cause: "room" | "load", reason: string): void {
    const isKnown = this.#troubles.get(wish)?.cause === cause;
    if (this.#troubles.size >= remembersMax) this.#troubles.clear();
    this.#troubles.set(wish, { cause, reason });
    // It is tried again each minute, and fails a little differently.
    if (isKnown) return;
    this.#counts.failed++;
    const space = wish.indexOf(" ");
    const path = wish.slice(space + 1) as Path;
    this.#deps.notices.tell({ kind: "failed", path, commit: wish.slice(0, space), reason });
  }
}

/** The newest version of a model, among those of policies that give them this alias; where none does, among all. */
function newestFor(alias: Path, ofModel: readonly Decision[] = []): Version | undefined {
  const { name } = splitAlias(alias);
  const giving = ofModel.filter(({ governing }) => governing?.rule.policy.alias === name);
  const candidates = (giving.length > 0 ? giving : ofModel).flatMap(({ newest }) => newest ?? []);
  return candidates.sort(compareVersions).at(-1);
}

function versionAt(decisions: readonly Decision[], target: ModelVersion, series: Path): Version | undefined {
  for (const { versions } of decisions) {
    const version = versions.find((candidate) => isSameVersion(candidate, target, series));
    if (version !== undefined) return version;
  }
  return undefined;
}

/** One version may be wished in several regions. */
function keyOf({ name, within, copies }: Wish): string {
  const [first = ""] = within;
  return `${copies} ${first} ${name}`;
}

/** Of the wishes for a version. */
export function nameOf({ path, commit }: Pick<Version, "path" | "commit">): string {
  return `${commit} ${path}`;
}
