/**
 * `journal backup` copies a running cluster's journal to a directory, from a standby if there is one. `journal restore`
 * creates the first master of a new cluster from a backup, a shared store, or a surviving master's directory.
 */

import { randomUUID } from "node:crypto";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { restoredClusterId } from "../../base/cluster-lineage.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { parseMasterId } from "../../base/ids.ts";
import { formatBytes } from "../../base/units.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { type BackupAbout, BackupWriter } from "../../journal/tools/backup.ts";
import { journalStatusAtRest } from "../../journal/tools/inspect.ts";
import { backupSource, type RestoreSource, restoreJournal, survivorSource } from "../../journal/tools/restore.ts";
import { restoreSharedJournal, sharedSource } from "../../journal/tools/shared-restore.ts";
import { isEmpty, journalDirectory, lockMaster } from "../../server/master-directory.ts";
import { hasUsedTls, requireTls } from "../../server/stored-tls.ts";
import { type Commands, leaf } from "../core/command.ts";
import type { Context } from "../core/context.ts";
import { ProgressBar } from "../core/progress.ts";
import { parseCount } from "../fs/list.ts";
import { addToSeries, type Fetch, openSeries } from "./backup-series.ts";
import { reachableAddress } from "./migrate.ts";
import { isStoreUri, openStore, storeOptions, withSharedLog } from "./shared-log.ts";

/** A restore revives credentials and grants that were revoked after its source was taken. */
const accessWarning =
  "access control is restored as of that entry: tokens, S3 keys and grants that were revoked later are valid again, and " +
  "it is off if it was turned on later. Before clients connect, check `headpond tokens ls` and `headpond access ls`, " +
  "and repeat the revocations in the old masters' audit logs (`headpond audit --action changeAccess --dir DIRECTORY`). " +
  "With TLS, compare `headpond certs revoked` with the old masters' revoked.json";

function warningsFor({ usesTls }: RestoreSource): readonly string[] {
  if (usesTls === false) return [accessWarning];
  const tlsWarning = usesTls
    ? "the former cluster used TLS: a restored master starts only with tls.ca, tls.certificate and tls.key, or with tls.mode: off"
    : "the source does not say whether the former cluster used TLS: if it did, give the restored masters their tls settings, or they serve plain text";
  return [accessWarning, tlsWarning];
}

