/** Passes the cache's events on to the components that act on them. */

import { readerPriority } from "../base/urgency.ts";
import type { BlockCache } from "./cache/block-cache.ts";
import type { DamageRecords } from "./cache/damage-records.ts";
import type { Fetcher } from "./fetch/fetcher.ts";
import type { ModelFiles } from "./files/model-files.ts";
import type { WorkerHistory } from "./history.ts";
import type { StreamPrefetcher } from "./loads/stream-prefetcher.ts";
import type { Descriptors } from "./masters/descriptors.ts";
import type { MasterLinks } from "./masters/master-links.ts";
import type { WorkerMetrics } from "./metrics.ts";
import type { UnderStores } from "./origin/under-stores.ts";
import type { HeldFiles } from "./serve/held-files.ts";
import type { DamageLog } from "./verify/damage-log.ts";
import type { FileDigests } from "./verify/file-digest.ts";
import type { FileRepairs } from "./verify/file-repairs.ts";

type Listeners = {
  readonly links: MasterLinks;
  readonly descriptors: Descriptors;
  readonly stores: UnderStores;
  readonly fetcher: Fetcher;
  readonly streams: StreamPrefetcher;
  readonly digests: FileDigests;
  readonly repairs: FileRepairs;
  readonly damage: DamageRecords;
  readonly damageLog: DamageLog;
  readonly history: WorkerHistory;
  readonly metrics: WorkerMetrics;
  readonly files: ModelFiles | undefined;
  readonly held: HeldFiles;
};

export function listenToCache(cache: BlockCache, listeners: Listeners): void {
  const { links, stores, fetcher, streams, digests, repairs, files, held } = listeners;
  const { descriptors, damage, damageLog, metrics, history } = listeners;
  cache.listen({
    onChange: (file, change) => {
      const isGone = "gone" in change;
      if (isGone) {
        damage.note(file.id, { kind: "dropped" });
        fetcher.noteGone(file);
        descriptors.noteGone(file.id);
        streams.forget(file.id);
        files?.noteGone(file);
        metrics.forgetFile(file.id);
      }
      digests.noteChange(file, isGone || change.removed !== undefined);
      links.noteChange(file.id, change);
      // The start that has found the drive failed or hung loads its model again at once.
      if (isGone && !file.directory.isUsable) links.reportNow();
      if (!isGone) held.noteCached(file.id);
      if (isGone) files?.noteChange(file.descriptor.path);
      else if (change.complete === true) files?.noteNewIds(file.descriptor.path);
      if (isGone || change.complete !== undefined || change.removed !== undefined) files?.noteFile(file.id);
      if (!isGone && change.complete === true) repairs.noteSuspect(file);
    },
    onDamaged: (file, block) => {
      metrics.damaged("disk");
      damageLog.note(file, block);
      repairs.noteSuspect(file);
      links.reportNow();
    },
    onTouched: (file) => {
      metrics.changedOnDisk("modified");
      repairs.noteSuspect(file);
      links.reportNow();
    },
    onSynced: (file) => {
      files?.noteFile(file.id);
      if (file.isComplete) files?.noteChange();
    },
    onLost: (file) => {
      metrics.changedOnDisk("lost");
      if (!file.isDiscarded) damageLog.noteLost(file);
      repairs.noteLost(file);
    },
    onEvicted: (file, bytes) => {
      metrics.evicted();
      history.evicted(file, bytes);
    },
    onDiscarded: (id) => links.noteChange(id, { gone: true }),
    onWanted: (file, descriptor) => fetcher.paths.want(file, descriptor),
    onStorable: (file, block) => void fetcher.start(file, block, { priority: readerPriority }),
    withdraw: () => links.reported(),
    hasNoUnderStore: (file) => stores.hasNoUnderStore(file),
  });
}
