/** Builds the checks of cached files: digests, the read guard, the scrub, and repairs of what the disk has lost. */

import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { FetchingParts } from "../fetch/make-fetching.ts";
import type { PeeringParts } from "../fetch/make-peering.ts";
import type { WorkerContext } from "../options.ts";
import type { OriginParts } from "../origin/make-origin.ts";
import { BackgroundScrub } from "./background-scrub.ts";
import { ContentHashes } from "./content-hashes.ts";
import { DiskWatch } from "./disk-watch.ts";
import { FileDigests } from "./file-digest.ts";
import { FileRepairs } from "./file-repairs.ts";
import { sendMismatchNotice, sendWrongBlock } from "./mismatch-notices.ts";
import { PeerDigests } from "./peer-digests.ts";
import { ReadAhead } from "./read-ahead.ts";
import { ReadGuard } from "./read-guard.ts";
import { type WrongBlock, WrongBlocks } from "./wrong-blocks.ts";

export type VerificationParts = ReturnType<typeof makeVerification>;

/** What verification needs of the loads. */
type Loads = {
  /** The workers that fetch the file together with this one. */
  readonly participants: (file: CachedFile) => readonly WorkerId[];
  readonly fetchAll: (file: CachedFile, signal: AbortSignal) => Promise<void>;
};

type Needed = Loads & {
  readonly peering: PeeringParts;
  readonly origin: OriginParts;
  readonly fetching: FetchingParts;
};

export function makeVerification(context: WorkerContext, parts: Needed) {
  const { members, bulk } = parts.peering;
  const { stores } = parts.origin;
  const { fetcher, buffers, manifests } = parts.fetching;
  const { participants, fetchAll } = parts;
  const { cache, clock, logger, limits, threads, metrics, damage } = context;
  const digests: FileDigests = new FileDigests({
    manifests,
    clock,
    logger,
    fetcher,
    damage,
    cache,
    threads,
    peers: new PeerDigests({
      clock,
      members,
      http: bulk,
      limits: limits.digests,
      participants: (file) => (context.digests === "local" ? [] : participants(file)),
    }),
    onVerified: (file, method) => {
      metrics.digestChecked(method);
      guard.noteVerified(file);
      repairs.noteVerified(file);
    },
    // A direct read would wait for buffered writes. A worker that verifies alone would read the whole model twice.
    readsThroughCache: (file) =>
      cache.pageCache.grantedBytes(file) > 0 ||
      (participants(file).length <= 1 && cache.pageCache.fits(file, file.descriptor.sizeBytes)),
    onReadBack: (bytes) => metrics.digestReadBack(bytes),
    onMismatch: (file) => {
      metrics.damaged("file");
      guard.noteMismatch(file);
      repairs.noteMismatch(file);
    },
    hasNoUnderStore: (file) => stores.hasNoUnderStore(file),
  });
  const guard: ReadGuard = new ReadGuard({
    clock,
    cache,
    digests,
    fetcher,
    threads,
    fetchAll,
    verifiesBeforeRead: (mountId) => stores.verifiesBeforeRead(mountId),
    notifyPeers: (id, notice) => void sendMismatchNotice({ members, http: bulk }, id, notice),
    onRefused: () => metrics.readRefused(),
  });
  const { repairs, diskWatch } = makeDiskChecks(context, guard);
  const readAhead: ReadAhead = new ReadAhead({
    logger,
    threads,
    limits: limits.readAhead,
    pageCache: cache.pageCache,
    onBytes: (bytes, result) => metrics.readAhead(bytes, result),
  });
  const scrub = new BackgroundScrub({ cache, buffers, fetcher, clock, logger, limits: limits.scrub });
  const notifyPeers = (report: WrongBlock): Promise<void> => sendWrongBlock({ members, http: bulk }, report);
  const wrongBlocks = new WrongBlocks({ cache, clock, logger, digests, fetcher, notifyPeers });
  const hashes = new ContentHashes({ cache, threads, fetcher, onReadBack: (bytes) => metrics.digestReadBack(bytes) });
  return { hashes, digests, guard, readAhead, scrub, wrongBlocks, repairs, diskWatch };
}

/** Notices and repairs what other programs or a failing disk do to cached files. */
function makeDiskChecks(
  { cache, files, threads, clock, logger, limits, access, onDirectoryEmptied, metrics, damage }: WorkerContext,
  guard: ReadGuard,
) {
  const shared = { cache, clock, logger, isExported: (id: FileVersionId) => files?.isExported(id) === true };
  const isHeld = (id: FileVersionId): boolean => files?.isHeld(id) === true;
  const repairs = new FileRepairs({
    ...shared,
    guard,
    damage,
    isHeld,
    limits: limits.repairs,
    onEnded: metrics.repairEnded,
  });
  const onRestored = async ({ path }: { readonly path: string }): Promise<void> => {
    access.saveAgain();
    await files?.leases.restore(path);
    onDirectoryEmptied?.();
  };
  return { repairs, diskWatch: new DiskWatch({ ...shared, threads, limits: limits.diskWatch, onRestored }) };
}
