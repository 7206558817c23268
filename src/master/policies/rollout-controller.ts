/**
 * The leader's loop of rollouts. Each pass evaluates the models (../rollout/), and applies the verdicts: it journals
 * publications, READY states and the moves of names, retains and frees versions, and hands its demands to the replication
 * manager. Every step derives from the journal and the workers' caches, so a new leader resumes where the last one stopped.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { manifestName } from "../../base/models/model-files.ts";
import { describeSelection } from "../../base/models/selection.ts";
import type { Path } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { Revisions } from "../models/revisions.ts";
import type { CopyTask, PolicyDemand, PolicyDemands, PolicyPass } from "../replication/demand.ts";
import type { Decision } from "../rollout/decisions.ts";
import { demandsOfName, demandsOfPolicy, newFirst } from "../rollout/demands.ts";
import type { Verdict } from "../rollout/evaluate.ts";
import type { Evaluation } from "../rollout/evaluation.ts";
import type { NameLoads } from "../rollout/name-loads.ts";
import { type Rule, type Version, wantedFiles } from "../rollout/versions.ts";
import type { EventLog } from "../state/events.ts";
import { never } from "../state/loop.ts";
import { PassPacing } from "../state/pass-pacing.ts";
import type { Proposer } from "../state/proposer.ts";
import type { Term } from "../state/term.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { AliasStore } from "./alias-store.ts";
import type { HomeMirror } from "./home-mirror.ts";
import type { LoadProblems } from "./load-problems.ts";
import type { NameDriver } from "./name-driver.ts";
import type { PolicyDecider } from "./policy-decider.ts";
import type { PolicyStore } from "./policy-store.ts";
import type { PolicyVersions } from "./policy-versions.ts";
import type { Publishing } from "./publishing.ts";
import type { Readiness } from "./readiness.ts";
import type { ReadyNotices } from "./ready-notices.ts";
import type { RestoreHold } from "./restore-hold.ts";
import type { Retention, RetentionDependencies } from "./retention.ts";
import type { RolloutReports } from "./rollout-reports.ts";
import type { VersionStore } from "./version-store.ts";

const searchMs = 30_000;
/** The pause between passes while a served version is watched. Sites report as often. */
const watchMs = 5000;
const remembersMax = 100_000;
/** A version becomes READY, its name switches, and then nothing is left to do. What remains waits for the next pass. */
const roundsMax = 3;

export type RolloutControllerDependencies = Pick<RetentionDependencies, "terms" | "held" | "clock"> & {
  readonly retention: Retention;
  readonly namespace: Pick<Namespace, "applied" | "version">;
  readonly events: Pick<EventLog, "changes" | "onPlacement">;
  readonly policies: PolicyStore;
  readonly aliases: AliasStore;
  readonly versions: VersionStore;
  readonly lines: Pick<PolicyVersions, "basesOf">;
  readonly decider: PolicyDecider;
  readonly driver: NameDriver;
  readonly publishing: Publishing;
  readonly ready: ReadyNotices;
  readonly readiness: Readiness;
  readonly problems: LoadProblems;
  readonly reports: RolloutReports;
  readonly restore: RestoreHold;
  readonly revisions: Pick<Revisions, "renew">;
  readonly registry: Pick<WorkerRegistry, "listVersion">;
  readonly blockMap: Pick<BlockMap, "onChange">;
  readonly jobs: Pick<Jobs, "demanded">;
  readonly orders: Pick<WorkerOrders, "settled">;
  readonly slices: Pick<TimeSlices, "forEach" | "pauseIfDue">;
  readonly proposer: Pick<Proposer, "nowMs">;
  readonly mirror: Pick<HomeMirror, "revision">;
  /** The pause between passes, unless `wake` ends it. */
  readonly intervalMs: number;
};

/** `index` is that of the last command applied before the models were scanned. */
type Decided = { readonly tag: string; readonly index: number; readonly evaluation: Evaluation };

class TermState {
  wake: () => void = () => {};
  pass: PolicyPass | undefined;
  roots: readonly Path[] = [];
  /** Something may advance without an event that starts a pass. */
  isWaiting = false;
  hasChanged = true;
  /** The versions of the namespace and the mirror at the start of the last pass. */
  namespaceVersion = -1;
  mirrorRevision = 0;
  /** Monotonic time when the next version is due to be freed or judged. */
  againMs = never;
  /** Present if the last pass left nothing to do. */
  idle: { readonly tag: string; readonly changes: number; index: number } | undefined;
  /** Counts changes of workloads, and cache changes that affect retained or outgoing content. */
  changes = 0;
  readonly fulfilled = new Set<string>();
  readonly searchedMs = new BoundedMap<Path, number>({ entriesMax: remembersMax });
  fulfilledTag = "";
  /** Per model: its commits when the older ones were last renewed. */
  readonly renewedAt = new Map<Path, string>();
}

