/**
 * `format`: initializes a master's journal. An existing journal is erased only if its cluster id is given. All initial
 * members of a Raft cluster use the same cluster id; `--join` prepares a master to be added later.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { MasterId } from "../../base/ids.ts";
import { parseClusterId } from "../../base/ids.ts";
import { backticked } from "../../base/shell.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import type { NewJournal } from "../../server/master-directory.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";

export function addFormat({ program, signal }: Commands): void {
  leaf(program, "format", "Initialize a master's directory (advanced)", "headpond format --config headpond.yaml", {
    details:
      "Run it once on each initial member of a Raft cluster, or on the first master of a ZooKeeper journal. A single master formats an empty directory at its first start, unless cluster.id is set.",
  })
    .option("--dir <directory>", "Directory to format (default: master.dir)")
    .option("--cluster-id <id>", "Cluster id: the same on all initial members, and never reused for another cluster")
    .option("--join", "Prepare this master to be added to an existing Raft cluster")
    .option("--erase <cluster-id>", "Erase the existing journal, which must belong to this cluster id")
    .run(signal, async (context, flags) => {
      const directory = flags["dir"] === undefined ? context.loadConfig().config["master.dir"] : String(flags["dir"]);
      const erase = flags["erase"] === undefined ? undefined : String(flags["erase"]);
      const clusterId = flags["clusterId"] === undefined ? undefined : String(flags["clusterId"]);
      const { formatMaster } = await import("../../server/master-directory.ts");
      const disk = new NodeDisk({ isPrivate: true });
      const { journal, close } = await journalOf(context, disk, clusterId, flags["join"] === true);
      try {
        await formatMaster({ disk, clock: context.clock, directory, journal, erase });
      } finally {
        await close();
      }
      const { type } = journal;
      context.output.result({ clusterId: journal.clusterId, directory, journal: type }, () => {
        context.output.line(`formatted ${directory} for the cluster ${journal.clusterId}`);
        for (const line of whatNext(journal)) context.output.line(line);
      });
    });
}

type ToFormat = { readonly journal: NewJournal; readonly close: () => Promise<void> };

async function journalOf(
  context: Context,
  privateDisk: NodeDisk,
  clusterId: string | undefined,
  joins: boolean,
): Promise<ToFormat> {
  const { config } = context.loadConfig();
  if (config["journal.type"] === "zookeeper") {
    const { openConfiguredStore, sharedJournalToFormat } = await import("../../server/serve-shared-journal.ts");
    const { createLogger } = await import("../../io/pino-logger.ts");
    const logger = createLogger({ level: config["log.level"] });
    const { Metrics } = await import("../../io/metrics.ts");
    const store = await openConfiguredStore(config, { clock: context.clock, privateDisk, logger }, new Metrics());
    try {
      const journal = await sharedJournalToFormat(config, store, { clusterId, founds: !joins });
      return { journal, close: () => store.close() };
    } catch (error) {
      await store.close();
      throw error;
    }
  }
  const { journalToFormat } = await import("../../server/new-journal.ts");
  const close = async (): Promise<void> => {};
  if (!joins) return { journal: journalToFormat(config, clusterId), close };
  const id = clusterId ?? config["cluster.id"];
  if (id === undefined) {
    throw new HeadpondError("invalid", "--join needs --cluster-id: `headpond cluster status` of that cluster shows it");
  }
  const journal = {
    type: "raft",
    clusterId: parseClusterId(id),
    id: config["master.id"] as MasterId,
    founders: undefined,
  } as const;
  return { journal, close };
}

function whatNext(journal: NewJournal): readonly string[] {
  if (journal.type === "zookeeper") {
    return ["next: start it with `headpond master`; other masters with the same store need no format"];
  }
  if (journal.type !== "raft") return [];
  const { id, founders, clusterId } = journal;
  if (founders === undefined) {
    return [
      `next: start it with \`headpond master\`, then ${backticked`headpond cluster add ${id} HOST:PORT`} of its journal`,
    ];
  }
  const others = Object.keys(founders).filter((founder) => founder !== id);
  if (others.length === 0) return ["next: start it with `headpond master`"];
  return [
    `next: ${backticked`headpond format --cluster-id ${clusterId}`} for ${others.join(" and ")} too, then start all of them with \`headpond master\`;`,
    "the cluster starts when all initial members have connected",
  ];
}
