/** The framed RPC of the data port: small reads, free, verify. */

import { HeadpondError } from "../../base/errors.ts";
import { hostReader } from "../../base/reader-id.ts";
import type { ReadWaits } from "../../io/read-waits.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FillBuffers } from "../fill/buffers.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import { scrub } from "../verify/scrub.ts";
import { requireCluster } from "./file-routes.ts";
import { openedPath } from "./opened-path.ts";
import type { Reader } from "./reader.ts";
import type { AdmittedHandlers } from "./rpc-rules.ts";

export function workerHandlers({
  cache,
  fetcher,
  buffers,
  reader,
  waits,
  descriptors,
}: {
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly buffers: FillBuffers;
  readonly reader: Reader;
  readonly waits: ReadWaits;
  readonly descriptors: Descriptors;
}): Pick<AdmittedHandlers, "read" | "free" | "verify"> {
  return {
    read: async ({ id, position, length, reader: readerId, cluster, ticket, path }, { signal, remote }) => {
      requireCluster(cluster ?? null, cache.clusterId);
      const opened = openedPath(ticket, path);
      const file = await descriptors.findForReader(id, readerId !== undefined, opened);
      if (position > file.sizeBytes) {
        throw new HeadpondError(
          "invalid",
          `${file.path} has ${file.sizeBytes} bytes: offset ${position} is past its end`,
        );
      }
      const bytes = new Uint8Array(Math.min(length, file.sizeBytes - position));
      let filled = 0;
      const write = async (piece: Uint8Array): Promise<void> => {
        bytes.set(piece, filled);
        filled += piece.length;
      };
      const read = waits.begin("sdk", { remote });
      try {
        const range = { position, length: bytes.length, signal, reader: readerId ?? hostReader(remote), path: opened };
        await reader.read(file, range, read.follow(file, position, { write }));
      } catch (error) {
        read.error = error;
        throw error;
      } finally {
        read.end();
      }
      return { bytes };
    },
    free: async ({ ids }) => ({ bytes: await cache.free(ids) }),
    verify: ({ ids }, { signal }) => {
      const files = ids === undefined ? [...cache.list()] : ids.flatMap((id) => cache.get(id) ?? []);
      return scrub(files, { buffers, fetcher }, signal);
    },
  };
}
