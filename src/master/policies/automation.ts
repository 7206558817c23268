/**
 * Applies policies and aliases: a published version is loaded onto its targets, aliases switch to it once it is READY
 * on all of them, and then the version it replaces is freed. The replication manager calls this and runs the loads.
 * Every step derives from the journal and the workers' caches, so a new leader resumes where the last one stopped.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { JobStatus, Revision } from "../../base/cluster.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { type Alias, isSameVersion, type ModelVersion, splitAlias } from "../../base/models/aliases.ts";
import { type Area, areasOf, type PlacedWorker } from "../../base/models/placement.ts";
import { describeSelection } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { tooLarge } from "../../base/status/space-remedies.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Revisions } from "../models/revisions.ts";
import { sizeOf, subsetOf } from "../models/subsets.ts";
import type { CopyTask, PolicyDemand, PolicyDemands, PolicyPass } from "../replication/demand.ts";
import type { EventLog } from "../state/events.ts";
import type { Notices } from "../state/notices.ts";
import type { Proposer } from "../state/proposer.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { AliasStore } from "./alias-store.ts";
import { type Decision, decide, type Version, wantedFiles } from "./decisions.ts";
import { differInChangeTimes, heldTarget, isNewer } from "./holds.ts";
import type { ModelLines } from "./model-lines.ts";
import { type Obstacle, obstaclesOf, type Problem } from "./obstacles.ts";
import type { PolicyStore, Rule } from "./policy-store.ts";
import type { Publishing } from "./publishing.ts";
import type { ReadyNotices } from "./ready-notices.ts";
import { Retention, type RetentionDependencies } from "./retention.ts";
import type { RevisionTrees } from "./revision-trees.ts";
import type { SelectionStore } from "./selection-store.ts";
import type { VersionCheck } from "./version-check.ts";
import { compareVersions } from "./version-order.ts";
import type { VersionStore } from "./version-store.ts";

const priorityDefault = 5;
const remembersMax = 100_000;
/** Yield to the event loop after this many decisions. */
const decisionsPerSlice = 2000;

export type AutomationDependencies = RetentionDependencies & {
  readonly namespace: Pick<Namespace, "applied" | "list">;
  readonly events: Pick<EventLog, "isUnchanged">;
  readonly policies: PolicyStore;
  readonly aliases: AliasStore;
  readonly selections: Pick<SelectionStore, "of">;
  readonly versions: VersionStore;
  readonly lines: ModelLines;
  readonly publishing: Publishing;
  readonly check: VersionCheck;
  readonly trees: Pick<RevisionTrees, "filesOf">;
  readonly ready: ReadyNotices;
  /** The reason why a budget keeps loads of a path waiting, if one does. */
  readonly budgetWait: (path: Path) => string | undefined;
  readonly revisions: Pick<Revisions, "renew">;
  readonly registry: Pick<WorkerRegistry, "live" | "get" | "listVersion">;
  readonly blockMap: Pick<BlockMap, "isComplete" | "onChange">;
  readonly slices: Pick<TimeSlices, "forEach" | "pause">;
  readonly proposer: Pick<Proposer, "nowMs">;
  readonly notices: Notices;
};

/** Files of an alias's next version, and where they must be before the alias switches. */
type AliasTarget = {
  /** The name of its demands. */
  readonly name: string;
  readonly files: readonly FileDescriptor[];
  readonly selection: FileSelection | undefined;
  readonly areas: readonly Area[];
};

type Idle = {
  readonly tag: string;
  readonly changes: number;
  readonly pass: PolicyPass;
  /** Index of the last command applied before the models were scanned. */
  index: number;
};