export function addBackup({ signal }: Commands, parent: Commands["program"]): void {
  leaf(parent, "backup", "Back up the journal of a running cluster", "headpond journal backup /backups/2026-11-24", {
    details:
      "The cluster keeps serving. The backup contains the secrets of mounts, encrypted if the masters have a key.",
  })
    .argument("<directory>", "Local directory for the backup. With --keep: a directory or a store's URI, for a series")
    .option("--keep <n>", "Add the backup to a series, named by its time, and remove all but the newest n")
    .option("--option <key=value...>", "With --keep: option of the store, as for a mount")
    .option("--from <id>", "Master to copy from (default: a standby, or the leader if there is none)")
    .option("--history", "Start at the oldest checkpoint, so that earlier states can be restored too")
    .option("--local", "Copy that master's own log even if there is no leader; it may lack recent changes")
    .run(signal, async (context, flags, word: string) => {
      const from = flags["from"] === undefined ? await standby(context) : parseMasterId(flags["from"]);
      const request = { history: flags["history"] === true, local: flags["local"] === true };
      const fetch: Fetch = (to) =>
        fetchBackup(context, to, request, from)
          .catch((error: unknown) => {
            // A standby refuses at once while it knows no leader. A call to the leader waits for the election.
            const wasPicked = from !== undefined && flags["from"] === undefined;
            if (!wasPicked || !isHeadpondError(error, "not-leader")) throw error;
            return fetchBackup(context, to, request, undefined);
          })
          .catch((error: unknown) => {
            throw request.local ? error : withLocalAdvice(error);
          });
      if (flags["keep"] === undefined && isStoreUri(word))
        throw new HeadpondError("invalid", "a store holds a series of backups: add --keep N");
      const { about, bytes, directory, ...pruned } =
        flags["keep"] === undefined
          ? { ...(await fetch(resolve(word))), directory: word }
          : await addToSeries(context, word, flags, fetch);
      const { checkpoint, toIndex, clusterId, master } = about;
      const result = {
        directory,
        clusterId,
        master,
        fromIndex: checkpoint?.index ?? 0,
        toIndex,
        bytes,
        ...("removed" in pruned && { removed: pruned.removed }),
      };
      context.output.result(result, () => {
        context.output.facts([
          ["backup", `${directory}, ${formatBytes(bytes)}`],
          ["cluster", `${clusterId}, from master ${master}`],
          ["can be restored", `as of any index from ${result.fromIndex} to ${toIndex}`],
        ]);
        context.output.line(
          "keep it safe, and a copy of secrets.key elsewhere: it contains the secrets of mounts, encrypted if there is a key",
        );
      });
    });
  leaf(parent, "backups", "List a series of backups", "headpond journal backups s3://bucket/backups")
    .argument("<location>", "Directory or URI that `journal backup --keep` writes to")
    .option("--option <key=value...>", "Option of the store, as for a mount")
    .run(signal, async (context, flags, word: string) => {
      await using series = await openSeries(context, word, flags["option"]);
      context.output.list(await series.list(), [
        { title: "NAME", value: ({ name }) => name },
        { title: "SIZE", value: ({ bytes }) => formatBytes(bytes) },
      ]);
    });
  leaf(
    parent,
    "restore",
    "Create the first master of a new cluster from a backup",
    "headpond journal restore /backups/2026-11-24 --dir /var/lib/headpond/master",
    { details: "Give the destination with --dir or --store. The restored cluster gets a new cluster id." },
  )
    .argument("<source>", "Backup directory, or URI of a shared journal store")
    .option("--backup <name>", "The source is a series of backups: restore this one, or `latest`")
    .option("--dir <directory>", "Empty master.dir of the new master")
    .option("--store <uri>", "Restore to this empty shared store instead, for a ZooKeeper journal")
    .option("--store-option <key=value...>", "Options of --store, as in journal.zookeeper.storeOptions")
    .option("--source-option <key=value...>", "Options of a source store, as in journal.zookeeper.storeOptions")
    .option("--index <n>", "Restore up to this journal entry (default: the last)")
    .option("--id <id>", "master.id of the new master, for a Raft journal", "m1")
    .option(
      "--listen <address>",
      "Create a Raft journal that other masters reach at this host:port (default: a local journal)",
    )
    .option(
      "--force-new-cluster",
      "Restore from a surviving master's master.dir after a majority is permanently lost; acknowledged changes may be lost",
    )
    .run(signal, async (context, flags, source: string) => {
      const forced = flags["forceNewCluster"] === true;
      if (flags["store"] === undefined && flags["dir"] === undefined) {
        throw new HeadpondError("invalid", "give a destination: --dir DIRECTORY or --store URI");
      }
      const restore = (from: RestoreSource): Promise<number> =>
        flags["store"] === undefined
          ? restoreToDirectory(context, flags, from, forced)
          : restoreToStore(context, flags, from, forced);
      if (flags["backup"] !== undefined) {
        await using series = await openSeries(context, source, flags["sourceOption"]);
        return await series.withBackup(String(flags["backup"]), scratchFor(flags), restore);
      }
      if (isStoreUri(source)) return withStoreSource(context, source, flags, restore);
      return restore(await sourceOf(resolve(source), forced));
    });
}

/** Without a leader, no master knows whether its log is complete, but it can still provide it. */
function withLocalAdvice(error: unknown): unknown {
  if (!isHeadpondError(error, "not-leader", "unavailable")) return error;
  const advice = "with --local the backup holds what one master has, which may lack the newest changes";
  return new HeadpondError(error.code, `${error.message}; ${advice}`, { cause: error });
}

