/** `leases ls|release`: the leases that keep model directories on workers. */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import { formatBytes, formatDuration } from "../../base/units.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { allVersionsPath } from "../core/hub-path.ts";
import { queryClusters } from "../core/many-clusters.ts";
import type { Column } from "../core/output.ts";
import { workerIdOf } from "../core/worker-id.ts";
import { formatTime } from "../fs/list.ts";

export function addLeases({ program, signal }: Commands): void {
  const leases = program.command("leases").description("List and release the leases that protect models in use");
  leaf(leases, "ls", "List leases, oldest first", "headpond leases ls org/name", { isDefault: true })
    .argument("[model]", "List only the leases at or below this path or name")
    .option("--worker <name>", "List only the leases on this worker (id, host or address)")
    .run(signal, async (context, flags, word: string | undefined) => {
      const filter = await filterOf(context, word, flags);
      const columns = leaseColumns(context);
      return queryClusters(context, {
        ask: (one) => one.client().leases.list({ ...filter, signal }),
        show: (list) => context.output.table(list, columns, "there are no leases"),
        rows: (list) => list,
        columns,
        order: (a, b) => a.createdMs - b.createdMs,
      });
    });
  leaf(leases, "release", "End leases, by id or by model", "headpond leases release 3f1c0e9a77b2d410", {
    details:
      "The files can then be evicted or freed, even if the holder still needs them. Releasing another caller's lease needs the admin permission on the model.",
  })
    .argument("[id...]", "Lease ids")
    .option("--model <model>", "Release all leases at or below this path or name")
    .option("--worker <name>", "Release all leases on this worker, or with --model only that model's")
    .run(signal, async (context, flags, ids: readonly string[]) => {
      const filter = await filterOf(context, flags["model"] as string | undefined, flags);
      const isFiltered = Object.keys(filter).length > 0;
      if (isFiltered ? ids.length > 0 : ids.length === 0) {
        throw new HeadpondError("invalid", "name the leases either by their ids, or with --model or --worker");
      }
      const { leases: sdk } = context.client();
      const chosen = isFiltered ? (await sdk.list({ ...filter, signal })).map(({ id }) => id) : ids.map(parseLeaseId);
      const released: LeaseStatus[] = [];
      for (const id of new Set(chosen)) {
        try {
          const lease = await sdk.revoke(id, { signal });
          released.push(lease);
          if (!context.output.json) context.output.line(`released ${id} (${lease.holder}): ${modelLabel(lease.path)}`);
        } catch (error) {
          // A listed lease may have ended by itself.
          if (!isFiltered || !isHeadpondError(error, "not-found")) throw error;
        }
      }
      context.output.result(released, () => {
        if (released.length === 0) context.output.line("no lease matches");
      });
    });
}

async function filterOf(
  context: Context,
  model: string | undefined,
  flags: Readonly<Record<string, unknown>>,
): Promise<{ path?: string; worker?: WorkerId }> {
  const word = flags["worker"] as string | undefined;
  const isOneCluster = context.clusters() === undefined;
  const worker = (word !== undefined && isOneCluster ? await workerIdOf(context, word) : word) as WorkerId | undefined;
  return {
    ...(model === undefined ? {} : { path: await allVersionsPath(context, model) }),
    ...defined({ worker }),
  };
}

function leaseColumns({ clock }: Context): readonly Column<LeaseStatus>[] {
  const endOf = ({ kind, expiresMs = 0 }: LeaseStatus): string => {
    if (kind === "timed") return `in ${formatDuration(Math.max(0, expiresMs - clock.wallMs()))}`;
    return kind === "renewed" ? "with its holder" : "when released";
  };
  return [
    { title: "ID", value: ({ id }) => id },
    { title: "MODEL", value: ({ path }) => modelLabel(path) },
    { title: "COMMIT", dropOrder: 3, value: ({ commit }) => commit.slice(0, 12) },
    {
      title: "SIZE",
      dropOrder: 2,
      value: ({ bytes, isEvictable }) => (isEvictable ? "evictable" : formatBytes(bytes)),
      align: "right",
    },
    { title: "WORKER", value: ({ worker }) => worker },
    { title: "HOLDER", value: ({ holder, owner }) => (owner === undefined ? holder : `${holder} (${owner})`) },
    { title: "SINCE", dropOrder: 1, value: ({ createdMs }) => formatTime(createdMs) },
    { title: "ENDS", dropOrder: 4, value: endOf },
  ];
}

function parseLeaseId(word: string): string {
  const id = word.toLowerCase();
  if (/^[0-9a-f]{16}$/.test(id)) return id;
  throw new HeadpondError("invalid", `${word} is not a lease id: see headpond leases ls, or use --model`);
}