export class RolloutController implements PolicyDemands {
  readonly #deps: RolloutControllerDependencies;
  readonly #state: () => TermState;
  #onPass: () => void = () => {};
  #readyCount = 0;

  constructor(dependencies: RolloutControllerDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
    dependencies.events.onPlacement((path) => path.endsWith(manifestName) && this.wake());
    dependencies.publishing.onPublished(() => this.wake());
    dependencies.blockMap.onChange(({ version, before, after }) => {
      this.noteChange();
      if (before.complete === after.complete) return;
      const isLost = before.complete && dependencies.held.has(version.id);
      if (isLost) this.#state().fulfilled.clear();
      if (isLost || (after.complete && this.#deps.retention.isLeaving(version.id))) this.#state().changes++;
      if (after.complete) this.#deps.retention.onCached(version.id);
    });
  }

  get pass(): PolicyPass | undefined {
    return this.#state().pass;
  }

  get roots(): readonly Path[] {
    return this.#state().roots;
  }

  /** Version counts since this master started. */
  get counts(): { readonly published: number; readonly ready: number; readonly failed: number } {
    const { publishing, problems } = this.#deps;
    return { published: publishing.publishedCount, ready: this.#readyCount, failed: problems.failedCount };
  }

  lead(term: Term): void {
    const { held, policies, aliases, restore, orders, clock, intervalMs } = this.#deps;
    restore.lead();
    // Without policies and aliases, the retained set is known to be empty.
    if (policies.rules().length === 0 && aliases.all().length === 0) held.replace(new Set());
    const pacing = new PassPacing(clock);
    const options = { everyMs: intervalMs, dueInMs: () => pacing.restMs || this.#dueInMs(), after: orders.settled };
    const loop = term.loop("rollouts", options, (signal) => pacing.measure(() => this.#pass(pacing, signal)));
    this.#state().wake = () => (pacing.restMs === 0 ? loop.wake() : term.notify());
  }

  /** Starts a pass without the usual pause, for a change that an operator waits for. */
  wake(): void {
    this.#state().wake();
  }

  /** For a change that is not in the journal, such as a worker that comes or goes. */
  noteChange(): void {
    this.#state().hasChanged = true;
    this.#deps.terms.current.notify();
  }

  /** The engines of a version may have become ready, or have failed. */
  onWorkloadsChanged(): void {
    this.#state().changes++;
    this.noteChange();
  }

  onPass(listener: () => void): void {
    this.#onPass = listener;
  }

  poll(root: Path, maxAgeMs: number, signal: AbortSignal): Promise<void> {
    return this.#deps.decider.poll(root, maxAgeMs, signal);
  }

  onShortage(tasks: readonly CopyTask[]): void {
    if (this.#deps.problems.onShortage(tasks)) this.noteChange();
  }

  onLoadEnded(name: string, job: JobStatus): void {
    this.#deps.problems.onLoadEnded(name, job);
    this.noteChange();
  }

  #dueInMs(): number {
    const { namespace, ready, jobs, clock } = this.#deps;
    const { hasChanged, namespaceVersion, againMs } = this.#state();
    const isLoading = [...jobs.demanded()].length > 0;
    const hasWork = hasChanged || namespaceVersion !== namespace.version || isLoading || ready.isWaiting;
    return hasWork || this.#isDue() ? 0 : againMs - clock.monotonicMs();
  }

  #isDue(): boolean {
    const { mirrorRevision, isWaiting, againMs } = this.#state();
    return mirrorRevision !== this.#deps.mirror.revision || isWaiting || this.#deps.clock.monotonicMs() >= againMs;
  }

  async #pass(pacing: PassPacing, signal: AbortSignal): Promise<void> {
    const { policies, aliases, lines, decider, restore, namespace, mirror, reports, ready, terms } = this.#deps;
    const state = this.#state();
    const rules = policies.rules();
    if (state.mirrorRevision !== mirror.revision) state.idle = undefined;
    state.hasChanged = false;
    state.namespaceVersion = namespace.version;
    state.mirrorRevision = mirror.revision;
    state.roots = decider.rootsOf(rules);
    // The directories to poll may have changed.
    terms.current.notify();
    await pacing.excluding(() => restore.record());
    if (!this.#isUnchanged(lines.basesOf(rules, aliases.all()))) await this.#evaluateAndApply(pacing, signal);
    let pending: ReadonlySet<Path> | undefined;
    const isRollingOut = ({ path }: { readonly path: Path }): boolean => {
      pending ??= new Set(reports.decisions.flatMap(rollingOut).map((version) => version.path));
      return pending.has(path);
    };
    await pacing.excluding(() => ready.scan(isRollingOut, signal));
  }

  async #evaluateAndApply(pacing: PassPacing, signal: AbortSignal): Promise<void> {
    for (let round = 1; ; round++) {
      const decided = await this.#decideNow(signal);
      const verdicts = await this.#deps.decider.verdicts(decided.evaluation, signal);
      const hasArrivals = await pacing.excluding(() => this.#apply(verdicts, decided.evaluation.loads, signal));
      // Otherwise names have moved, and must retain their new versions before anything is freed.
      const isSettled = !hasArrivals && decided.tag === this.#tag();
      if (isSettled) return this.#conclude(decided, verdicts, verdicts.some(isWaiting), signal);
      if (round === roundsMax) return this.#conclude(await this.#decideNow(signal), verdicts, true, signal);
    }
  }

  /** Starts the checks of new versions, and journals what is due. Returns whether a version became READY. */
  async #apply(verdicts: readonly Verdict[], loads: NameLoads, signal: AbortSignal): Promise<boolean> {
    const { publishing, driver, slices } = this.#deps;
    for (const verdict of verdicts) {
      const { series, policies, unchecked, defective, arrived } = verdict;
      for (const { decision } of policies) {
        if (decision.versions.some(({ isCurrent }) => !isCurrent)) await this.#renewCommits(decision);
      }
      for (const version of defective) publishing.recheck(version, series, signal);
      if (verdict.names.some(hasGoneBack)) this.#lookForLost(series, signal);
      for (const version of unchecked) publishing.confirm(version, series, signal);
      for (const { decision, version } of arrived) await this.#markReady(version, decision.governing?.rule as Rule);
      await driver.apply(verdict, loads, signal);
      await slices.pauseIfDue();
    }
    return verdicts.some(({ arrived }) => arrived.length > 0);
  }

  /** A deleted version may be restored, which the mount's sync would find only minutes later. */
  #lookForLost(series: Path, signal: AbortSignal): void {
    const { searchedMs } = this.#state();
    const nowMs = this.#deps.clock.monotonicMs();
    if (nowMs - (searchedMs.get(series) ?? -Infinity) < searchMs) return;
    searchedMs.set(series, nowMs);
    // The next search follows soon, and the mount's health shows the failure.
    this.poll(series, searchMs / 2, signal).catch(() => {});
  }

  /** Retains and frees versions, and publishes the demands. No name may have changed since `decided`. */
  async #conclude(
    { tag, index, evaluation }: Decided,
    verdicts: readonly Verdict[],
    waits: boolean,
    signal: AbortSignal,
  ): Promise<void> {
    const { aliases, driver, problems, reports, proposer, slices, clock } = this.#deps;
    const state = this.#state();
    const { loads } = evaluation;
    const { decisions } = loads;
    const { changes } = state;
    signal.throwIfAborted();
    if (tag !== state.fulfilledTag) state.fulfilled.clear();
    state.fulfilledTag = tag;
    state.isWaiting = waits;
    const nextMs = decisions.reduce((least, { againMs = least }) => Math.min(least, againMs), never);
    const isWatching = verdicts.some(({ names }) => names.some(({ due }) => (due.watch ?? due.doubt) !== undefined));
    state.againMs = clock.monotonicMs() + Math.min(nextMs - proposer.nowMs(), isWatching ? watchMs : never);
    this.#deps.retention.hold(decisions);
    const isEvicting = this.#deps.retention.free(decisions);
    const demands = [
      ...newFirst(decisions.flatMap((decision) => demandsOfPolicy(decision, loads))),
      ...aliases.names.all().flatMap((name) => demandsOfName(name, loads)),
    ];
    // The loss of a copy goes unnoticed while it is not in demand.
    const keys = new Set(demands.map(keyOf));
    for (const key of state.fulfilled) if (!keys.has(key)) state.fulfilled.delete(key);
    const open: PolicyDemand[] = [];
    await slices.forEach(demands, (demand) => void (this.#isFulfilled(demand) || open.push(demand)), signal);
    signal.throwIfAborted();
    const obstacles = verdicts.flatMap(({ policies }) => policies.flatMap((each) => each.obstacles));
    reports.record({ decisions, obstacles, demands: { all: demands, open } });
    problems.retain(open);
    driver.recordWaits(verdicts);
    // A version that has just reached its targets must still be marked READY.
    const isDone = open.length === 0 && !demands.some(({ isNew }) => isNew) && !isEvicting && !waits;
    state.idle = isDone ? { tag, changes, index } : undefined;
    state.pass = { names: new Set(demands.map(({ name }) => name)), open };
    this.#onPass();
  }

  /** Whether the last pass left nothing to do, and nothing has changed since. */
  #isUnchanged(bases: readonly Path[]): boolean {
    const { events, namespace } = this.#deps;
    const idle = this.#state().idle;
    if (idle?.tag !== this.#tag() || idle.changes !== this.#state().changes || this.#isDue()) return false;
    const { index } = namespace.applied;
    if (!bases.every((base) => events.changes.isUnchanged(base, idle.index))) return false;
    idle.index = index;
    return true;
  }

  /** Changes whenever policies, aliases or the worker list change. */
  #tag(): string {
    const { policies, aliases, registry } = this.#deps;
    const rules = policies.rules().map(({ policy }) => `${policy.name} ${policy.version} ${policy.changedMs}`);
    return `${registry.listVersion} ${aliases.names.revision} ${this.#deps.restore.epoch} ${rules.join()}`;
  }

  /** Repeats until policies and aliases are stable, so that a version that just got an alias is never freed. */
  async #decideNow(signal: AbortSignal): Promise<Decided> {
    const { decider, namespace } = this.#deps;
    for (;;) {
      const tag = this.#tag();
      const { index } = namespace.applied;
      const decisions = await decider.decide(signal, { isBinding: true });
      if (tag === this.#tag()) return { tag, index, evaluation: decider.evaluation(decisions) };
    }
  }

  /** A positive result is cached until policies, aliases or workers change, or a worker loses retained content. */
  #isFulfilled(demand: PolicyDemand): boolean {
    const { files, within, copies } = demand;
    const key = keyOf(demand);
    if (this.#state().fulfilled.has(key)) return true;
    const whole = [...within].filter((id) => files.every((file) => this.#deps.readiness.isComplete(id, file)));
    if (whole.length < copies) return false;
    if (this.#state().fulfilled.size < remembersMax) this.#state().fulfilled.add(key);
    return true;
  }

  async #markReady(version: Version, { policy, spread }: Rule): Promise<void> {
    const { versions, ready, policies } = this.#deps;
    const { path, commit } = version;
    if (policy.owner === undefined) {
      if (spread !== undefined) await ready.announce({ path, commit, files: wantedFiles(version) });
      await versions.ready(version);
    } else {
      // The retained versions, and one for a rollback.
      const marksMax = (policy.keep ?? 1) + 1;
      const exists = (name: string): boolean => policies.get(name) !== undefined;
      await versions.readyFor(version, { policy: policy.name, marksMax, exists });
    }
    this.#readyCount++;
    this.#deps.problems.onReady(version);
  }

  /** Only a directory's last few commits are stored, and reads during an upload can record one per file. */
  async #renewCommits({ series, versions, held }: Decision): Promise<void> {
    const now = versions.map(({ commit }) => commit).join();
    const overwritten = versions.filter((each) => !each.isCurrent && (each.isRollback === true || held.includes(each)));
    if (overwritten.length === 0 || this.#state().renewedAt.get(series) === now) return;
    for (const { path, commit } of overwritten) await this.#deps.revisions.renew(path, commit);
    // The core compares with these.
    for (const { heldAt } of this.#deps.aliases.of(series)) {
      if (heldAt?.path === series && heldAt.commit !== undefined)
        await this.#deps.revisions.renew(series, heldAt.commit);
    }
    if (this.#state().renewedAt.size >= remembersMax) this.#state().renewedAt.clear();
    this.#state().renewedAt.set(series, now);
  }
}

/** Whether a model may advance with time, with free space, or with a report of a site or a workload. */
function isWaiting({ names, policies, unchecked, defective }: Verdict): boolean {
  return (
    unchecked.length + defective.length > 0 ||
    names.some(hasGoneBack) ||
    policies.some(({ decision }) => decision.overQuota !== undefined) ||
    names.some(
      ({ state }) => state.finishing !== undefined || (state.next !== undefined && state.pausedBy === undefined),
    )
  );
}

function hasGoneBack({ state }: Verdict["names"][number]): boolean {
  return state.notice?.isDefect === true;
}

/** The versions that a policy has yet to accept or to bring to all of its targets. Owners' loads are announced like any. */
function rollingOut({ versions, newest, governing }: Decision): Version[] {
  if (governing === undefined || governing.rule.policy.owner !== undefined) return [];
  const first = newest === undefined ? 0 : versions.indexOf(newest);
  return versions
    .slice(first)
    .filter(
      ({ readyMs, ignored, rejection }) => readyMs === undefined && rejection === undefined && ignored === undefined,
    );
}

/** One version may have a demand in each of several regions. */
function keyOf({ name, within, copies, selection = {} }: PolicyDemand): string {
  const [first = ""] = within;
  return `${copies} ${first} ${name} ${describeSelection(selection)}`;
}
