/** The logger of a process, with its recent lines for `headpond report` and temporary changes of its level. */

import { KiB } from "../base/units.ts";
import { createLogger, type LeveledLogger, type LogLevel } from "../io/pino-logger.ts";
import type { LogLevelChange, LogLevelStatus } from "../rpc/diagnostics-schemas.ts";

/** Characters kept of warnings and errors, and again of other lines, so that debug output displaces no error. */
const keptLengthMax = 512 * KiB;
/** A longer line is left out: cutting it could leave part of a secret that redaction no longer recognizes. */
const lineLengthMax = 32 * KiB;

type Line = { readonly sequence: number; readonly text: string };
type Ring = { readonly lines: Line[]; length: number };

export class LogControl {
  readonly logger: LeveledLogger;
  readonly #configured: LogLevel;
  readonly #problems: Ring = { lines: [], length: 0 };
  readonly #others: Ring = { lines: [], length: 0 };
  #sequence = 0;
  #revert: { readonly timer: NodeJS.Timeout; readonly atMs: number } | undefined;

  /** `write` replaces stderr. */
  constructor(level: LogLevel, write?: (line: string) => void) {
    this.#configured = level;
    this.logger = createLogger({ level, onLine: (line) => this.#keep(line), write });
  }

  status(): LogLevelStatus {
    const status = { level: this.logger.level, configured: this.#configured };
    if (this.#revert === undefined) return status;
    return { ...status, revertsInMs: Math.max(0, Math.round(this.#revert.atMs - performance.now())) };
  }

  /** Replaces any earlier change. */
  change({ level: wanted, durationMs }: LogLevelChange): LogLevelStatus {
    const level = wanted === "reset" ? this.#configured : wanted;
    clearTimeout(this.#revert?.timer);
    this.#revert = undefined;
    if (level !== this.#configured) {
      const timer = setTimeout(() => this.change({ level: "reset", durationMs }), durationMs).unref();
      this.#revert = { timer, atMs: performance.now() + durationMs };
    }
    const from = this.logger.level;
    if (from !== level) {
      // The change is logged whatever the two levels are.
      this.logger.level = "info";
      this.logger.info("changed the log level", { from, to: level, ...(this.#revert && { durationMs }) });
      this.logger.level = level;
    }
    return this.status();
  }

  /** JSON lines, oldest first. */
  recentLines(): string[] {
    const lines = [...this.#problems.lines, ...this.#others.lines];
    return lines.toSorted((a, b) => a.sequence - b.sequence).map(({ text }) => text);
  }

  #keep(line: string): void {
    const ring = /^\{"level":"(warn|error)"/.test(line) ? this.#problems : this.#others;
    const text = line.length <= lineLengthMax ? line : `{"message":"left out a line of ${line.length} characters"}\n`;
    ring.lines.push({ sequence: this.#sequence++, text });
    ring.length += text.length;
    while (ring.length > keptLengthMax) ring.length -= ring.lines.shift()?.text.length ?? 0;
  }
}