export class Automation implements PolicyDemands {
  readonly #deps: AutomationDependencies;
  readonly #retention: Retention;
  /** Aborted when leadership ends or a new term begins. */
  #term = new AbortController();
  #evaluating: Promise<PolicyPass> | undefined;
  #roots: readonly Path[] = [];
  #isWaiting = false;
  /** Monotonic time when the next version is due to be freed. */
  #againMs = Number.POSITIVE_INFINITY;
  /** The last result, if that pass left nothing to do. */
  #idle: Idle | undefined;
  /** Counts cache changes that affect retained or outgoing content. */
  #changes = 0;
  /** The reason why each demand is unmet, by its name. */
  readonly #problems = new Map<string, { readonly cause: "room" | "load"; readonly reason: string }>();
  #lacking = new Set<string>();
  readonly #fulfilled = new Set<string>();
  #fulfilledTag = "";
  /** Per model: the current commit when its older commits were last renewed. */
  readonly #renewedAt = new Map<Path, string>();
  /** Per policy: the error code last logged for an alias that could not switch. */
  readonly #unfollowed = new Map<string, string>();
  /** Per alias: the reason why its last switch failed. */
  readonly #switchErrors = new BoundedMap<Path, string>({ entriesMax: remembersMax });
  #decisions: readonly Decision[] = [];
  /** The demands of the last pass, and those of them that were unmet. */
  #demands: { readonly all: readonly PolicyDemand[]; readonly open: readonly PolicyDemand[] } = { all: [], open: [] };
  readonly #counts = { ready: 0, failed: 0 };

