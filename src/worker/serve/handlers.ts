/** The framed RPC of the data port: small reads, free, verify. */

import { HeadpondError } from "../../base/errors.ts";
import type { PeerCertificate } from "../../io/network.ts";
import type { Handlers, RequestContext } from "../../rpc/server.ts";
import type { WorkerMethods } from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FillBuffers } from "../fill/buffers.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import { scrub } from "../verify/scrub.ts";
import type { Admission } from "./admission.ts";
import type { Reader } from "./reader.ts";

export function workerHandlers({
  admission,
  cache,
  fetcher,
  buffers,
  reader,
  descriptors,
}: {
  readonly admission: Admission;
  readonly cache: BlockCache;
  readonly fetcher: Fetcher;
  readonly buffers: FillBuffers;
  readonly reader: Reader;
  readonly descriptors: Descriptors;
}): Pick<Handlers<WorkerMethods>, "read" | "free" | "verify"> {
  const forNodes = async <T>(
    method: string,
    { certificate, peer }: RequestContext,
    serve: () => Promise<T>,
  ): Promise<T> => {
    refuseWorker(certificate, method);
    return admission.admit({ shown: { certificate, part: peer.token, ticket: undefined }, subject: undefined, serve });
  };
  return {
    read: ({ id, position, length, ticket }, { signal, certificate, peer }) =>
      admission.admit({
        shown: { certificate, part: peer.token, ticket },
        subject: { read: id },
        serve: async () => {
          const file = await descriptors.find(id);
          if (position > file.sizeBytes) {
            throw new HeadpondError(
              "invalid",
              `${file.path} has ${file.sizeBytes} bytes: offset ${position} is past its end`,
            );
          }
          const bytes = new Uint8Array(Math.min(length, file.sizeBytes - position));
          let filled = 0;
          await reader.read(
            file,
            { position, length: bytes.length, signal },
            {
              write: async (piece) => {
                bytes.set(piece, filled);
                filled += piece.length;
              },
            },
          );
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
