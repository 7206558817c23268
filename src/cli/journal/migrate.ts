/**
 * `journal migrate`: moves a running cluster to another journal type. With `--dir` it converts a stopped single master
 * to Raft in place, or back as long as it has not started as a Raft member.
 */

import { randomUUID } from "node:crypto";
import { join } from "node:path";
import { formatAddress, isDialable, parseAddressSetting } from "../../base/address.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parseMasterId } from "../../base/ids.ts";
import type { Disk, DiskLock } from "../../io/disk/disk.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { readMeta } from "../../journal/directory.ts";
import { convertToLocal, convertToRaft } from "../../journal/tools/convert.ts";
import { journalDirectory, lockMaster } from "../../server/master-directory.ts";
import { type Commands, leaf } from "../core/command.ts";

export function addMigrate({ signal }: Commands, parent: Commands["program"]): void {
  leaf(
    parent,
    "migrate",
    "Migrate a cluster to another journal type",
    "headpond journal migrate --to raft --member m1=h1:7072",
    {
      details:
        "Migrates the running cluster; if interrupted, run it again. With --dir, converts a stopped single master to the first member of a Raft cluster, or back (--to local) if it has not started since.",
    },
  )
    .option("--to <type>", "Target journal type: local, raft or zookeeper")
    .option(
      "--member <id=address...>",
      "With --to raft: the host:port at which other masters reach each master's journal",
    )
    .option("--without <id...>", "Masters to leave out of the new journal")
    .option("--abort", "Abort a migration that is prepared but not committed")
    .option("--dir <directory>", "Convert this master.dir of a stopped master")
    .option("--id <id>", "With --dir: the new master.id", "m1")
    .option("--listen <address>", "With --dir: the host:port at which other masters reach its journal")
    .run(signal, async (context, flags) => {
      if (flags["dir"] === undefined) return (await import("./migrate-online.ts")).migrateOnline(context, flags);
      if (flags["abort"] === true)
        throw new HeadpondError("invalid", "--abort is for a running cluster: with --dir, --to local reverts");
      const directory = String(flags["dir"]);
      const to = String(flags["to"]);
      const disk = new NodeDisk({ isPrivate: true });
      if (to === "local") {
        const done = await locked(disk, directory, (journal) => convertToLocal({ disk, directory: journal }));
        context.output.message(
          { ...done, directory, journal: to },
          done.changed
            ? `${directory} is the directory of a single master again: start it with journal.type local`
            : `${directory} is the directory of a single master: nothing to do`,
        );
        return 0;
      }
      if (to !== "raft") throw new HeadpondError("invalid", `--to ${to}: write raft or local`);
      const id = parseMasterId(flags["id"]);
      const address = reachableAddress(flags["listen"]);
      const incarnation = randomUUID();
      const done = await locked(disk, directory, (journal) =>
        convertToRaft({ disk, directory: journal, id, address, incarnation }),
      );
      context.output.result({ ...done, directory, journal: to, id, address }, () => {
        context.output.line(
          done.changed
            ? `${directory} is the directory of ${id} now, so far the only voter of cluster ${done.clusterId}`
            : `${directory} is the directory of ${id} already: nothing to do`,
        );
        const { port } = parseAddressSetting(address);
        context.output.line("next: start it with this in its configuration, then let others join with --join:");
        context.output.line(`  master: { id: ${id} }`);
        context.output.line(`  journal: { type: raft, raft: { listen: 0.0.0.0:${port} } }`);
        context.output.line("until then `headpond journal migrate --to local` reverts this");
      });
      return 0;
    });
}

export function reachableAddress(given: unknown): string {
  if (given === undefined) throw new HeadpondError("invalid", "--to raft needs --listen HOST:PORT of its journal");
  const address = parseAddressSetting(given);
  if (!isDialable(address)) {
    throw new HeadpondError("invalid", `--listen ${String(given)}: write the address by which other masters reach it`);
  }
  return formatAddress(address);
}

/** Runs `work` under the master's lock. `directory` is the master's directory or its journal directory. */
async function locked<T>(disk: Disk, directory: string, work: (journal: string) => Promise<T>): Promise<T> {
  const inside = journalDirectory(directory);
  const isMaster = await readMeta(disk, inside).then(
    () => true,
    () => false,
  );
  if (!isMaster) await readMeta(disk, directory);
  const lock: DiskLock = await lockMaster(disk, isMaster ? directory : join(directory, ".."));
  try {
    return await work(isMaster ? inside : directory);
  } finally {
    await lock.release();
  }
}
