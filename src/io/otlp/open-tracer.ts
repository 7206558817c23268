/** Creates the tracer of a process from its environment. Loads the exporter only if the environment asks for one. */

import { hostname } from "node:os";
import { SecretRedactor, secretsIn } from "../../base/auth/secret-redaction.ts";
import type { Metrics } from "../metrics.ts";
import { readOutboundSettings } from "../outbound/settings.ts";
import { readTraceSettings } from "../tracing/settings.ts";
import type { Attributes } from "../tracing/span.ts";
import { Tracer, type TracerOptions } from "../tracing/tracer.ts";

export type OpenTracerOptions = Omit<TracerOptions, "exporter"> & {
  readonly environment: Readonly<Record<string, string | undefined>>;
  /** The service's name, version and instance. Called for each export, because a worker learns its id late. */
  readonly resource: () => Attributes;
  /** Removed from error messages, like those of the environment. */
  readonly secrets?: readonly string[];
  readonly metrics?: Metrics;
};

export async function openTracer(options: OpenTracerOptions): Promise<Tracer> {
  const { clock, logger, environment, secrets = [] } = options;
  const count = options.metrics === undefined ? () => {} : traceMetrics(options.metrics);
  const { settings, problems } = readTraceSettings(environment);
  for (const problem of problems) logger.warn("a tracing variable has a problem", { problem });
  if (settings === undefined) return new Tracer(options);
  const { OtlpExporter } = await import("./exporter.ts");
  const exporter = new OtlpExporter({
    settings,
    clock,
    logger,
    count,
    outbound: readOutboundSettings(environment),
    resource: () => ({ "host.name": hostname(), "process.pid": process.pid, ...options.resource() }),
    redactor: new SecretRedactor([...secrets, ...secretsIn(environment)]),
  });
  logger.info("exporting traces", { collector: new URL(settings.url).host, protocol: settings.protocol });
  return new Tracer({ ...options, exporter });
}

export function traceMetrics(metrics: Metrics): (spans: number, result: string) => void {
  const count = metrics.counter(
    "headpond_trace_spans_total",
    "Spans for the OpenTelemetry collector. `result` is `exported`, `dropped` (the queue was full) or `failed` (the collector was unreachable or refused them).",
    ["result"],
  );
  for (const result of ["exported", "dropped", "failed"]) count(0, { result });
  return (spans, result) => count(spans, { result });
}
