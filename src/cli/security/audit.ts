/** `audit`: who did what, as all masters have recorded it; with `--dir`, as the files of one process on this machine have it, a worker's gateways for instance. */

import { type AuditQuery, isRefusal, type RecordedEntry } from "../../base/auth/audit.ts";
import { parseDurationMs } from "../../base/units.ts";
import { searchAudit } from "../../io/audit-log.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { askMasters } from "../core/ask-masters.ts";
import { action, type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { parseCount } from "../fs/list.ts";

export function addAudit({ program, signal }: Commands): void {
  leaf(program, "audit [path]", "who did what, and who was refused", "headpond audit /models/acme --since 24h")
    .option("--caller <name>", "only what this one did")
    .option("--action <name>", "only this: remove, mount, open, PUT ...")
    .option("--refused", "only what was not allowed")
    .option("--since <duration>", "not longer ago, e.g. 2h")
    .option("--limit <n>", "the newest, at most so many", "100")
    .option("--dir <directory>", "instead of the masters': files of a worker or master on this machine")
    .action(
      action(signal, async (context, flags, path: string | undefined) => {
        const { caller, action: method, since, dir } = flags as Readonly<Record<string, string | undefined>>;
        const limit = parseCount(String(flags["limit"]), "--limit");
        const query: AuditQuery = {
          ...(path === undefined ? {} : { target: path }),
          ...(caller === undefined ? {} : { caller }),
          ...(method === undefined ? {} : { action: method }),
          ...(flags["refused"] === true ? { refused: true } : {}),
          ...(since === undefined ? {} : { sinceMs: Math.max(0, context.clock.wallMs() - parseDurationMs(since)) }),
        };
        const entries =
          dir === undefined
            ? await askAll(context, query, limit)
            : await searchAudit(new NodeDisk(), dir.replace(/\/+$/, ""), query, limit);
        context.output.result(entries, () =>
          context.output.table(entries, [
            { title: "TIME", value: (row) => row.time.slice(0, 19).replace("T", " ") },
            { title: "WHO", value: (row) => row.caller },
            { title: "FROM", value: (row) => row.from },
            { title: "BY", value: (row) => row.door },
            { title: "DID", value: (row) => row.action },
            { title: "WHAT", value: (row) => row.target },
            { title: "OUTCOME", value: (row) => (isRefusal(row.outcome) ? `refused (${row.outcome})` : row.outcome) },
          ]),
        );
        return 0;
      }),
    );
}

/** Each master has what it was asked itself. */
async function askAll(context: Context, query: AuditQuery, limit: number): Promise<RecordedEntry[]> {
  const { signal, timeoutMs } = context;
  const { masters } = await askMasters(context);
  const away = masters.filter(({ reachable }) => reachable === false).map(({ id }) => id);
  if (away.length > 0) context.output.note(`${away.join(", ")} cannot be asked: what only they have is missing`);
  const answers = await Promise.all(
    masters
      .filter(({ reachable }) => reachable !== false)
      .map(async ({ address }) => {
        const client = context.connect({ masters: [address], follow: false, timeoutMs });
        try {
          return await client.membership.audit(query, limit, { signal });
        } finally {
          await client.close();
        }
      }),
  );
  return answers
    .flat()
    .sort((a, b) => (a.time < b.time ? -1 : a.time > b.time ? 1 : 0))
    .slice(-limit);
}