  constructor(dependencies: AutomationDependencies) {
    this.#deps = dependencies;
    this.#retention = new Retention(dependencies);
    dependencies.blockMap.onChange(({ version, before, after }) => {
      if (before.complete === after.complete) return;
      const isLost = before.complete && dependencies.held.has(version.id);
      if (isLost) this.#fulfilled.clear();
      if (isLost || (after.complete && this.#retention.isLeaving(version.id))) this.#changes++;
      if (after.complete) this.#retention.onCached(version.id);
    });
  }

  get isWaiting(): boolean {
    return this.#isDue() || this.#deps.ready.isWaiting;
  }

  /** The obstacles of all rollouts, as of the last pass of this leader. */
  get obstacles(): Obstacle[] {
    return this.#term.signal.aborted ? [] : this.#decisions.flatMap((decision) => this.obstaclesOf(decision));
  }

  /** The number of models that lacked copies in the last pass. */
  get belowTargetCount(): number {
    return this.#term.signal.aborted ? 0 : new Set(this.#demands.open.map(({ path }) => path)).size;
  }

  /** The copies that policies and aliases want of up to `max` models, those that lack some first. */
  targets(max: number): { readonly path: Path; readonly wanted: number; readonly ready: () => number }[] {
    if (this.#term.signal.aborted) return [];
    const open = new Set(this.#demands.open);
    const readyOf = (demand: PolicyDemand): number => {
      const { files, within, copies } = demand;
      if (!open.has(demand)) return copies;
      return Math.min(copies, [...within].filter((id) => files.every((file) => this.#isComplete(id, file))).length);
    };
    const byPath = Map.groupBy(new Set([...open, ...this.#demands.all]), ({ path }) => path);
    return [...byPath].slice(0, max).map(([path, demands]) => ({
      path,
      wanted: demands.reduce((sum, { copies }) => sum + copies, 0),
      ready: () => demands.reduce((sum, demand) => sum + readyOf(demand), 0),
    }));
  }

  #isDue(): boolean {
    return this.#isWaiting || this.#deps.clock.monotonicMs() >= this.#againMs;
  }

  get roots(): readonly Path[] {
    return this.#roots;
  }

  /** Version counts since this master started. */
  get counts(): { readonly published: number; readonly ready: number; readonly failed: number } {
    return { published: this.#deps.publishing.publishedCount, ...this.#counts };
  }

  get policies(): PolicyStore {
    return this.#deps.policies;
  }

  rootsOf(rules: readonly Rule[]): Path[] {
    return this.#deps.lines.rootsOf(rules);
  }

  isSeries(directory: Path): boolean {
    return this.#deps.lines.isSeries(directory);
  }

  /** Called before a webhook subscribes to `ready`. */
  skipReadyModels(): Promise<void> {
    return this.#deps.ready.skipExisting();
  }

  /** The version that an alias would follow, computed now: the last pass may be stale or another leader's. */
  async newestFor(alias: Path, signal: AbortSignal): Promise<ModelVersion | undefined> {
    const { series } = splitAlias(alias);
    const decisions = await this.decide(this.#deps.policies.rules(), signal, { assumeSound: true });
    const newest = newestFor(
      alias,
      decisions.filter((decision) => decision.series === series),
    );
    return newest === undefined ? undefined : { path: newest.path, commit: newest.commit };
  }

  /** Why the alias's policy would refuse this version; undefined if it would accept it. */
  async defectOf(alias: Path, revision: Revision, signal: AbortSignal): Promise<string | undefined> {
    const { series, name } = splitAlias(alias);
    const decisions = await this.decide(this.#deps.policies.rules(), signal, { assumeSound: true });
    const own = decisions.find((each) => each.series === series && each.governing?.rule.policy.alias === name);
    return this.#deps.check.defectOf({ series, revision, marker: own?.governing?.rule.policy.marker }, signal);
  }

  /** The reasons why versions of a model have not been rolled out. */
  obstaclesOf(decision: Decision): Obstacle[] {
    const { spread, policy } = decision.governing?.rule ?? {};
    const alias = policy?.alias === undefined ? undefined : (`${decision.series}@${policy.alias}` as Path);
    return obstaclesOf(decision, {
      alias: alias === undefined ? undefined : this.#deps.aliases.get(alias),
      areas: () => (spread === undefined ? undefined : areasOf(spread, this.#workers())),
      readyOn: (version) => this.readyOn(version),
      problemOf: (version) => this.#problemOf(version, alias),
    });
  }

  #problemOf(version: Version, alias: Path | undefined): Problem | undefined {
    const { publishing, budgetWait } = this.#deps;
    if (version.readyMs !== undefined) {
      const reason = alias === undefined ? undefined : this.#switchErrors.get(alias);
      if (reason !== undefined) return { cause: "alias", reason };
      // An owner also needs to know why a worker that joined later lacks the version.
      if (version.ownedPolicy === undefined) return undefined;
    }
    const { failure } = publishing.progressOf(version);
    if (version.publishedMs === undefined && failure !== undefined) {
      return { cause: "unreadable", reason: `its files could not be checked: ${failure}` };
    }
    const budget = budgetWait(version.path);
    if (budget !== undefined) return { cause: "budget", reason: budget };
    const problem = this.#problems.get(nameOf(version));
    return problem?.cause === "room" && !this.#lacking.has(nameOf(version)) ? undefined : problem;
  }

  begin(): void {
    const { held, publishing, policies, aliases, versions } = this.#deps;
    this.#term.abort();
    this.#term = new AbortController();
    publishing.forget();
    this.#deps.ready.begin();
    this.#switchErrors.clear();
    this.#decisions = [];
    this.#demands = { all: [], open: [] };
    for (const store of [aliases, policies, versions]) store.forget();
    this.#problems.clear();
    this.#retention.begin();
    this.#renewedAt.clear();
    this.#fulfilled.clear();
    this.#lacking.clear();
    this.#idle = undefined;
    // Without policies and aliases, the retained set is known to be empty.
    if (policies.rules().length === 0 && aliases.all().length === 0) held.replace(new Set());
    else held.forget();
  }

  end(): void {
    this.#term.abort();
  }

  /** Concurrent calls share one pass. */
  evaluate(signal: AbortSignal): Promise<PolicyPass> {
    this.#evaluating ??= this.#evaluateAndAnnounce(signal).finally(() => {
      this.#evaluating = undefined;
    });
    return this.#evaluating;
  }

  onShortage(tasks: readonly CopyTask[]): void {
    this.#lacking = new Set(tasks.flatMap(({ demand }) => demand.name ?? []));
    for (const { demand, path, bytes, lacking } of tasks) {
      if (demand.name === undefined) continue;
      const copies = lacking === 1 ? "a copy" : `${lacking} copies`;
      const targets = this.#deps.registry.live().filter(({ id }) => demand.within?.has(id) ?? true);
      const small = targets.filter(({ capacityBytes }) => capacityBytes < bytes).length;
      const isTooLarge = small > 0 && targets.length - small < demand.copies;
      const excess = isTooLarge ? `, ${tooLarge.model} of ${formatCount(small, "worker")}` : "";
      this.#fail(
        demand.name,
        "room",
        `no worker has room for ${copies} of ${path}, which take ${formatBytes(bytes)} each${excess}`,
      );
    }
  }

  onLoadEnded(name: string, { state, reason, failed }: JobStatus): void {
    if (state === "succeeded" || state === "cancelled") return;
    const remaining = failed.filter(({ worker }) => this.#deps.registry.get(worker as WorkerId) !== undefined);
    // It failed only on workers that were removed on purpose.
    if (failed.length > 0 && remaining.length === 0) return;
    const [first] = remaining;
    const why = first === undefined ? (reason ?? state) : `${first.path} on ${first.worker}: ${first.message}`;
    this.#fail(name, "load", `a load ${state === "partial" ? "succeeded only in part" : state}: ${why}`);
  }

  /** Evaluates rules against the current state, without side effects. Previews assume that unread files are sound. */
  async decide(rules: readonly Rule[], signal: AbortSignal, { assumeSound = false } = {}): Promise<Decision[]> {
    const { aliases, lines, publishing, proposer, slices } = this.#deps;
    const waits: Parameters<ModelLines["lines"]>[2] = (model, series, rule) => publishing.waits(model, series, rule);
    const found = await lines.lines(rules, aliases.all(), waits, signal);
    const circumstances = {
      nowMs: proposer.nowMs(),
      lacksRoom: (version: Version): boolean => this.#lacksRoom(version),
      isChecked: (version: Version): boolean => assumeSound || this.#isChecked(version),
    };
    const decisions: Decision[] = [];
    await slices.forEach(found, (line) => void decisions.push(decide(line, circumstances)), signal);
    return decisions;
  }

  /** The copies that the decisions require, new versions first. */
  demandsOf(decisions: readonly Decision[]): PolicyDemand[] {
    const workers = this.#workers();
    const demands: PolicyDemand[] = [];
    for (const { governing, wanted, newest } of decisions) {
      if (governing === undefined) continue;
      const { spread, policy } = governing.rule;
      if (spread === undefined) continue;
      const areas = areasOf(spread, workers);
      for (const version of wanted) {
        const { path, readyMs } = version;
        const priority = policy.priority ?? priorityDefault;
        const shared = {
          name: nameOf(version),
          path,
          files: wantedFiles(version),
          selection: policy.selection,
          priority,
          isNew: version === newest && readyMs === undefined,
          isEverywhere: spread.count === undefined,
        };
        demands.push(...areas.map(({ workers: within, copies }): PolicyDemand => ({ ...shared, within, copies })));
      }
    }
    return [...demands.filter(({ isNew }) => isNew), ...demands.filter(({ isNew }) => !isNew)];
  }

  /** Live workers with all selected files of a version. */
  readyOn(version: Pick<Version, "files" | "selected">): WorkerId[] {
    const files = wantedFiles(version);
    const [first] = files;
    // Most versions are not cached anywhere.
    const some = first === undefined ? [] : this.#deps.blockMap.holders(first.inodeId, first.contentVersion);
    if (some.length === 0) return [];
    const live = new Set(this.#workers().map(({ id }) => id));
    return some.filter((id) => live.has(id) && files.every((file) => this.#isComplete(id, file))).sort();
  }

  /** A version directory that is in use keeps its rank while a change to it is checked, so that aliases stay. */
  #isChecked(version: Version): boolean {
    const { publishing, versions } = this.#deps;
    const { path, series, publishedMs, isAliased } = version;
    if (publishedMs !== undefined || isAliased || publishing.progressOf(version).isInspected) return true;
    return path !== series && versions.of(series).some((published) => published.path === path);
  }

  async #evaluateAndAnnounce(signal: AbortSignal): Promise<PolicyPass> {
    const pass = await this.#evaluate(signal);
    const decisions = this.#decisions;
    let pending: ReadonlySet<Path> | undefined;
    await this.#deps.ready.scan(({ path }) => {
      pending ??= new Set(decisions.flatMap(rollingOut).map((version) => version.path));
      return pending.has(path);
    }, signal);
    return pass;
  }

  async #evaluate(signal: AbortSignal): Promise<PolicyPass> {
    const { policies, aliases, lines, held, namespace, clock } = this.#deps;
    const rules = policies.rules();
    this.#roots = lines.rootsOf(rules);
    if (rules.length === 0 && aliases.all().length === 0) {
      this.#decisions = [];
      this.#demands = { all: [], open: [] };
      this.#isWaiting = false;
      this.#againMs = Number.POSITIVE_INFINITY;
      if (held.ids.size > 0 || !held.isKnown) this.#retention.hold([]);
      return { names: new Set(), open: [], costMs: 0 };
    }
    const idle = this.#unchanged(lines.basesOf(rules, aliases.all()));
    if (idle !== undefined) return idle;
    let beganMs = clock.monotonicMs();
    let { index } = namespace.applied;
    let decisions = await this.#decideNow(signal);
    let costMs = clock.monotonicMs() - beganMs;
    const advanced = await this.#advance(decisions, signal);
    beganMs = clock.monotonicMs();
    // A newly READY version releases older ones, and switched aliases retain their new targets.
    if (advanced) {
      index = namespace.applied.index;
      decisions = await this.#decideNow(signal);
    }
    this.#decisions = decisions;
    const [tag, changes] = [this.#tag(), this.#changes];
    if (tag !== this.#fulfilledTag) this.#fulfilled.clear();
    this.#fulfilledTag = tag;
    const nextMs = decisions.reduce((least, { againMs = least }) => Math.min(least, againMs), Number.POSITIVE_INFINITY);
    this.#againMs = clock.monotonicMs() + nextMs - this.#deps.proposer.nowMs();
    this.#retention.hold(decisions);
    const isGoing = this.#retention.free(decisions);
    const demands = [...this.demandsOf(decisions), ...this.#aliasDemands(decisions)];
    const open: PolicyDemand[] = [];
    // The loss of a copy goes unnoticed while it is not in demand.
    const keys = new Set(demands.map(keyOf));
    for (const key of [...this.#fulfilled]) if (!keys.has(key)) this.#fulfilled.delete(key);
    await this.#deps.slices.forEach(
      demands,
      (demand) => {
        if (!this.#isFulfilled(demand)) open.push(demand);
      },
      signal,
    );
    costMs += clock.monotonicMs() - beganMs;
    this.#demands = { all: demands, open };
    const unmet = new Set(open.map(({ name }) => name));
    for (const name of this.#problems.keys()) if (!unmet.has(name)) this.#problems.delete(name);
    const names = new Set(demands.map(({ name }) => name));
    // A version that has just reached its targets must still be marked READY.
    const isDone = open.length === 0 && !demands.some(({ isNew }) => isNew) && !isGoing && !this.#isWaiting;
    this.#idle = isDone ? { tag, changes, index, pass: { names, open, costMs: 0 } } : undefined;
    return { names, open, costMs };
  }

  /** The result of the last pass, if it left nothing to do and nothing has changed since. */
  #unchanged(bases: readonly Path[]): PolicyPass | undefined {
    const { events, namespace } = this.#deps;
    const idle = this.#idle;
    if (idle?.tag !== this.#tag() || idle.changes !== this.#changes || this.#isDue()) return undefined;
    const { index } = namespace.applied;
    if (!bases.every((base) => events.isUnchanged(base, idle.index))) return undefined;
    idle.index = index;
    return idle.pass;
  }

  /** Changes whenever policies, aliases or the worker list change. */
  #tag(): string {
    const { policies, aliases, registry } = this.#deps;
    const rules = policies.rules().map(({ policy }) => `${policy.name} ${policy.version} ${policy.changedMs}`);
    return `${registry.listVersion} ${aliases.tag} ${rules.join()}`;
  }

  /** Repeats until policies and aliases are stable, so that a version that just got an alias is never freed. */
  async #decideNow(signal: AbortSignal): Promise<Decision[]> {
    for (;;) {
      const tag = this.#tag();
      const decisions = await this.decide(this.#deps.policies.rules(), signal);
      if (tag === this.#tag()) return decisions;
    }
  }

  /** A positive result is cached until policies, aliases or workers change, or a worker loses retained content. */
  #isFulfilled(demand: PolicyDemand): boolean {
    const { files, within, copies } = demand;
    const key = keyOf(demand);
    if (this.#fulfilled.has(key)) return true;
    const whole = [...within].filter((id) => files.every((file) => this.#isComplete(id, file)));
    if (whole.length < copies) return false;
    if (this.#fulfilled.size < remembersMax) this.#fulfilled.add(key);
    return true;
  }

  /**
   * Journals publications, READY states and alias switches. Returns whether a version became READY or an alias moved.
   */
  async #advance(decisions: readonly Decision[], signal: AbortSignal): Promise<boolean> {
    const { publishing, slices } = this.#deps;
    const becameReady = new Set<Version>();
    const isReady = (version: Version): boolean => version.readyMs !== undefined || becameReady.has(version);
    let hasAdvanced = false;
    this.#isWaiting = false;
    const ofModels = Map.groupBy(decisions, ({ series }) => series);
    for (const [i, decision] of decisions.entries()) {
      if (i % decisionsPerSlice === decisionsPerSlice - 1) await slices.pause(signal);
      const { newest, candidate, governing, series, versions: all } = decision;
      if (all.some(({ isCurrent }) => !isCurrent)) await this.#renewCommits(decision);
      const last = all.at(-1);
      if (last?.waits !== undefined && last.ignored === undefined) {
        this.#isWaiting = true;
        publishing.recheck(last, series, this.#term.signal);
      }
      if (candidate !== undefined && candidate.publishedMs === undefined) {
        this.#isWaiting = true;
        publishing.confirm(candidate, series, this.#term.signal);
      }
      if (newest === undefined || governing === undefined) continue;
      const { publishedMs, readyMs } = newest;
      if (publishedMs === undefined) {
        this.#isWaiting = true;
        publishing.confirm(newest, series, this.#term.signal);
        continue;
      }
      const { spread, policy } = governing.rule;
      if (readyMs === undefined) {
        const areas = spread === undefined ? undefined : areasOf(spread, this.#workers());
        if (areas !== undefined && !this.#isAt(newest, areas)) continue;
        await this.#markReady(newest, governing.rule);
        becameReady.add(newest);
        hasAdvanced = true;
      }
      const alias = policy.alias === undefined ? undefined : (`${series}@${policy.alias}` as Path);
      // Another policy may assign the same alias to other versions of the model.
      const leading = alias === undefined ? [] : leadingFor(alias, ofModels.get(series));
      if (alias !== undefined && leading.includes(newest) && leading.every(isReady)) {
        hasAdvanced = (await this.#follow(alias, newest, policy.name)) || hasAdvanced;
      }
      signal.throwIfAborted();
    }
    return (await this.#switchAwaited(decisions, ofModels)) || hasAdvanced;
  }

  async #markReady(version: Version, { policy, spread }: Rule): Promise<void> {
    const { versions, ready, policies } = this.#deps;
    const { series, path, commit } = version;
    if (policy.owner === undefined) {
      if (spread !== undefined) await ready.announce({ path, commit, files: wantedFiles(version) });
      await versions.ready(series, path, commit);
    } else {
      // The retained versions, and one for a rollback.
      const marksMax = (policy.keep ?? 1) + 1;
      const exists = (name: string): boolean => policies.get(name) !== undefined;
      await versions.readyFor(version, { policy: policy.name, marksMax, exists });
    }
    this.#counts.ready++;
    this.#problems.delete(nameOf(version));
  }

  /** Only a directory's last few commits are stored, and reads during an upload can record one per file. */
  async #renewCommits({ series, versions, held }: Decision): Promise<void> {
    const now = versions.at(-1);
    const overwritten = versions.filter((each) => !each.isCurrent && (each.isRollback === true || held.includes(each)));
    if (now === undefined || overwritten.length === 0 || this.#renewedAt.get(series) === now.commit) return;
    for (const { path, commit } of overwritten) await this.#deps.revisions.renew(path, commit);
    // `#isRejected` compares with these.
    for (const { heldAt } of this.#deps.aliases.of(series)) {
      if (heldAt?.path === series && heldAt.commit !== undefined)
        await this.#deps.revisions.renew(series, heldAt.commit);
    }
    if (this.#renewedAt.size >= remembersMax) this.#renewedAt.clear();
    this.#renewedAt.set(series, now.commit);
  }

  /** Switches an alias to the newest version, or to the operator's choice if that still holds. */
  async #follow(alias: Path, { path, commit, series }: Version, policy: string): Promise<boolean> {
    const { aliases, namespace, logger } = this.#deps;
    const now = aliases.get(alias);
    const newest: ModelVersion = { path, commit };
    this.#switchErrors.delete(alias);
    // A user has set a pending target, or there is nothing to do.
    if (now?.next !== undefined || isSameVersion(now?.target, newest, series)) return false;
    if (now !== undefined && this.#isRejected(now, newest, series)) return false;
    const exists = (directory: Path): boolean =>
      namespace.find(directory)?.kind === "directory" && namespace.list(directory, { limit: 1 }).length > 0;
    const chosen = now === undefined ? undefined : heldTarget(now, newest, series, exists);
    if (chosen !== undefined && !exists(chosen.path)) {
      this.#switchErrors.set(alias, `${chosen.path} was chosen by hand, and is no longer in the store: set the alias`);
      return false;
    }
    const to = chosen ?? newest;
    if (isSameVersion(now?.target, to, series)) return false;
    const heldAt = now?.heldAt;
    const hold = heldAt !== undefined && (chosen !== undefined || isNewer(to, heldAt, series)) ? { heldAt } : {};
    try {
      if (now === undefined && namespace.find(alias) !== undefined) {
        throw new HeadpondError("already-exists", `${alias} already exists: an alias would hide it`);
      }
      await aliases.switch(alias, to, { by: `policy ${policy}`, ifVersion: now?.version ?? 0, ...hold });
    } catch (thrown) {
      const error = toHeadpondError(thrown);
      if (error.code === "not-leader") throw error;
      this.#switchErrors.set(alias, `the alias could not be switched: ${error.message}`);
      // Thousands of aliases may fail in every pass.
      if (this.#unfollowed.get(policy) !== error.code) {
        logger.warn("could not switch an alias for its policy", { alias, policy, error });
      }
      this.#unfollowed.set(policy, error.code);
      return false;
    }
    this.#unfollowed.delete(policy);
    const which = chosen === undefined ? "the newest version" : "the version that was chosen by hand";
    logger.info(`switched an alias to ${which}`, { alias, ...to, policy });
    return true;
  }

  /** Whether the newest commit is the one that a user has rolled back, with other change times. */
  #isRejected({ heldAt, target }: Alias, { path, commit }: ModelVersion, series: Path): boolean {
    if (path !== series || commit === undefined || heldAt?.path !== series || heldAt.commit === undefined) return false;
    if (isSameVersion(target, heldAt, series)) return false;
    const { trees } = this.#deps;
    try {
      return differInChangeTimes(trees.filesOf(path, heldAt.commit), trees.filesOf(path, commit));
    } catch (error) {
      if (isHeadpondError(error, "not-found")) return false;
      throw error;
    }
  }

  /** Switches the aliases whose pending target has become READY. */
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
      if (version === undefined) continue;
      if (!this.#targetsOfAlias(path, version, decisions).every((target) => this.#isAt(target, target.areas))) continue;
      const { by, ...to } = next;
      const newest = newestFor(path, ofModels.get(series));
      const heldAt = newest === undefined ? {} : { heldAt: { path: newest.path, commit: newest.commit } };
      await aliases.switch(path, to, { by, ...heldAt });
      isSwitched = true;
    }
    return isSwitched;
  }

  #aliasDemands(decisions: readonly Decision[]): PolicyDemand[] {
    return this.#deps.aliases.all().flatMap(({ path, next }) => {
      const version = next === undefined ? undefined : versionAt(decisions, next, splitAlias(path).series);
      if (version?.isCurrent !== true) return [];
      const shared = { path: version.path, priority: priorityDefault, isNew: true };
      return this.#targetsOfAlias(path, version, decisions).flatMap(({ areas, ...wanted }) =>
        areas.map(({ workers: within, copies }) => ({ ...shared, ...wanted, within, copies })),
      );
    });
  }

  /**
   * Where an alias's next version must be READY: at the placements of its governing policy and of the owners that assign
   * the alias, else on the workers that have the current version, each with the selections that it has of that one.
   */
  #targetsOfAlias(alias: Path, target: ModelVersion, all: readonly Decision[]): AliasTarget[] {
    const { series, name } = splitAlias(alias);
    const owners = all.flatMap((decision): AliasTarget[] => {
      const { policy, spread } = decision.governing?.rule ?? {};
      if (policy?.owner === undefined || policy.alias !== name || spread === undefined) return [];
      const own = decision.series === series ? versionAt([decision], target, series) : undefined;
      if (own === undefined) return [];
      const areas = areasOf(spread, this.#workers());
      return [{ name: nameOf(own), files: wantedFiles(own), selection: policy.selection, areas }];
    });
    const decisions = all.filter(({ governing }) => governing?.rule.policy.owner === undefined);
    const next = versionAt(decisions, target, series);
    if (next === undefined) return owners;
    const now = this.#deps.aliases.get(alias)?.target;
    const present = now === undefined ? undefined : versionAt(decisions, now, series);
    const { selection } = decisions.find(({ versions }) => versions.includes(next))?.governing?.rule.policy ?? {};
    const usual = { name: nameOf(next), files: wantedFiles(next), selection };
    const spread = decisions.find((decision) => decision.series === present?.series)?.governing?.rule.spread;
    if (spread !== undefined) return [{ ...usual, areas: areasOf(spread, this.#workers()) }, ...owners];
    if (present === undefined || owners.length > 0) return owners;
    const on = (workers: readonly WorkerId[], wanted: Omit<AliasTarget, "areas">): AliasTarget[] =>
      workers.length === 0
        ? []
        : [{ ...wanted, areas: [{ name: "", workers: new Set(workers), copies: workers.length }] }];
    const whole = this.readyOn(present);
    const selected = this.#deps.selections.of(present.path).flatMap((each) => {
      const [before, after] = [subsetOf(present, each), subsetOf(next, each)];
      if (before instanceof HeadpondError) return [];
      const workers = this.readyOn(before).filter((id) => !whole.includes(id));
      return on(workers, after instanceof HeadpondError ? usual : { ...usual, files: after.files, selection: each });
    });
    return [...on(whole, usual), ...selected];
  }

  #isAt(version: Pick<Version, "files" | "selected">, areas: readonly Area[]): boolean {
    const whole = new Set(this.readyOn(version));
    const isIn = ({ workers, copies }: Area): boolean => [...workers].filter((id) => whole.has(id)).length >= copies;
    return areas.length > 0 && areas.every(isIn);
  }

  /** Whether freeing other versions could help. It cannot if the version is larger than every cache. */
  #lacksRoom(version: Version): boolean {
    if (!this.#lacking.has(nameOf(version))) return false;
    const bytes = sizeOf(wantedFiles(version));
    return this.#deps.registry.live().some(({ capacityBytes }) => capacityBytes >= bytes);
  }

  #isComplete(worker: WorkerId, { inodeId, contentVersion }: FileDescriptor): boolean {
    return this.#deps.blockMap.isComplete(worker, inodeId, contentVersion);
  }

  #workers(): PlacedWorker[] {
    return this.#deps.registry.live().map(({ id, address, labels }) => ({ id, place: address.place, labels }));
  }

  /** Notifies once per cause. */
  #fail(name: string, cause: "room" | "load", reason: string): void {
    const isKnown = this.#problems.get(name)?.cause === cause;
    if (this.#problems.size >= remembersMax) this.#problems.clear();
    this.#problems.set(name, { cause, reason });
    // The load is retried every minute, with a slightly different error each time.
    if (isKnown) return;
    this.#counts.failed++;
    const [commit = ""] = name.split(/[: ]/, 1);
    this.#deps.notices.tell({ kind: "failed", path: name.slice(name.indexOf(" ") + 1) as Path, commit, reason });
  }
}

/** The versions that a policy has yet to accept or to bring to all of its targets. Owners' loads are announced like any. */
function rollingOut({ versions, newest, governing }: Decision): Version[] {
  if (governing === undefined || governing.rule.policy.owner !== undefined) return [];
  const first = newest === undefined ? 0 : versions.indexOf(newest);
  return versions.slice(first).filter(({ readyMs, ignored }) => readyMs === undefined && ignored === undefined);
}

/** The newest version among those whose policy assigns this alias, or among all if no policy does. */
function newestFor(alias: Path, ofModel: readonly Decision[] = []): Version | undefined {
  return leadingFor(alias, ofModel).at(-1);
}

/** That version, as each of these policies sees it. */
function leadingFor(alias: Path, ofModel: readonly Decision[] = []): Version[] {
  const { name } = splitAlias(alias);
  const giving = ofModel.filter(({ governing }) => governing?.rule.policy.alias === name);
  const candidates = (giving.length > 0 ? giving : ofModel).flatMap(({ newest }) => newest ?? []);
  const last = candidates.sort(compareVersions).at(-1);
  return candidates.filter(({ path, commit }) => path === last?.path && commit === last.commit);
}

function versionAt(decisions: readonly Decision[], target: ModelVersion, series: Path): Version | undefined {
  for (const { versions } of decisions) {
    const version = versions.find((candidate) => isSameVersion(candidate, target, series));
    if (version !== undefined) return version;
  }
  return undefined;
}

/** One version may have a demand in each of several regions. */
function keyOf({ name, within, copies, selection = {} }: PolicyDemand): string {
  const [first = ""] = within;
  return `${copies} ${first} ${name} ${describeSelection(selection)}`;
}

/** The name of a version's demands. Stored in job documents as `wish`. */
export function nameOf({ path, commit, ownedPolicy }: Pick<Version, "path" | "commit" | "ownedPolicy">): string {
  return ownedPolicy === undefined ? `${commit} ${path}` : `${commit}:${ownedPolicy} ${path}`;
}