async function restoreToDirectory(
  context: Context,
  flags: Readonly<Record<string, unknown>>,
  from: RestoreSource,
  forced: boolean,
): Promise<number> {
  const disk = new NodeDisk({ isPrivate: true });
  const directory = resolve(String(flags["dir"]));
  const lock = await lockMaster(disk, directory);
  try {
    const bar = new ProgressBar(context.output, () => context.clock.monotonicMs());
    // First, so that no crash leaves a journal without it. A directory that is in use is refused below.
    if (from.usesTls === true && (await isEmpty(disk, directory))) requireTls(directory);
    const done = await restoreJournal({
      disk,
      clock: new NodeClock(),
      logger: silentLogger,
      source: from,
      directory: journalDirectory(directory),
      clusterId: restoredClusterId(randomUUID(), from.clusterId),
      ...(flags["listen"] === undefined
        ? {}
        : {
            raft: {
              id: parseMasterId(flags["id"]),
              incarnation: randomUUID(),
              address: reachableAddress(flags["listen"]),
            },
          }),
      ...(flags["index"] === undefined ? {} : { toIndex: parseCount(String(flags["index"]), "--index") }),
      onProgress: ({ index }) => {
        const first = from.checkpoint?.index ?? 0;
        const label = "restoring entries";
        bar.update({ label, bytesDone: index - first, bytesTotal: from.lastIndex - first, rate: 0 });
      },
    });
    bar.clear();
    const result = { ...done, directory, formerClusterId: from.clusterId, forced, warnings: warningsFor(from) };
    context.output.result(result, () => explain(context, result, from));
    return 0;
  } finally {
    await lock.release();
  }
}

/** A source is staged beside the new directory, where there is space for it. */
function scratchFor(flags: Readonly<Record<string, unknown>>): string {
  return flags["dir"] === undefined ? tmpdir() : dirname(resolve(String(flags["dir"])));
}

/** Only reads the store. */
async function withStoreSource(
  context: Context,
  uri: string,
  flags: Readonly<Record<string, unknown>>,
  restore: (source: RestoreSource) => Promise<number>,
): Promise<number> {
  const beside = scratchFor(flags);
  await mkdir(beside, { recursive: true });
  const scratch = await mkdtemp(join(beside, "headpond-restore-"));
  try {
    const options = (flags["sourceOption"] as readonly string[] | undefined) ?? [];
    return await withSharedLog(uri, options, context.signal, async (log, store) =>
      restore(await sharedSource(log, store, join(scratch, "state"), context.signal)),
    );
  } finally {
    await rm(scratch, { recursive: true, force: true });
  }
}

async function restoreToStore(
  context: Context,
  flags: Readonly<Record<string, unknown>>,
  source: RestoreSource,
  forced: boolean,
): Promise<number> {
  const uri = String(flags["store"]);
  const store = await openStore(uri, storeOptions(flags));
  try {
    const done = await restoreSharedJournal({
      disk: new NodeDisk({ isPrivate: true }),
      clock: new NodeClock(),
      source,
      store,
      clusterId: restoredClusterId(randomUUID(), source.clusterId),
      mark: randomUUID().replaceAll("-", "").slice(0, 16),
      signal: context.signal,
      ...(flags["index"] === undefined ? {} : { toIndex: parseCount(String(flags["index"]), "--index") }),
    });
    const result = {
      ...done,
      directory: store.uri,
      formerClusterId: source.clusterId,
      forced,
      warnings: warningsFor(source),
    };
    context.output.result(result, () => explain(context, result, source));
    return 0;
  } finally {
    await store.close();
  }
}

async function sourceOf(directory: string, forced: boolean): Promise<RestoreSource> {
  const disk = new NodeDisk({ isPrivate: true });
  if (!forced) {
    try {
      return await backupSource(disk, directory);
    } catch (error) {
      if (!isHeadpondError(error, "not-found")) throw error;
      const isMaster = await journalStatusAtRest(disk, journalDirectory(directory)).then(
        () => true,
        () => false,
      );
      if (!isMaster) throw error;
      throw new HeadpondError(
        "invalid",
        `${directory} is the directory of a master, not a backup. If a majority of its cluster is lost for good, add --force-new-cluster: ` +
          "changes that the majority acknowledged but this master never received are then lost",
      );
    }
  }
  return { ...(await survivorSource(disk, journalDirectory(directory))), usesTls: hasUsedTls(directory) };
}

