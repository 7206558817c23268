/** The span of a command. A command has one if `TRACEPARENT` or an `OTEL_*` variable is set; otherwise nothing is loaded. */

import type { Command } from "commander";
import type { Clock } from "../../io/clock.ts";
import { type LogFields, silentLogger } from "../../io/logger.ts";
import { parseTraceparent } from "../../io/tracing/context.ts";
import type { Span } from "../../io/tracing/span.ts";
import type { Output } from "./output.ts";

export type CommandTrace = {
  readonly span: Span;
  /** Ends the span and tries to export it. May be called again. */
  close(): Promise<void>;
};

/** The span is named after the command, without its arguments, which may contain secrets. */
export async function openCommandTrace(
  command: Command,
  clock: Clock,
  output: Output,
): Promise<CommandTrace | undefined> {
  const environment = process.env;
  const parent = parseTraceparent(environment["TRACEPARENT"]);
  if (parent === undefined && !Object.keys(environment).some((each) => each.startsWith("OTEL_"))) return undefined;
  const path = pathTo(command);
  const { openTracer } = await import("../../io/otlp/open-tracer.ts");
  const warn = (message: string, fields: LogFields = {}): void =>
    output.note(`headpond: ${message}: ${Object.values(fields).join(": ")}`);
  const tracer = await openTracer({
    clock,
    logger: { ...silentLogger, warn },
    environment,
    slowMs: Number.POSITIVE_INFINITY,
    resource: () => ({ "service.name": "headpond-cli", "service.version": path[0]?.version() }),
  });
  // An unsampled span of its own would keep the masters from sampling.
  if (parent === undefined && !tracer.isExporting) return undefined;
  const span = tracer.start(path.map((each) => each.name()).join(" "), { parent });
  return {
    span,
    close: () => {
      span.end();
      return tracer.close();
    },
  };
}

/** The program, the command's groups and the command. */
function pathTo(command: Command): Command[] {
  return command.parent === null ? [command] : [...pathTo(command.parent), command];
}
