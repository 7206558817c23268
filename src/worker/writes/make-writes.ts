/** Builds what stores and replicates the files that are written through this worker. */

import type { FileVersionId } from "../../base/ids.ts";
import { joinPath, type Path } from "../../base/path.ts";
import type { PeeringParts } from "../fetch/make-peering.ts";
import { WrittenVersions } from "../masters/written-versions.ts";
import type { WorkerContext } from "../options.ts";
import type { OriginParts } from "../origin/make-origin.ts";
import { ChainReplication } from "./chain-replication.ts";
import { BodyHashing } from "./hashed-body.ts";
import { OfferedCopies } from "./offered-copies.ts";
import { WorkerStorageWrites } from "./worker-storage-writes.ts";

export type WriteParts = ReturnType<typeof makeWrites>;

type Needed = {
  readonly peering: PeeringParts;
  readonly origin: OriginParts;
};

export function makeWrites({ cache, clock, logger, limits, links, metrics, threads }: WorkerContext, parts: Needed) {
  const { members, bulk, peers } = parts.peering;
  const { stores, egress } = parts.origin;
  const chains = {
    http: bulk,
    members,
    peers,
    clock,
    logger,
    hedgeAfterMs: limits.keepHelpAfterMs,
  };
  const report = (version: FileVersionId): Promise<void> => {
    links.noteChange(version, { complete: true });
    return links.reported();
  };
  const written = new WrittenVersions({
    cache,
    describe: async (file) => (await links.describe(file)).file,
    report,
    offer: (file, path) =>
      new ChainReplication(chains, file, path).startBestEffort(() => links.copiersOf(file.id, file.sizeBytes)),
    clock,
    logger,
    limits: limits.written,
  });
  if (threads.countMax > 0) cache.staging.shareBuffers();
  const hashing = new BodyHashing({ threads, clock, writesMax: limits.writesMax });
  const kept = new WorkerStorageWrites({
    hashing,
    ...chains,
    cache,
    report,
    targets: (file, sizeBytes) => links.keepersOf(file, sizeBytes),
  });
  const copies = new OfferedCopies({
    cache,
    written,
    report,
    http: bulk,
    peers,
    members,
    clock,
    logger,
    onBytes: (bytes) => metrics.peerBytesIn(bytes),
    onCopied: ({ mountId, key }, bytes) => {
      const mount = stores.path(mountId);
      if (mount !== undefined) egress.copied({ mountId, path: joinPath(mount as Path, key) }, bytes);
    },
  });
  return { written, kept, copies };
}
