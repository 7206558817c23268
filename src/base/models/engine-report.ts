/** The reports of engines to the leader: for each alias that `run --reload` follows, and for a start under plain `run`. */

import { Count, oneOf, type Static, Type, WorkerIdSchema } from "../schema.ts";
import { LeaseIdSchema } from "./leases.ts";
import { workloadLimits } from "./workload-report.ts";

export const engineLimits = {
  /** Engines that follow one alias. */
  enginesMax: 10_000,
  /** The longest interval between an engine's reports. */
  reportMs: 5000,
  /** Rollouts stop waiting for an engine that has not reported for this long. */
  silentMs: 20_000,
  /** The leader answers `awaitAlias` after this time, even if the alias has not moved. A client repeats a request after 10 s. */
  aliasWaitMs: 7000,
  timingsMax: 64,
  /** An engine under plain `run` has `stayed` if it runs for this long after its first answer. */
  stayedMs: 60_000,
  /** For how long after its last exit such an engine is reported. */
  exitsShownMs: 3_600_000,
} as const;

export const PhaseTiming = Type.Object({
  phase: oneOf("fetch", "compare", "drain", "reload", "resume", "stop", "start"),
  durationMs: Count,
  hasFailed: Type.Boolean(),
});
export type PhaseTiming = Static<typeof PhaseTiming>;

const EngineStanding = Type.Object({
  /**
   * On the alias's version. `fetching`, `blocked` (the fetch keeps failing), `queued` (for a restart), `paused` (by
   * another program) and `draining` engines still have another.
   */
  state: oneOf("fetching", "blocked", "queued", "paused", "draining", "reloading", "starting", "ready", "failed"),
  /** Its failure would not show that the version is bad. */
  isExcused: Type.Boolean(),
  /** For a planned restart. It is held until the engine serves again. */
  turn: oneOf("none", "wanted", "held"),
  problem: Type.Optional(Type.String({ maxLength: workloadLimits.messageCharactersMax })),
  /** `untested`: it wants the turn only to test its first reload. `tested`: it has passed that test. */
  reload: Type.Optional(oneOf("untested", "tested")),
  /** It has `failed` only by its number of crashes, before its deadline. */
  isEarly: Type.Optional(Type.Boolean()),
});
export type EngineStanding = Static<typeof EngineStanding>;

export const EngineReport = Type.Object({
  /** The directory with all versions: `/models/acme/chat`. */
  path: Type.String({ maxLength: 4096 }),
  alias: Type.String({ minLength: 1, maxLength: 64 }),
  /** Its host and address. A restarted `run` has the same. */
  engine: Type.String({ minLength: 1, maxLength: 300 }),
  worker: WorkerIdSchema,
  /** On the version that it has. */
  lease: LeaseIdSchema,
  /** The name of that version, such as `v12`. */
  version: Type.String({ maxLength: 200 }),
  /** Of the alias, as far as the engine knows. */
  commit: Type.String({ maxLength: 64 }),
  /** Absent in its last report. */
  standing: Type.Optional(EngineStanding),
  /** The phases that have ended since its previous report. */
  timings: Type.Array(PhaseTiming, { maxItems: engineLimits.timingsMax }),
});
export type EngineReport = Static<typeof EngineReport>;

/** `isCounted` is false until the leader knows the engine's lease. `mayTest`: another engine has passed its test, so this one needs no turn. */
export const EngineReply = Type.Object({
  isCounted: Type.Boolean(),
  mayRestart: Type.Boolean(),
  mayTest: Type.Optional(Type.Boolean()),
});
export type EngineReply = Static<typeof EngineReply>;

/** How far a server under plain `run` has got, in ascending order. */
export const startStages = ["started", "answered", "stayed"] as const;

export const StartReport = Type.Object({
  /** With `commit`, the version that it was given. */
  path: Type.String({ maxLength: 4096 }),
  commit: Type.String({ maxLength: 64 }),
  /** The name by which it got that version, such as `prod`. */
  alias: Type.String({ maxLength: 64 }),
  worker: WorkerIdSchema,
  /** A digest of its command line. */
  command: Type.String({ maxLength: 64 }),
  stage: oneOf(...startStages),
  hasExited: Type.Boolean(),
});
export type StartReport = Static<typeof StartReport>;
