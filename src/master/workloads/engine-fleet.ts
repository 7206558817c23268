/** The engines that follow one alias under `run --reload`: their rows for rollouts, and their turns to restart. No I/O. */

import { defined } from "../../base/defined.ts";
import { asUnobserved, noEngines } from "../../base/models/engine-counts.ts";
import { type EngineReport, type EngineStanding, engineLimits } from "../../base/models/engine-report.ts";
import type { WorkloadRow } from "../../base/models/workload-report.ts";
import { reportedText } from "../../base/status/site-reports.ts";

export type Engine = Pick<EngineReport, "engine" | "worker" | "lease" | "version" | "commit"> & EngineStanding;
type Entry = {
  readonly engine: Engine;
  readonly reportedMs: number;
  readonly hasTurn: boolean;
  /** It has failed through no fault of a version, and has not served since. */
  readonly isBroken: boolean;
  /** When it began its drain or reload, and the alias's commit then. */
  readonly busy: { readonly sinceMs: number; readonly commit: string } | undefined;
  /** The alias's `tag` when it reported. */
  readonly tag: string;
  isSilent?: true;
};
type Row = Omit<WorkloadRow, "model" | "alias">;

const restartingShareMax = 1 / 4;
/** After this time in a drain or reload, an engine no longer keeps the next version from those that are ready. */
const busyMsMax = 5000;

const meanings = {
  fetching: { row: "progressing", count: "pending", activity: "fetches the next version, and has" },
  blocked: { row: "failed", count: "pending", activity: "cannot fetch the next version, and has" },
  queued: { row: "progressing", count: "pending", activity: "waits for its turn to switch, and serves" },
  paused: { row: "paused", count: "pending", activity: "was paused by another program, and has" },
  draining: { row: "progressing", count: "pending", activity: "finishes its requests on" },
  reloading: { row: "progressing", count: "starting", activity: "loads" },
  starting: { row: "progressing", count: "starting", activity: "starts on" },
  ready: { row: "available", count: "ready", activity: "serves" },
  failed: { row: "failed", count: "failed", activity: "fails on" },
} as const;

export class EngineFleet {
  readonly #entries = new Map<string, Entry>();
  readonly #sinceMs: number;
  /** The engines that the previous leader knew, until they have reported or have had the time to. */
  #expected: number;
  #turns = 0;
  /** The engines that have passed the test of a reload. */
  readonly #tested = new Set<string>();
  /** The commit that an engine has last become ready on. */
  #readyCommit: string | undefined;
  readonly #tag: () => string;

  /** `tag` changes when the alias moves. */
  constructor(expected: number, nowMs: number, tag = (): string => "") {
    this.#tag = tag;
    this.#expected = expected;
    this.#sinceMs = nowMs;
  }

