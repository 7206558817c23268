/** Messages of `headpond logs level` and `headpond report`, which masters and workers both answer. */

import { Count, oneOf, type Static, Type } from "../base/schema.ts";

/** Longest time for which a log level can be changed. */
export const logLevelDurationMaxMs = 7 * 86_400_000;

const LogLevel = oneOf("debug", "info", "warn", "error");

/** `reset` returns to the configured level. */
export const WantedLogLevel = oneOf("debug", "info", "warn", "error", "reset");
export type WantedLogLevel = Static<typeof WantedLogLevel>;

export const LogLevelChange = Type.Object({
  level: WantedLogLevel,
  durationMs: Type.Integer({ minimum: 1, maximum: logLevelDurationMaxMs }),
});
export type LogLevelChange = Static<typeof LogLevelChange>;

export const LogLevelStatus = Type.Object({
  level: LogLevel,
  configured: LogLevel,
  /** Absent if the configured level is in effect. */
  revertsInMs: Type.Optional(Count),
});
export type LogLevelStatus = Static<typeof LogLevelStatus>;

/** A node's part of a support bundle. The node has removed its secrets. */
export const NodeReport = Type.Object({
  /** JSON: versions, platform, uptime, memory and log level. */
  process: Type.String(),
  /** JSON: the value of every setting. */
  config: Type.String(),
  /** Prometheus text format. */
  metrics: Type.String(),
  /** JSON lines, oldest first. */
  log: Type.String(),
});
export type NodeReport = Static<typeof NodeReport>;

/** The process in which a master or worker runs. */
export type Diagnostics = {
  logLevel(): LogLevelStatus;
  setLogLevel(change: LogLevelChange): LogLevelStatus;
  report(): Promise<NodeReport>;
};
