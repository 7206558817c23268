/** The engines that follow one alias under `run --reload`: their rows for rollouts, and their turns to restart, which each team has for itself. No I/O. */

import { defined } from "../../base/defined.ts";
import { asUnobserved, noEngines } from "../../base/models/engine-counts.ts";
import { type EngineReport, type EngineStanding, engineLimits } from "../../base/models/engine-report.ts";
import { severalTeams } from "../../base/models/rollouts.ts";
import type { WorkloadRow } from "../../base/models/workload-report.ts";
import { backticked } from "../../base/shell.ts";
import { reportedText } from "../../base/status/site-reports.ts";

export type Engine = Pick<EngineReport, "engine" | "worker" | "lease" | "version" | "commit"> &
  EngineStanding & { readonly team?: string };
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
/** The engines of one team, or those without one. */
type Team = {
  size: number;
  turns: number;
  /** The engines that have passed the test of a reload. */
  readonly tested: Set<string>;
  /** The commit that an engine has last become ready on. */
  readyCommit?: string;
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
  readonly #expectedTeam: string | undefined;
  readonly #teams = new Map<string | undefined, Team>();
  readonly #tag: () => string;

  /** `tag` changes when the alias moves. `expectedTeam` is the previous leader's `team`. */
  constructor(expected: number, nowMs: number, tag = (): string => "", expectedTeam?: string) {
    this.#expectedTeam = expectedTeam;
    this.#tag = tag;
    this.#expected = expected;
    this.#sinceMs = nowMs;
  }

  get size(): number {
    return Math.max(this.#entries.size, this.#expected);
  }

  /** That of all its engines, or `severalTeams`. */
  get team(): string | undefined {
    if (this.#expected > 0) return this.#expectedTeam;
    return this.#teams.size > 1 ? severalTeams : this.#teams.keys().next().value;
  }

  has(key: string): boolean {
    return this.#entries.has(key);
  }

  report(key: string, engine: Engine, nowMs: number): Record<"hasChanged" | "mayRestart" | "mayTest", boolean> {
    // A new grant can take its caller out of a team.
    if (this.#entries.get(key)?.engine.team !== engine.team) this.remove(key);
    const before = this.#entries.get(key);
    const team = this.#teams.getOrInsertComputed(engine.team, (): Team => ({ size: 0, turns: 0, tested: new Set() }));
    if (engine.reload === "tested") team.tested.add(key);
    else team.tested.delete(key);
    if (engine.state === "ready") team.readyCommit = engine.commit;
    const mayTest = engine.reload === "untested" && team.tested.size > 0;
    // If the first engine got there by a restart, the others will too, and take turns as for any restart.
    const goesFirst = engine.reload === "untested" && team.readyCommit !== engine.commit;
    const turnsMax = goesFirst ? 1 : Math.max(1, Math.floor(team.size * restartingShareMax));
    // An engine that has not reported yet may hold a turn.
    const isFree = this.#expected === 0 && team.turns < turnsMax && !mayTest;
    const hadTurn = before?.hasTurn === true;
    // A service manager may have restarted `run` together with its engine.
    const isDown = engine.state === "starting" || engine.state === "failed";
    const hasTurn = engine.turn === "held" || (engine.turn === "wanted" ? hadTurn || isFree : hadTurn && isDown);
    team.size += Number(before === undefined);
    team.turns += Number(hasTurn) - Number(hadTurn);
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
    const entry = this.#entries.get(key);
    const team = this.#teams.get(entry?.engine.team);
    if (entry === undefined || team === undefined) return;
    this.#entries.delete(key);
    team.tested.delete(key);
    team.turns -= Number(entry.hasTurn);
    if (--team.size === 0) this.#teams.delete(entry.engine.team);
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
    const rows = [...Map.groupBy(entries, ({ engine }) => engine.team).values()]
      .flatMap((own) => rowsOfTeam(own, isAnyReady))
      .sort((a, b) => (a.workload < b.workload ? -1 : 1));
    if (this.#expected === 0) return rows;
    const activity = "has not reported to this leader yet";
    const pods = { wantedPods: this.#expected - entries.length, readyPods: 0, otherPods: 0 };
    return [
      ...rows,
      { workload: "Engine/*", state: "progressing", activity, ageMs: 0, ...pods, ...defined({ team: this.team }) },
    ];
  }
}

function rowsOfTeam(entries: readonly Entry[], isAnyReady: boolean): Row[] {
  const holders = entries.filter(({ hasTurn }) => hasTurn);
  const isStuck = holders.length > 0 && holders.every(({ engine, isSilent }) => isSilent ?? engine.state === "failed");
  const broken = isStuck ? holders.find(({ isBroken }) => isBroken)?.engine : undefined;
  return entries.map((entry) => ({
    ...rowOf(entry, isStuck),
    ...blockedBy(broken, entry.engine),
    ...(isAnyReady && leftBehind(entry)),
  }));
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
  const isEarly = engine.state === "failed" && engine.isEarly === true && !isBroken && !isSilent;
  const hasCrashed = isEarly || (engine.state === "starting" && engine.problem !== undefined);
  const engines = {
    ...noEngines,
    [isBroken && count === "failed" ? "excused" : count]: 1,
    ...(hasCrashed && !isBroken && { crashed: 1 }),
  };
  const message = isSilent
    ? `it has stopped reporting: if it is gone, run ${backticked`headpond leases release ${engine.lease}`}`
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
    ...defined({ isOutdated: isSilent, team: engine.team }),
    ...(message !== undefined && { problem: { message } }),
    ...(hasCrashed && { hasCrashed }),
    ...(isEarly && { earlyFailures: 1 }),
    ...(isBroken && { isBroken }),
    ...(!isAwaited(engine, isStuck) && { isAwaited: false }),
  };
}