  get size(): number {
    return Math.max(this.#entries.size, this.#expected);
  }

  has(key: string): boolean {
    return this.#entries.has(key);
  }

  report(key: string, engine: Engine, nowMs: number): Record<"hasChanged" | "mayRestart" | "mayTest", boolean> {
    const before = this.#entries.get(key);
    if (engine.reload === "tested") this.#tested.add(key);
    else this.#tested.delete(key);
    if (engine.state === "ready") this.#readyCommit = engine.commit;
    const mayTest = engine.reload === "untested" && this.#tested.size > 0;
    // If the first engine got there by a restart, the others will too, and take turns as for any restart.
    const goesFirst = engine.reload === "untested" && this.#readyCommit !== engine.commit;
    const turnsMax = goesFirst ? 1 : Math.max(1, Math.floor(this.size * restartingShareMax));
    // An engine that has not reported yet may hold a turn.
    const isFree = this.#expected === 0 && this.#turns < turnsMax && !mayTest;
    const hadTurn = before?.hasTurn === true;
    // A service manager may have restarted `run` together with its engine.
    const isDown = engine.state === "starting" || engine.state === "failed";
    const hasTurn = engine.turn === "held" || (engine.turn === "wanted" ? hadTurn || isFree : hadTurn && isDown);
    this.#turns += Number(hasTurn) - Number(hadTurn);
    const isBroken =
      engine.state === "failed"
        ? engine.isExcused
        : before?.isBroken === true && (isDown || engine.state === "fetching");
    const isBusy = engine.state === "draining" || engine.state === "reloading";
    const continues = before?.engine.state === engine.state && before.engine.version === engine.version;
    const busy = continues ? before.busy : isBusy ? { sinceMs: nowMs, commit: engine.commit } : undefined;
    const entry = { engine, reportedMs: nowMs, hasTurn, isBroken, busy, tag: this.#tag() };
    this.#entries.set(key, entry);
    if (this.#entries.size >= this.#expected) this.#expected = 0;
    const hasChanged =
      before === undefined ||
      before.isSilent === true ||
      isSlow(before) !== isSlow(entry) ||
      JSON.stringify(before.engine) !== JSON.stringify(engine);
    return { hasChanged, mayRestart: hasTurn, mayTest };
  }

  remove(key: string): void {
    if (this.#entries.get(key)?.hasTurn === true) this.#turns--;
    this.#entries.delete(key);
    this.#tested.delete(key);
  }

  /**
   * Forgets silent engines, and returns whether a row has changed. One that was trying a version, which may be what
   * silenced it, stays until its lease ends or the alias moves.
   */
  expire(nowMs: number, isLeased: (engine: Engine) => boolean): boolean {
    let hasChanged = this.#expected > 0 && nowMs - this.#sinceMs >= engineLimits.silentMs;
    if (hasChanged) this.#expected = 0;
    for (const [key, entry] of this.#entries) {
      if (nowMs - entry.reportedMs < engineLimits.silentMs) continue;
      const { engine, hasTurn, isSilent } = entry;
      const wasTrying = !engine.isExcused && ["starting", "failed"].includes(meanings[engine.state].count);
      if ((hasTurn || wasTrying) && entry.tag === this.#tag() && isLeased(engine)) entry.isSilent = true;
      else this.remove(key);
      hasChanged ||= isSilent !== true || !this.has(key);
    }
    return hasChanged;
  }

  rows(): Row[] {
    const tag = this.#tag();
    const entries = [...this.#entries.values()].filter((entry) => !entry.isSilent || entry.tag === tag);
    const isAnyReady = entries.some(({ engine }) => engine.state === "ready");
    const holders = entries.filter(({ hasTurn }) => hasTurn);
    const isStuck =
      holders.length > 0 && holders.every(({ engine, isSilent }) => isSilent ?? engine.state === "failed");
    const broken = isStuck ? holders.find(({ isBroken }) => isBroken)?.engine : undefined;
    const rows = entries
      .map((entry) => ({
        ...rowOf(entry, isStuck),
        ...blockedBy(broken, entry.engine),
        ...(isAnyReady && leftBehind(entry)),
      }))
      .sort((a, b) => (a.workload < b.workload ? -1 : 1));
    if (this.#expected === 0) return rows;
    const activity = "has not reported to this leader yet";
    const pods = { wantedPods: this.#expected - entries.length, readyPods: 0, otherPods: 0 };
    return [...rows, { workload: "Engine/*", state: "progressing", activity, ageMs: 0, ...pods }];
  }
}

/** Whether the next version waits for it. `isStuck`: no turn will become free. */
function isAwaited({ state, isExcused, problem }: Engine, isStuck: boolean): boolean {
  if (state === "queued") return !isStuck;
  if (state === "fetching") return problem === undefined;
  // In a large fleet, some engine is always joining or recovering.
  return state !== "starting" || !isExcused;
}

function isSlow({ busy, reportedMs }: Entry): boolean {
  return busy !== undefined && reportedMs - busy.sinceMs >= busyMsMax;
}

/**
 * The next version does not wait for a slow engine. A draining one also counts only for the version that it was taking:
 * it admits no request, and takes the newest one next. A reloading one will answer on what it is loading.
 */
function leftBehind(entry: Entry): Partial<Row> {
  if (!isSlow(entry)) return {};
  const isPassed = entry.engine.state === "draining" && entry.busy?.commit !== entry.engine.commit;
  // Beside a good version, a rollout passes over a broken workload.
  return {
    isAwaited: false,
    ...(isPassed && { isBroken: true, engines: { ...noEngines, pending: 1 } }),
  };
}

/**
 * A broken engine keeps its turn, because the cause may keep every engine from starting. No verdict ends that wait, so
 * the rows of the waiting engines do.
 */
function blockedBy(broken: Engine | undefined, { state, commit }: Engine): Partial<Row> {
  if (state !== "queued" || broken?.commit !== commit) return {};
  const message = reportedText(`Engine/${broken.engine} holds the turn and cannot start: repair it, or stop its run`);
  return { state: "failed", problem: { message } };
}

function rowOf({ engine, isSilent, isBroken }: Entry, isStuck: boolean): Row {
  const { row, count, activity } = meanings[engine.state];
  const engines = { ...noEngines, [isBroken && count === "failed" ? "excused" : count]: 1 };
  const message = isSilent
    ? `it has stopped reporting: if it is gone, run \`headpond leases release ${engine.lease}\``
    : engine.problem;
  return {
    workload: `Engine/${engine.engine}`,
    commit: engine.commit,
    wantedPods: 1,
    readyPods: engines.ready,
    otherPods: engines.pending,
    state: row,
    engines: isSilent ? asUnobserved(engines) : engines,
    activity: `${activity} ${engine.version}`,
    ageMs: 0,
    ...defined({ isOutdated: isSilent }),
    ...(message !== undefined && { problem: { message } }),
    ...(engine.state === "starting" && engine.problem !== undefined && { hasCrashed: true }),
    ...(isBroken && { isBroken }),
    ...(!isAwaited(engine, isStuck) && { isAwaited: false }),
  };
}
