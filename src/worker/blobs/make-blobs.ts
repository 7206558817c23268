/** Builds both ends of reading a blob in order: this worker as an owner, and as a reader. */

import { blobName, blobOf } from "../../base/blobs.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { HttpClient } from "../../io/http/client.ts";
import { BlobOwners, type BlobWait } from "../../rpc/blob-owners.ts";
import type { WorkerContext } from "../options.ts";
import type { OriginParts } from "../origin/make-origin.ts";
import type { ReadInOrder } from "../origin/source.ts";
import type { Members } from "../peers/members.ts";
import { downloader } from "./download.ts";
import { OwnedBlobs } from "./owned-blobs.ts";

export function makeBlobs(
  context: WorkerContext,
  { members, bulk }: { readonly members: Members; readonly bulk: HttpClient },
  origin: OriginParts,
) {
  const { id, clock, cache, logger, metrics, damage, history } = context;
  const { stores } = origin;
  const owned = new OwnedBlobs({
    clock,
    scratch: cache.scratch,
    download: downloader(
      {
        ...origin,
        clock,
        onBytes: (mountId, bytes) => metrics.layerBytes(bytes, stores.path(mountId)),
      },
      context.limits.layerBufferBytes,
    ),
    onPassEnded: ({ mountId, blob }, error) => {
      const mount = stores.path(mountId);
      metrics.layerPass(mount, error?.code ?? "ok");
      if (error === undefined || error.code === "cancelled") return;
      history.originRequests.failed(mountId, error);
      logger.warn("could not read a layer", { mount, layer: blob.sha256, error });
    },
  });
  const owners = new BlobOwners({
    clock,
    http: bulk,
    workers: () => members.owners(),
    self: { id, answer: (request, signal) => owned.answer(request, signal) },
  });
  const read: ReadInOrder = (file, part, { position, length, onChunk, onAdvance, signal }) => {
    const { mountId, path } = file;
    const blob = blobOf(part, file);
    // A file's own digest lets its bytes flow before the blob's is known, unless they have been wrong once.
    const isVerified = file.digest === undefined || damage.nextSource(file.id).kind !== "any";
    let receivedBytes = 0;
    const listener = {
      onChunk: (chunk: Uint8Array) => {
        metrics.originBytes(file.id, 0, stores.path(mountId), chunk.length);
        return onChunk(chunk);
      },
      onWait: (wait: BlobWait): void => {
        if (wait.problem !== undefined)
          throw new HeadpondError("under-store", `${path}: ${blobName(blob)}: ${wait.problem}`);
        if (wait.receivedBytes !== receivedBytes) onAdvance(wait.position / blob.sizeBytes);
        receivedBytes = wait.receivedBytes;
      },
    };
    return owners.read(
      { mountId, path, blob, range: { position: part.offset + position, length, isVerified } },
      listener,
      signal,
    );
  };
  return { owned, read };
}
