/** The framed RPC of the data port: small reads, free, verify. */

import { HeadpondError } from "../../base/errors.ts";
import { hostReader } from "../../base/reader-id.ts";
import type { PeerCertificate } from "../../io/network.ts";
import type { ReadWaits } from "../../io/read-waits.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { WorkerMethods } from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FillBuffers } from "../fill/buffers.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import { scrub } from "../verify/scrub.ts";
import type { Admission } from "./admission.ts";
import { requireCluster } from "./file-routes.ts";
import type { Reader } from "./reader.ts";

export function workerHandlers({
  admission,
  cache,
  fetcher,
  buffers,
  reader,
  waits,
  descriptors,
}: {
  readonly admission: Admission;
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly buffers: FillBuffers;
  readonly reader: Reader;
  readonly waits: ReadWaits;
  readonly descriptors: Descriptors;
}): Pick<Handlers<WorkerMethods>, "read" | "free" | "verify"> {
  const forNodes = async <T>(
    method: string,
    { certificate, peer }: RequestContext,
    serve: () => Promise<T>,
  ): Promise<T> => {
    refuseWorker(certificate, method);
    return admission.admit({ shown: { certificate, token: peer.token, ticket: undefined }, subject: undefined, serve });
  };
  return {
    read: ({ id, position, length, ticket, reader: readerId, cluster }, { signal, certificate, peer, remote }) =>
      admission.admit({
        shown: { certificate, token: peer.token, ticket },
        subject: { read: id },
        serve: async () => {
          requireCluster(cluster ?? null, cache.clusterId);
          const file = await descriptors.findForReader(id, readerId !== undefined);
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
            const range = { position, length: bytes.length, signal, reader: readerId ?? hostReader(remote) };
            await reader.read(file, range, read.follow(file, position, { write }));
          } catch (error) {
            read.error = error;
            throw error;
          } finally {
            read.end();
          }
          return { bytes };
        },
      }),
    free: ({ ids }, context) => forNodes("free", context, async () => ({ bytes: await cache.free(ids) })),
    verify: ({ ids }, context) =>
      forNodes("verify", context, async () => {
        const files = ids === undefined ? [...cache.list()] : ids.flatMap((id) => cache.get(id) ?? []);
        return scrub(files, { buffers, fetcher }, context.signal);
      }),
  };
}

export function refuseWorker(certificate: PeerCertificate | undefined, method: string): void {
  if (certificate?.limitedTo !== "worker") return;
  throw new HeadpondError("denied", `${certificate.name} has a worker certificate, which may not ${method} a cache`);
}
