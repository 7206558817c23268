/**
 * Logs JSON lines to stderr with pino. Writes are synchronous, so a crashing process's last lines are not lost. The
 * level can be changed at run time for all child loggers. As a last defence, fields with secret-sounding names are
 * masked; that includes `key`, so log an object's key as `objectKey`. Lines written within a span get its `traceId`.
 */

import pino, { type Logger as Pino } from "pino";
import type { LogFields, Logger } from "./logger.ts";
import { currentSpan } from "./tracing/span.ts";

export const logLevels = ["debug", "info", "warn", "error"] as const;
export type LogLevel = (typeof logLevels)[number];

export interface LeveledLogger extends Logger {
  level: LogLevel;
}

export type PinoLoggerOptions = {
  readonly level?: LogLevel;
  /** Fields of every line, e.g. `{ role: "worker", id: "w1" }`. */
  readonly fields?: LogFields;
  /** Replaces stderr as the destination. */
  readonly write?: ((line: string) => void) | undefined;
  /** Receives every line after it was written. */
  readonly onLine?: (line: string) => void;
};

export function createLogger(options: PinoLoggerOptions = {}): LeveledLogger {
  const { write, onLine } = options;
  const destination = write === undefined ? pino.destination({ fd: 2, sync: true }) : { write };
  const sink = pino(
    {
      level: "debug",
      base: null,
      timestamp: pino.stdTimeFunctions.isoTime,
      messageKey: "message",
      formatters: { level: (label) => ({ level: label }) },
    },
    {
      write: (line) => {
        destination.write(line);
        onLine?.(line);
      },
    },
  );
  const threshold = { value: logLevels.indexOf(options.level ?? "info") };
  return new PinoLogger(sink.child(readable(options.fields ?? {})), threshold);
}

class PinoLogger implements LeveledLogger {
  readonly #sink: Pino;
  /** Shared with all children; pino would copy its own level when a child is created. */
  readonly #threshold: { value: number };

  constructor(sink: Pino, threshold: { value: number }) {
    this.#sink = sink;
    this.#threshold = threshold;
  }

  get level(): LogLevel {
    return logLevels[this.#threshold.value] ?? "info";
  }

  set level(level: LogLevel) {
    this.#threshold.value = logLevels.indexOf(level);
  }

  debug(message: string, fields?: LogFields): void {
    this.#write("debug", message, fields);
  }

  info(message: string, fields?: LogFields): void {
    this.#write("info", message, fields);
  }

  warn(message: string, fields?: LogFields): void {
    this.#write("warn", message, fields);
  }

  error(message: string, fields?: LogFields): void {
    this.#write("error", message, fields);
  }

  child(fields: LogFields): Logger {
    return new PinoLogger(this.#sink.child(readable(fields)), this.#threshold);
  }

  #write(level: LogLevel, message: string, fields: LogFields | undefined): void {
    if (logLevels.indexOf(level) < this.#threshold.value) return;
    const traceId = currentSpan()?.context.traceId;
    this.#sink[level]({ traceId, ...(fields && readable(fields)) }, message);
  }
}

const secretName =
  /secret|passw|token|credential|authorization|cookie|(^|access|api|private|signing|encryption)[-_]?key([-_]?id)?$/i;
const depthMax = 6;

function readable(fields: LogFields): Record<string, unknown> {
  return readableValue(fields, 0) as Record<string, unknown>;
}

/** Makes a value safe for JSON: masks secrets, expands errors, converts bigints, and limits depth and cycles. */
function readableValue(value: unknown, depth: number): unknown {
  if (typeof value === "bigint") return String(value);
  if (typeof value !== "object" || value === null) return value;
  if (depth >= depthMax) return "[deeper]";
  if (value instanceof Uint8Array) return `[${value.length} bytes]`;
  if (Array.isArray(value)) return value.map((item) => readableValue(item, depth + 1));
  if (value instanceof Error) {
    const { name, message, stack, cause } = value;
    const { code } = value as NodeJS.ErrnoException;
    return readableValue({ name, message, code, stack, cause }, depth + 1);
  }
  if (value instanceof Date || value instanceof URL) return value.toJSON();
  const entries = value instanceof Map ? value.entries() : Object.entries(value);
  const result: Record<string, unknown> = {};
  for (const [name, item] of entries) {
    const key = String(name);
    result[key] = secretName.test(key) ? "[secret]" : readableValue(item, depth + 1);
  }
  return result;
}
