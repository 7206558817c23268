/** Opens the tracer of a master or worker. */

import { type Config, secretsOf } from "../base/config.ts";
import type { Metrics } from "../io/metrics.ts";
import { openTracer } from "../io/otlp/open-tracer.ts";
import type { Attributes } from "../io/tracing/span.ts";
import type { Tracer } from "../io/tracing/tracer.ts";
import type { Runtime } from "./serve.ts";
import { version } from "./version.ts";

/** `identity` returns the resource attributes that tell this node from the others of its role. */
export function openRoleTracer(
  config: Config,
  { clock, logger, nodeToken = "" }: Runtime,
  node: { readonly role: "master" | "worker"; readonly metrics: Metrics; readonly identity: () => Attributes },
): Promise<Tracer> {
  return openTracer({
    clock,
    logger,
    metrics: node.metrics,
    environment: process.env,
    secrets: [nodeToken, ...secretsOf(config)],
    slowMs: config["log.slowOperation"],
    resource: () => ({ "service.name": `headpond-${node.role}`, "service.version": version, ...node.identity() }),
  });
}
