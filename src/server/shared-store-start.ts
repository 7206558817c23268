/**
 * Prepares the store of a ZooKeeper journal for masters that run with `--auto-join`. An empty store may be a volume
 * that is not mounted, or a wrong address, so only the bootstrap record can allow a new cluster or a restore in it.
 */

import { randomUUID } from "node:crypto";
import { dirname } from "node:path";
import { restoredClusterId } from "../base/cluster-lineage.ts";
import type { Config } from "../base/config.ts";
import { HeadpondError, toHeadpondError } from "../base/errors.ts";
import { untilAborted } from "../base/until-aborted.ts";
import { Metrics } from "../io/metrics.ts";
import { claimSharedStore, readSharedCluster } from "../journal/shared/format.ts";
import type { SharedStore } from "../journal/stores/shared-store.ts";
import { restoreSharedJournal } from "../journal/tools/shared-restore.ts";
import { BackupStore } from "./backup-store.ts";
import type { BootstrapRecord } from "./bootstrap-record.ts";
import type { RestoreRequest } from "./restore-request.ts";
import type { Runtime } from "./serve.ts";
import { openConfiguredStore, sharedJournalToFormat } from "./serve-shared-journal.ts";

type Parts = {
  readonly config: Config;
  readonly runtime: Runtime;
  readonly record: Pick<BootstrapRecord, "decide"> | undefined;
  readonly restore: RestoreRequest | undefined;
  readonly signal: AbortSignal;
};

/** Returns undefined once the store has a journal. Otherwise returns or throws the reason to wait. */
export async function prepareSharedStore(parts: Parts): Promise<string | undefined> {
  const { config, runtime, record, restore, signal } = parts;
  const store = await openConfiguredStore(config, runtime, new Metrics());
  try {
    if ((await readSharedCluster(store, signal)) !== undefined) return undefined;
    if (record === undefined)
      return `${store.uri} holds no journal: run \`headpond format\` once, or set bootstrap.record`;
    const decision = await untilAborted(record.decide(runtime.clock.wallMs()), signal).catch((error: unknown) => {
      const { code, message } = toHeadpondError(error);
      throw new HeadpondError(
        code,
        `${store.uri} holds no journal: check that it is the right store, or else ${message}`,
      );
    });
    if (decision === "restore" && restore !== undefined) return await restoreInto(store, restore, parts);
    const { clusterId, ...journal } = await sharedJournalToFormat(config, store, { founds: true });
    // Of several masters, one succeeds. The others find its cluster at their next attempt.
    if (await claimSharedStore(store, clusterId, runtime.clock.wallMs(), "usesTls" in journal && journal.usesTls))
      runtime.logger.warn("formatted a new, empty cluster", { clusterId, store: store.uri });
    return undefined;
  } finally {
    await store.close();
  }
}

/** The store names its cluster only when the log is complete, so the other masters wait until then. */
async function restoreInto(store: SharedStore, request: RestoreRequest, { config, runtime, signal }: Parts) {
  const { id, seat, backup } = request;
  if (seat !== config["master.id"]) return `${seat} is to restore the cluster: its log has the progress`;
  if (backup === undefined) return `the restore ${id} names no backup: request a new one`;
  const { privateDisk: disk, clock, logger } = runtime;
  await using backups = await BackupStore.open(backup, signal);
  await backups.withBackup(backup.name, dirname(config["master.dir"]), async (source, from) => {
    const clusterId = restoredClusterId(randomUUID(), source.clusterId);
    const mark = randomUUID().replaceAll("-", "").slice(0, 16);
    const { index } = await restoreSharedJournal({ disk, clock, source, store, clusterId, mark, signal });
    const fields = { restore: id, from, index, clusterId, formerClusterId: source.clusterId };
    logger.warn("restored the cluster: credentials that were revoked since are valid again", fields);
  });
  return undefined;
}
