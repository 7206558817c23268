/** `report`: writes a support bundle without secrets. */

import { resolve } from "node:path";
import type { ClusterStatus } from "../../base/cluster.ts";
import { HeadpondError } from "../../base/errors.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Output } from "../core/output.ts";
import { Archive } from "./archive.ts";
import { Bundle, type Summary } from "./bundle.ts";
import { type Nodes, namedNodes, workersOfInterest } from "./nodes.ts";

const workersDefault = 20;

export function addReport({ program, signal }: Commands): void {
  leaf(program, "report", "Write a support bundle without secrets", "headpond report incident.tar.gz --node gpu-17", {
    details:
      "Collects doctor's findings, the cluster's state, and the configuration, metrics and recent log lines of all masters and some workers. Needs the admin permission on /. Exits with code 5 if the bundle lacks something.",
  })
    .argument("[file]", "File to create (default: headpond-report-TIME.tar.gz)")
    .argumentLike(/\/|\.t?gz$/)
    .option("--workers <count>", `Workers to include, those with problems first, or all (default: ${workersDefault})`)
    .option("--node <names...>", "Include these workers, by id, host or address, and others only with --workers")
    .run(signal, async (context, flags, name: string | undefined) => {
      const ids = (flags["node"] ?? []) as readonly string[];
      const count = parseWorkers(String(flags["workers"] ?? (ids.length > 0 ? 0 : workersDefault)));
      if (name === "-") throw new HeadpondError("invalid", "the bundle cannot go to standard output: name a file");
      const file = resolve(name ?? `headpond-report-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.tar.gz`);
      const archive = await Archive.create(file);
      try {
        const summary = await new Bundle(context, archive).collect((status) => chooseNodes(status, ids, count));
        print(context.output, { file, sizeBytes: await archive.finish(), ...summary });
        return summary.missing.length > 0 ? 5 : 0;
      } catch (error) {
        await archive.discard();
        throw error;
      }
    });
}

function parseWorkers(text: string): number {
  if (text.toLowerCase() === "all") return Number.POSITIVE_INFINITY;
  if (/^\d+$/.test(text)) return Number(text);
  throw new HeadpondError("invalid", `--workers ${text}: give a number or all; --node selects workers by name`);
}

function chooseNodes(status: ClusterStatus, ids: readonly string[], count: number): Nodes {
  const named = namedNodes(status, ids).workers;
  const others = status.workers.filter((worker) => !named.includes(worker));
  return { masters: status.masters, workers: [...named, ...workersOfInterest(others, count)] };
}

function print(output: Output, result: Summary & { readonly file: string; readonly sizeBytes: number }): void {
  const { file, sizeBytes, nodes, workersOmitted, missing } = result;
  output.result(result, () => {
    for (const { what, message } of missing) output.line(`not collected: ${what}: ${message}`);
    if (workersOmitted > 0) {
      output.line(`left out ${formatCount(workersOmitted, "worker")}: add more with --workers or --node`);
    }
    output.line(`wrote ${file} (${formatBytes(sizeBytes)}, ${formatCount(nodes.length, "node")})`);
    output.line("it contains host names, user names and model paths: review it before you share it");
  });
}
