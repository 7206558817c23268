/** `quota ls|set|rm`: limits on the cache space that each team protects. */

import { describeOverflow, everyTeam, type QuotaStatus } from "../../base/auth/quotas.ts";
import type { WorkerId } from "../../base/ids.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import { formatBytes } from "../../base/units.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { workerIdOf } from "../core/worker-id.ts";

const teamHelp = `A Kubernetes namespace, user:NAME, or '${everyTeam}' for all teams without a quota of their own`;

export function addQuota({ program, signal }: Commands): void {
  const quota = program.command("quota").description("Limit the cache space that each team protects");
  leaf(quota, "ls", "List the teams, their quotas and what they protect", "headpond quota ls", {
    isDefault: true,
    details: "Shows each team on the worker where it is nearest to its quota. A team sees only itself.",
  })
    .option("--worker <id>", "Show the teams on this worker")
    .run(signal, async (context, flags) => {
      const worker =
        flags["worker"] === undefined
          ? {}
          : { worker: (await workerIdOf(context, String(flags["worker"]))) as WorkerId };
      show(context, await context.client().quotas.list({ signal, ...worker }));
    });
  leaf(quota, "set", "Set a team's quota on each worker", "headpond quota set chat 40%", {
    details:
      "Leases, pins, policies, aliases, workers:// files and running loads count. What pins and aliases gain beyond the quota stays cached, but is evictable.",
  })
    .argument("<team>", teamHelp)
    .argument("<limit>", "A size, a percentage of each worker's cache, or unlimited")
    .run(signal, async (context, _flags, team: string, limit: string) => {
      show(context, await context.client().quotas.set(team, limit, { signal, isBrief: !context.output.json }));
      if (!(await context.client().identify({}, { signal })).isOn) {
        context.output.note("access control is off, so only the volumes and CachedModels of Kubernetes have a team");
      }
    });
  leaf(quota, "rm", "Remove a team's own quota", "headpond quota rm chat")
    .argument("<team>", teamHelp)
    .run(signal, async (context, _flags, team: string) => {
      show(context, await context.client().quotas.remove(team, { signal }));
    });
}

function show({ output }: Context, quotas: readonly QuotaStatus[]): void {
  const rows = quotas.flatMap((quota) =>
    (quota.protections.length === 0 ? [undefined] : quota.protections).map((protection, i) => ({
      quota: i === 0 ? quota : undefined,
      protection,
    })),
  );
  for (const { team, protections, isTruncated, evictableBytes } of quotas) {
    if (evictableBytes !== undefined) output.note(`warning: ${team} ${describeOverflow(evictableBytes)}`);
    if (isTruncated === true) output.note(`only the ${protections.length} largest protections of ${team} are listed`);
  }
  output.result(quotas, () =>
    output.table(rows, [
      { title: "TEAM", value: ({ quota }) => quota?.team ?? "" },
      { title: "QUOTA", value: ({ quota }) => quota?.limit ?? "" },
      { title: "SOURCE", value: ({ quota }) => quota?.source ?? "" },
      { title: "PROTECTED", value: ({ quota }) => (quota?.worker === undefined ? "" : usedOf(quota)) },
      { title: "WORKER", value: ({ quota }) => quota?.worker ?? "" },
      {
        title: "BY",
        value: ({ protection: by }) =>
          by === undefined ? "" : `${by.reason ?? by.kind} of ${versionLabel(by.path)} (${formatBytes(by.bytes)})`,
      },
    ]),
  );
}

function usedOf({ protectedBytes, limitBytes }: QuotaStatus): string {
  if (limitBytes === undefined) return formatBytes(protectedBytes);
  return `${formatBytes(protectedBytes)} of ${formatBytes(limitBytes)}${protectedBytes > limitBytes ? " (over)" : ""}`;
}
