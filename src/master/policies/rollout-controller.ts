/**
 * The leader's loop of rollouts. It turns each event into the models that it concerns, and has those evaluated
 * (model-evaluator.ts), one directory at a time, in the order of evaluation-queue.ts. A periodic sweep finds what events
 * have missed. An evaluation never waits for a store, so no model's store delays another.
 */

import type { JobStatus } from "../../base/jobs.ts";
import { manifestName } from "../../base/models/model-files.ts";
import { isWithin, type Path, pathsOverlap, rootPath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { CopyTask, DemandList, PolicyDemands } from "../replication/demand.ts";
import type { Decision } from "../rollout/decisions.ts";
import type { Version } from "../rollout/versions.ts";
import type { EventLog } from "../state/events.ts";
import { loopLimits, never } from "../state/loop.ts";
import type { Term } from "../state/term.ts";
import { type TimeSlices, timeSliceMs } from "../state/time-slices.ts";
import type { PollOptions } from "../sync/store-polling.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { EvaluationQueue, type Lane, lanes, type Queued } from "./evaluation-queue.ts";
import type { HomeMirror } from "./home-mirror.ts";
import { ModelEvaluator, type ModelEvaluatorDependencies, type Turn } from "./model-evaluator.ts";
import { foreignPaths } from "./name-index.ts";
import type { PolicyVersions } from "./policy-versions.ts";
import { PolledRoots } from "./polled-roots.ts";
import type { RestoreHold } from "./restore-hold.ts";

/** An event that concerns more directories than this counts as wide. */
const narrowMax = 16;
const passMs = 1000;

export type RolloutControllerDependencies = ModelEvaluatorDependencies & {
  readonly namespace: Pick<Namespace, "mountChanges">;
  readonly events: Pick<EventLog, "changes" | "onPlacement">;
  readonly lines: Pick<PolicyVersions, "directoryOf" | "partsOf">;
  readonly restore: RestoreHold;
  readonly registry: Pick<WorkerRegistry, "listVersion">;
  readonly blockMap: Pick<BlockMap, "onChange">;
  readonly orders: Pick<WorkerOrders, "settled">;
  readonly slices: Pick<TimeSlices, "pause">;
  readonly mirror: Pick<HomeMirror, "refresh" | "onChange">;
  /** The pause between passes, unless an event that a user waits for ends it. */
  readonly intervalMs: number;
};

class TermState {
  wake: () => void = () => {};
  /** The log index up to which changed paths are queued. Undefined until `lead`. */
  seenIndex: number | undefined;
  /** See `#conditions`. */
  conditions = "";
  /** All models are to be evaluated once the `wide` lane is empty. */
  isAllDue = true;
  /** The sites' directories when the running evaluation of all models began. */
  sitePathsOfAll: readonly Path[] | undefined;
  /** Monotonic. Undefined during a sweep. */
  sweepMs: number | undefined = never;
  running: { readonly directory: Path; isOutdated: boolean } | undefined;
  /** The directories whose last evaluation has failed. */
  readonly failures = new Map<Path, unknown>();
}

export class RolloutController implements PolicyDemands {
  readonly #deps: RolloutControllerDependencies;
  readonly #evaluator: ModelEvaluator;
  readonly #state: () => TermState;
  readonly #queue: () => EvaluationQueue;
  readonly #roots: PolledRoots;
  #onEvaluated: () => void = () => {};
  /** Since this master started. */
  readonly evaluationCounts = Object.fromEntries(lanes.map((lane) => [lane, 0])) as Record<Lane, number>;

  constructor(dependencies: RolloutControllerDependencies) {
    const { terms, clock, held, events, publishing, blockMap, policies, aliases, mirror, reports } = dependencies;
    this.#deps = dependencies;
    this.#roots = new PolledRoots(dependencies);
    this.#evaluator = new ModelEvaluator(dependencies);
    this.#state = terms.local(() => new TermState());
    this.#queue = terms.local(() => new EvaluationQueue(clock, () => !held.isKnown));
    events.onPlacement((path) => path.endsWith(manifestName) && this.#state().wake());
    publishing.onDue((path, atMs) => {
      if (atMs <= clock.monotonicMs()) return this.wake(path);
      this.#queue().addAt(path, this.#laneOf(path), atMs);
      terms.current.notify();
    });
    blockMap.onChange(({ version: { id }, before, after }) => {
      if (before.complete === after.complete || !terms.isLeading) return;
      for (const series of reports.modelsWith(id)) this.#noteCached(series);
      if (after.complete) dependencies.retention.onCached(id);
    });
    policies.onChange((...rules) => {
      for (const { base } of rules.flatMap((rule) => rule?.patterns ?? [])) this.#noteOutdating(base);
    });
    aliases.names.onChange((...states) => {
      for (const state of states.filter((each) => each !== undefined))
        for (const path of [state.series, ...foreignPaths(state)]) this.#noteOutdating(path);
    });
    mirror.onChange((before, after) => {
      const path = (after ?? before)?.model?.path;
      if (path !== undefined) this.noteChange(path);
    });
  }

  get list(): DemandList {
    return this.#deps.reports.list;
  }

  get roots(): ReadonlySet<Path> {
    return this.#roots.current;
  }

  /** Keeps a standby's indexes up to date. Building them would block a new leader for so long that it is deposed. */
  prepare(): void {
    this.#deps.aliases.names.refresh();
    this.#deps.mirror.refresh();
    this.#roots.refresh();
  }

  /** Version counts since this master started. */
  get counts(): { readonly published: number; readonly ready: number; readonly failed: number } {
    const { publishing, problems } = this.#deps;
    return { published: publishing.publishedCount, ready: this.#evaluator.readyCount, failed: problems.failedCount };
  }

  lead(term: Term): void {
    const { held, policies, aliases, restore, ready, orders, events, intervalMs } = this.#deps;
    restore.lead();
    this.prepare();
    this.#state().seenIndex = events.changes.index;
    // Without policies and aliases, the retained set is known to be empty.
    if (policies.rules.size === 0 && !aliases.names.index.touches(rootPath)) held.markKnown();
    const options = { everyMs: intervalMs, after: orders.settled };
    const loop = term.loop("rollouts", { ...options, dueInMs: () => this.#dueInMs() }, (signal) => this.#pass(signal));
    this.#state().wake = () => loop.wake();
    term.loop("ready-notices", { ...options, isDue: () => ready.isWaiting }, (signal) =>
      ready.scan(({ path }) => this.#isRollingOut(path), signal),
    );
  }

  /** Looks for events without the usual pause. */
  wakeNow(): void {
    this.#state().wake();
  }

  /** Like `noteChange`, without the usual pause, for a change that an operator waits for. */
  wake(path: Path): void {
    this.noteChange(path);
    this.#state().wake();
  }

  /** The models at, above or below a path may have another verdict, for a reason that is not in the journal. */
  noteChange(path: Path): void {
    const state = this.#state();
    // A term begins with all models anyway.
    if (state.seenIndex === undefined) return;
    if (path === rootPath) state.isAllDue = true;
    else this.#queue().add(path, this.#laneOf(path));
    this.#deps.terms.current.notify();
  }

  onEvaluated(listener: () => void): void {
    this.#onEvaluated = listener;
  }

  poll(root: Path, options: PollOptions, signal: AbortSignal): Promise<void> {
    return this.#deps.decider.poll(root, options, signal);
  }

  onShortage(tasks: readonly CopyTask[]): void {
    const { problems, reports } = this.#deps;
    for (const name of problems.onShortage(tasks))
      for (const each of reports.modelsDemanding(name)) this.noteChange(each);
  }

  onLoadEnded(name: string, job: JobStatus): void {
    const models = [...this.#deps.reports.modelsDemanding(name)];
    if (models.length > 0) this.#deps.problems.onLoadEnded(name, job);
    for (const series of models) this.noteChange(series);
  }

  /** A worker that restarts or is lost changes the copies of all models at once. Only a new version is awaited then. */
  #noteCached(series: Path): void {
    const [queue, lane] = [this.#queue(), this.#laneOf(series)];
    const isAwaited = this.#deps.reports.of(series)?.open.some(({ isNew }) => isNew) === true;
    queue.add(series, isAwaited || queue.sizeOf(lane) < narrowMax ? lane : "wide");
    this.#deps.terms.current.notify();
  }

  #noteOutdating(path: Path): void {
    const { running } = this.#state();
    if (running !== undefined && pathsOverlap(running.directory, path)) running.isOutdated = true;
    this.wake(path);
  }

  #laneOf(path: Path): Lane {
    const { names } = this.#deps.aliases;
    const series = names.index.models.outermost(path);
    return series !== undefined && names.of(series).some(({ serving }) => serving !== undefined) ? "served" : "changed";
  }

  /** What the verdict of any model may depend on. */
  #conditions(): string {
    const { registry, restore, offers } = this.#deps;
    return `${registry.listVersion} ${restore.epoch} ${offers.paths().join()}`;
  }

  #dueInMs(): number {
    const { events, clock } = this.#deps;
    const [state, queue] = [this.#state(), this.#queue()];
    const hasNews = state.seenIndex !== events.changes.index || state.conditions !== this.#conditions();
    if (hasNews || (state.isAllDue && queue.sizeOf("wide") === 0)) return 0;
    return Math.min(queue.dueInMs, (state.sweepMs ?? never) - clock.monotonicMs());
  }

  async #pass(signal: AbortSignal): Promise<void> {
    const { restore, slices, clock } = this.#deps;
    const [state, queue] = [this.#state(), this.#queue()];
    await restore.record();
    const conditions = this.#conditions();
    state.isAllDue ||= conditions !== state.conditions;
    state.conditions = conditions;
    const beganMs = clock.monotonicMs();
    for (let pausedMs = beganMs; ;) {
      this.#takeEvents();
      this.#advanceSweeps();
      const queued = queue.next();
      if (queued === undefined) break;
      await this.#takeTurn(queued, signal);
      this.#onEvaluated();
      if (clock.monotonicMs() - pausedMs < timeSliceMs) continue;
      await slices.pause(signal);
      pausedMs = clock.monotonicMs();
      if (pausedMs - beganMs < passMs) continue;
      state.wake();
      break;
    }
    for (const error of state.failures.values()) throw error;
  }

  /** Queues the models that the commands since the last call concern. */
  #takeEvents(): void {
    const { events, policies, aliases, mirror, reports, offers } = this.#deps;
    const state = this.#state();
    const { index } = events.changes;
    if (state.seenIndex === undefined || state.seenIndex === index) return;
    const [{ bases }, names, shared] = [policies.rules, aliases.names.index, offers.paths()];
    mirror.refresh();
    const matters = (path: Path): boolean =>
      bases.touches(path) ||
      names.touches(path) ||
      reports.models.touches(path) ||
      shared.some((each) => pathsOverlap(each, path));
    const changes = matters(rootPath) ? events.changes.since(state.seenIndex) : [];
    state.seenIndex = index;
    if (changes === undefined) state.isAllDue = true;
    const paths = new Set(
      changes?.flatMap(({ path }) => (matters(path) ? (reports.models.outermost(path) ?? path) : [])),
    );
    for (const path of paths) {
      this.noteChange(path);
      const pointing = names.pointingNear(path);
      for (const { series } of pointing)
        this.#queue().add(series, pointing.length > narrowMax ? "wide" : this.#laneOf(series));
    }
  }

  /** Ends and begins the evaluations of all models. */
  #advanceSweeps(): void {
    const { held, offers, clock } = this.#deps;
    const [state, queue] = [this.#state(), this.#queue()];
    if (queue.sizeOf("wide") > 0) return;
    if (state.sitePathsOfAll !== undefined) {
      // A model that cannot be evaluated may retain anything, and its sites must not take it for deleted.
      if (state.failures.size === 0) {
        held.markKnown();
        offers.markComplete(state.sitePathsOfAll);
        state.sitePathsOfAll = undefined;
        this.#onEvaluated();
      }
      if (state.sweepMs === never) state.sweepMs = undefined;
    }
    if (state.isAllDue) {
      state.isAllDue = false;
      state.sitePathsOfAll = offers.paths();
      queue.add(rootPath, "wide");
    }
    if (queue.sizeOf("sweep") > 0) return;
    state.sweepMs ??= clock.monotonicMs() + loopLimits.sweepMs;
    if (clock.monotonicMs() < state.sweepMs) return;
    state.sweepMs = undefined;
    queue.add(rootPath, "sweep");
  }

  /** Rejects only when the term ends. */
  async #takeTurn({ path, lane }: Queued, signal: AbortSignal): Promise<void> {
    const { clock, intervalMs } = this.#deps;
    const [state, queue] = [this.#state(), this.#queue()];
    const cost = { beganMs: clock.monotonicMs(), waitedMs: 0 };
    let directory = path;
    try {
      directory = await this.#directoryOf(path);
      const restMs = queue.restMsOf({ path: directory, lane });
      if (restMs > 0) return queue.addAt(directory, lane, clock.monotonicMs() + restMs);
      const parts = directory === path ? await this.#partsOf(directory) : undefined;
      const isWide = (lane === "served" || lane === "changed") && (parts?.length ?? 0) > narrowMax;
      for (const part of parts ?? []) queue.add(part, isWide ? "wide" : lane);
      state.failures.delete(path);
      if (parts !== undefined) return;
      this.evaluationCounts[lane]++;
      const owed = new Set([lane]);
      const instead = await this.#evaluate({ path: directory, lane }, owed, cost, signal);
      for (const failed of state.failures.keys()) if (isWithin(failed, directory)) state.failures.delete(failed);
      if (instead !== undefined) for (const each of owed) queue.add(instead, each);
    } catch (error) {
      signal.throwIfAborted();
      state.failures.set(directory, error);
      queue.addAt(directory, lane === "wide" ? lane : "waiting", clock.monotonicMs() + intervalMs);
    } finally {
      state.running = undefined;
      queue.charge({ path: directory, lane }, clock.monotonicMs() - cost.beganMs - cost.waitedMs);
    }
  }

  /** `owed` gets the lanes whose paths the evaluation has taken. Returns the directory if that has no result yet. */
  async #evaluate(
    { path, lane }: Queued,
    owed: Set<Lane>,
    cost: { waitedMs: number },
    signal: AbortSignal,
  ): Promise<Path | undefined> {
    const { clock, policies, aliases, intervalMs } = this.#deps;
    const [state, queue] = [this.#state(), this.#queue()];
    const turnOf = (directory: Path): Turn => ({
      directory,
      isAfterEvent: lane !== "wide" && lane !== "sweep",
      signal,
      begin: () => {
        this.#takeEvents();
        for (const taken of queue.takeWithin(directory)) owed.add(taken);
        state.running = { directory, isOutdated: false };
      },
      isOutdated: () => {
        policies.refresh();
        aliases.names.refresh();
        return state.running?.isOutdated !== false;
      },
      waitFor: async (wait) => {
        const beganMs = clock.monotonicMs();
        try {
          return await wait();
        } finally {
          cost.waitedMs += clock.monotonicMs() - beganMs;
        }
      },
      repeat: (series, afterMs) =>
        queue.addAt(series, "waiting", clock.monotonicMs() + (afterMs > 0 ? afterMs : intervalMs)),
    });
    for (let directory = path; ;) {
      const instead = await this.#evaluator.evaluate(turnOf(directory));
      if (instead === undefined || instead === directory) return instead;
      directory = instead;
    }
  }

  /** The directory of the model at a path, which includes the one that was there at the last evaluation. */
  async #directoryOf(path: Path): Promise<Path> {
    const { lines, policies, aliases, reports, offers } = this.#deps;
    const known = reports.models.outermost(path) ?? path;
    const directory = await lines.directoryOf(
      aliases.names.index.models.outermost(known) ?? known,
      policies.rules,
      offers.paths(),
    );
    return directory === path ? path : this.#directoryOf(directory);
  }

  /** The subdirectories to evaluate instead of a directory. Undefined if it may be a model. */
  async #partsOf(directory: Path): Promise<Path[] | undefined> {
    const { lines, policies, aliases, reports, offers } = this.#deps;
    if (reports.of(directory) !== undefined || aliases.names.of(directory).length > 0) return undefined;
    const [{ bases }, names, shared] = [policies.rules, aliases.names.index, offers.paths()];
    // The directories of customers may be numbers, like those of versions.
    const isWide = [bases, names.models].some((index) => index.childrenOf(directory).length > narrowMax);
    const all = await lines.partsOf(directory, isWide);
    if (all === undefined) return undefined;
    const mayHaveModels = (path: Path): boolean =>
      bases.touches(path) || names.touches(path) || shared.some((each) => pathsOverlap(each, path));
    return [
      ...new Set([
        ...names.childrenOf(directory),
        ...reports.models.childrenOf(directory),
        ...all.filter(mayHaveModels),
      ]),
    ];
  }

  /** Whether a policy has yet to accept a version, or to bring it to all of its targets. Undefined until it is evaluated. */
  #isRollingOut(version: Path): boolean | undefined {
    const { reports, policies } = this.#deps;
    const state = this.#state();
    this.#takeEvents();
    const isPending =
      state.isAllDue ||
      this.#queue().hasEventNear(version) ||
      (state.running && pathsOverlap(state.running.directory, version));
    if (isPending === true && policies.rules.governing(version) !== undefined) return undefined;
    const decisions = reports.models.above(version).flatMap((series) => reports.of(series)?.decisions ?? []);
    return decisions.flatMap(rollingOut).some(({ path }) => path === version);
  }
}

/** Owners' loads are announced like any. */
function rollingOut({ versions, newest, governing }: Decision): Version[] {
  if (governing === undefined || governing.rule.policy.owner !== undefined) return [];
  const first = newest === undefined ? 0 : versions.indexOf(newest);
  return versions
    .slice(first)
    .filter(
      ({ readyMs, ignored, rejection }) => readyMs === undefined && rejection === undefined && ignored === undefined,
    );
}
