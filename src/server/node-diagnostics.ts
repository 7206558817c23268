/** Answers `headpond logs level` and `headpond report` on a master or worker. Secrets do not leave the process. */

import { availableParallelism, release, totalmem } from "node:os";
import { setImmediate } from "node:timers/promises";
import { SecretRedactor, secretsIn } from "../base/auth/secret-redaction.ts";
import { type Config, type SettingKey, secretsOf, shownSetting } from "../base/config.ts";
import type { Metrics } from "../io/metrics.ts";
import type { Diagnostics, NodeReport } from "../rpc/diagnostics-schemas.ts";
import type { Runtime } from "./serve.ts";
import { version } from "./version.ts";

const metricLinesMax = 100_000;
/** Lines redacted between two turns of the event loop, so that a leader keeps sending heartbeats. */
const linesPerTurn = 200;

export function nodeDiagnostics(config: Config, runtime: Runtime, metrics: Metrics): Diagnostics {
  return {
    logLevel: () => runtime.logs.status(),
    setLogLevel: (change) => runtime.logs.change(change),
    report: () => report(config, runtime, metrics),
  };
}

async function report(config: Config, { logs, nodeToken = "" }: Runtime, metrics: Metrics): Promise<NodeReport> {
  const redactor = new SecretRedactor([nodeToken, ...secretsOf(config), ...secretsIn(process.env)]);
  const settings = Object.fromEntries(
    Object.entries(config).map(([key, value]) => [key, shownSetting(key as SettingKey, value)]),
  );
  const samples = (await metrics.text()).trimEnd().split("\n");
  const omitted = samples.splice(metricLinesMax).length;
  if (omitted > 0) samples.push(`# ${omitted} more lines were left out`);
  return {
    process: JSON.stringify({
      version,
      node: process.version,
      platform: `${process.platform}-${process.arch}`,
      kernel: release(),
      cpus: availableParallelism(),
      memoryBytes: totalmem(),
      residentBytes: process.memoryUsage.rss(),
      uptimeSeconds: Math.round(process.uptime()),
      time: new Date().toISOString(),
      log: logs.status(),
    }),
    config: JSON.stringify(redactor.value(settings), (_name, value: unknown) => value ?? null),
    metrics: await mapLines(samples, (line) => redactor.text(line)),
    log: await mapLines(logs.recentLines(), (line) => JSON.stringify(redactor.value(JSON.parse(line)))),
  };
}

async function mapLines(lines: readonly string[], map: (line: string) => string): Promise<string> {
  let text = "";
  for (const [i, line] of lines.entries()) {
    if (i % linesPerTurn === 0) await setImmediate();
    text += `${map(line)}\n`;
  }
  return text;
}
