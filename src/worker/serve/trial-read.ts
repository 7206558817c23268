/**
 * Delays an eviction until a client has shown that it wants a long range. Some clients request a whole file and
 * disconnect after its header. So the first blocks are sent as an incidental read. If the client takes them, the read
 * starts again as a bulk read, from memory, and the bytes that the client has are compared instead of sent.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { streamingDigest } from "../../io/hash/streaming-digest.ts";
import type { ByteSink, ReadRequest } from "./read-request.ts";

/** More than the socket buffers take up for a client that reads nothing. */
export const trialBlocks = 3;

export async function readWithTrial(
  { path, blockSizeBytes, digest }: FileDescriptor,
  request: ReadRequest,
  sink: ByteSink,
  read: (request: ReadRequest, sink: ByteSink, isTrial: boolean) => Promise<void>,
): Promise<void> {
  const { check } = request;
  const length = trialBlocks * blockSizeBytes;
  const sent = streamingDigest("crc32");
  const repeated = streamingDigest("crc32");
  const sendTrial = (bytes: Uint8Array): Promise<void> => {
    sent.update(bytes);
    return sink.write(bytes);
  };
  // Most bytes will come from a copy that is still to be fetched.
  const state = digest === undefined ? "verified" : "pending";
  await check?.begin(state, true);
  const begun = { ...request, check: check && { begin: () => undefined, block: check.block.bind(check) } };
  await read({ ...begun, length }, { write: sendTrial }, true);

  let skippedBytes = 0;
  let isCaughtUp = false;
  const write = async (bytes: Uint8Array): Promise<void> => {
    if (isCaughtUp) return sink.write(bytes);
    const skipped = bytes.subarray(0, length - skippedBytes);
    repeated.update(skipped);
    skippedBytes += skipped.length;
    if (skippedBytes < length) return;
    if (repeated.hex() !== sent.hex()) {
      throw new HeadpondError("corrupt", `${path}: two transfers of its first blocks differ: read it again`);
    }
    isCaughtUp = true;
    if (skipped.length < bytes.length) await sink.write(bytes.subarray(skipped.length));
  };
  const { sendFile, sendShared } = sink;
  const rest: ByteSink = {
    write,
    ...(sendFile && { sendFile: async (range, onSent) => (isCaughtUp ? sendFile(range, onSent) : 0) }),
    ...(sendShared && { sendShared: (bytes) => (isCaughtUp ? sendShared(bytes) : write(bytes)) }),
  };
  await read(begun, rest, false);
}
