/** Receives a run of blocks into a ring, from a response body on the thread that owns its connection, or from a file. */

import { KiB } from "../../base/units.ts";
import { digestHex } from "../hash/hash.ts";
import type { Call } from "../io-threads.ts";
import { type FrameOrder, FrameReader, type ReceivedFrames } from "./frame-reader.ts";
import { Progress, type ProgressOptions } from "./progress.ts";
import { checksumBytes } from "./ring.ts";
import { RingWriter, type WriteFailure, type WriteOrder } from "./writer.ts";

/** A stream of bytes, as `HttpClientResponse` describes it. */
export type RunSource = {
  readonly queuedBytes: number;
  readonly headers: Readonly<Record<string, string | undefined>>;
  readInto(target: Uint8Array, onBytes?: (bytes: Uint8Array) => void): Promise<number>;
  destroy(): void;
};

export type ReceiveOrder = WriteOrder &
  ProgressOptions & {
    /** Where the xxh64 of each block is: nowhere, after its bytes, or in hexadecimal in a header. */
    readonly checksums: "none" | "tail" | { readonly field: string };
    /** Set if the body is encoded. The frames then have the checksums, and progress counts the bytes on the wire. */
    readonly frames?: FrameOrder | undefined;
    /** With `frames`, from a source that is not trusted: each block's SHA-256. Followers see no byte before it matches. */
    readonly digests?: readonly string[] | undefined;
    /** The blocks in the body. Default: the rest of the ring. */
    readonly blockCount?: number | undefined;
    /** The body ends with the run. Otherwise its rest is discarded. */
    readonly endsBody: boolean;
    /** Report each block at once, because a reader waits. */
    readonly isUrgent: boolean;
  };

/** A number counts received bytes. The transfer waits for the reply to frames. */
export type ReceiveUpdate = number | ReceivedFrames;

export type ReceiveOutcome =
  | "complete"
  /** The body ended early. Its bytes stay in the ring. */
  | "short"
  /** The body continues after the run. */
  | "long"
  /** A block did not match its checksum, and was discarded. */
  | "mismatch"
  | "no-checksum"
  | WriteFailure;

/**
 * The source is not the bottleneck if this much waits in the socket in the middle of a block, and the first half came
 * this quickly. Even a slow source fills the socket while this thread is not scheduled.
 */
const backlogBytes = 256 * KiB;
const halfBlockMs = 100;

/** Continues at the ring's next byte. Settles when no write is in progress. */
export async function receiveRun(
  source: RunSource,
  order: ReceiveOrder,
  call: Call<ReceiveUpdate, unknown>,
): Promise<ReceiveOutcome> {
  const progress = new Progress(call, order);
  const writer = new RingWriter(order, () => (order.isUrgent ? progress.report() : progress.add(0)));
  const onAbort = (): void => source.destroy();
  call.signal.addEventListener("abort", onAbort, { once: true });
  try {
    return await receiveBlocks(source, order, writer, progress, call);
  } catch (error) {
    await writer.settled();
    if (writer.failure === undefined) throw error;
    return writer.failure;
  } finally {
    call.signal.removeEventListener("abort", onAbort);
    source.destroy();
    progress.end();
  }
}

async function receiveBlocks(
  source: RunSource,
  { checksums, endsBody, isUrgent, frames, digests, blockCount }: ReceiveOrder,
  writer: RingWriter,
  progress: Progress,
  call: Call<ReceivedFrames, unknown>,
): Promise<ReceiveOutcome> {
  const { ring } = writer;
  const firstBlock = writer.block;
  const endBlock = Math.min(ring.blockCount, firstBlock + (blockCount ?? ring.blockCount));
  let sampledBlock = -1;
  let begun = { block: -1, atMs: 0 };
  const onBytes = (bytes: Uint8Array): void => {
    writer.advance(bytes);
    const { block } = writer;
    if (block !== begun.block) begun = { block, atMs: performance.now() };
    if (block !== sampledBlock && 2 * ring.receivedOf(block) >= ring.lengthOf(block)) {
      sampledBlock = block;
      const isQuick = performance.now() - begun.atMs <= halfBlockMs;
      ring.set("backlog", isQuick && source.queuedBytes >= backlogBytes ? 1 : -1);
    }
    progress.add(bytes.length);
  };
  const receiveBlock = async (isLast: boolean): Promise<ReceiveOutcome | undefined> => {
    do {
      const free = (await writer.nextBuffer())?.subarray(0, progress.allowedBytes);
      if (free === undefined || (await source.readInto(free, onBytes)) < free.length) return "short";
      await progress.backpressure();
    } while (!writer.isBlockFull);
    let expected: Uint8Array | undefined = checksums === "tail" ? new Uint8Array(checksumBytes) : undefined;
    if (expected !== undefined && (await source.readInto(expected)) < checksumBytes) return "no-checksum";
    if (isLast && endsBody && (await source.readInto(new Uint8Array(1))) > 0) return "long";
    if (typeof checksums === "object") {
      const text = source.headers[checksums.field] ?? "";
      if (!/^[0-9a-f]{16}$/.test(text)) return "no-checksum";
      expected = Buffer.from(text, "hex");
    }
    return writer.endBlock(expected) ? undefined : "mismatch";
  };
  const decodeBlock = async (reader: FrameReader, isLast: boolean): Promise<ReceiveOutcome | undefined> => {
    const free = await writer.nextBuffer();
    if (free === undefined) return "short";
    const target = Buffer.from(free.buffer, free.byteOffset, free.length);
    const expected = await reader.readBlock(
      target,
      digests === undefined ? (bytes) => writer.advance(bytes) : () => {},
    );
    if (isLast && endsBody && (await source.readInto(new Uint8Array(1))) > 0) return "long";
    if (digests !== undefined) {
      if (digestHex("sha256", ring.bytesOf(writer.block)) !== digests[writer.block - firstBlock]) return "mismatch";
      writer.advance(free);
    }
    const isKept = frames?.isPassedOn === true && free.length === ring.lengthOf(writer.block);
    const kept = isKept ? reader.frames(writer.block - firstBlock, expected) : undefined;
    if (!writer.endBlock(expected)) return "mismatch";
    if (kept !== undefined) await call.ask(kept, [kept.bytes.buffer]);
    return undefined;
  };
  const frameReader = frames && new FrameReader(source, frames, progress);
  let outcome: ReceiveOutcome | undefined;
  while (outcome === undefined) {
    const isLast = writer.block === endBlock - 1;
    const failure = await (frameReader === undefined ? receiveBlock(isLast) : decodeBlock(frameReader, isLast));
    outcome = failure ?? (isLast ? "complete" : undefined);
    if (isUrgent && outcome === undefined && writer.block > ring.keptFrom) progress.report();
  }
  await writer.settled();
  return writer.failure ?? outcome;
}