function explain(
  { output }: Context,
  done: {
    readonly clusterId: string;
    readonly index: number;
    readonly formerClusterId: string;
    readonly directory: string;
    readonly forced: boolean;
  },
  source: RestoreSource,
): void {
  const isStore = isStoreUri(done.directory);
  output.facts([
    ["new cluster", done.clusterId],
    ["was", done.formerClusterId],
    ["as of entry", `${done.index} of ${source.lastIndex} in the source`],
    [isStore ? "store" : "directory", done.directory],
  ]);
  if (done.forced) {
    output.line("what may be lost: entries that the lost masters acknowledged and this one never received.");
    output.line("what may appear: entries that this one received and were not yet acknowledged.");
    output.line("never start a master of the old cluster again: clients that reach it would see a different history");
  }
  for (const warning of warningsFor(source)) output.line(`warning: ${warning}`);
  const next = isStore
    ? "start masters on empty directories, with this as journal.zookeeper.store and a journal.zookeeper.root of their own"
    : "start a master on the directory, and others with --join";
  output.line(`next: ${next}; running workers exit when they connect to it, and keep their caches when restarted`);
}

/** Picks a standby, to keep the load off the leader. */
async function standby(context: Context): Promise<string | undefined> {
  const { members } = await context.client().membership.members({ signal: context.signal });
  return members.find(({ role, reachable }) => role !== "leader" && reachable !== false)?.id;
}

/** Streams a master's backup into `directory`. */
export async function fetchBackup(
  context: Context,
  directory: string,
  request: { readonly history?: boolean; readonly local?: boolean; readonly stateOnly?: boolean },
  from: string | undefined,
): Promise<{ readonly about: BackupAbout; readonly configuration: string | undefined; readonly bytes: number }> {
  const writer = new BackupWriter({ disk: new NodeDisk({ isPrivate: true }), directory });
  const bar = new ProgressBar(context.output, () => context.clock.monotonicMs());
  const source = from === undefined ? {} : { from: { master: from } };
  const startedMs = context.clock.monotonicMs();
  let about: BackupAbout | undefined;
  let configuration: string | undefined;
  let total = 0;
  try {
    for await (const item of context.client().journalBackup(request, { signal: context.signal, ...source })) {
      if (item.about !== undefined) {
        const { checkpoint, clusterId, master, createdMs, toIndex } = item.about;
        configuration = checkpoint?.configuration;
        total = checkpoint?.bytes ?? 0;
        about = {
          clusterId,
          master,
          createdMs,
          toIndex,
          usesTls: item.about.usesTls,
          checkpoint: checkpoint === undefined ? undefined : plain(checkpoint),
        };
        await writer.begin(about);
      }
      if (item.state !== undefined) await writer.state(item.state);
      if (item.entries !== undefined) await writer.entries(item.entries);
      const seconds = Math.max(0.001, (context.clock.monotonicMs() - startedMs) / 1000);
      const { bytes } = writer;
      bar.update({
        label: "copying the journal",
        bytesDone: bytes,
        bytesTotal: Math.max(total, bytes),
        rate: bytes / seconds,
      });
    }
    bar.clear();
    if (about === undefined) throw new HeadpondError("unavailable", "the master sent nothing: try again");
    await writer.finish();
    return { about, configuration, bytes: writer.bytes };
  } finally {
    await writer.close();
  }
}

function plain(checkpoint: NonNullable<BackupAbout["checkpoint"]>): NonNullable<BackupAbout["checkpoint"]> {
  const { index, term, digest, bytes, xxh64 } = checkpoint;
  return { index, term, digest, bytes, xxh64 };
}
