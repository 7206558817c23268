/**
 * The frames of an encoded block (docs/formats/encoded-blocks.md). Each stands alone, so a transfer can resume at any
 * byte. Decoding trusts nothing: it fills exactly the announced bytes or throws `corrupt`, and allocates no more than a
 * few times `frameBytesMax`. It does not detect every damage: the block's checksum does.
 */

import { joinBytes, totalLength } from "../bytes.ts";
import { KiB } from "../units.ts";
import { applyDelta, encodeDelta, type Width } from "./delta.ts";
import { decodePlanes, encodePlanes } from "./planes.ts";
import { type Compression, malformed, PayloadReader, uint, uint32 } from "./streams.ts";

/** The name of this format in requests and responses. */
export const encodingName = "frames1";
/** The most plain bytes in a frame. Its payload is never longer than they are. */
export const frameBytesMax = 256 * KiB;
export const frameHeadBytes = 9;

/** By the number in the head. `wait` says that the sender is making progress; `end` has the block's checksum. */
const kinds = ["raw", "planes", "delta", "wait", "end"] as const;
const checksumBytes = 8;
/** A delta above this share of the plain size may be worse than compression alone, so both are tried. */
const doubtfulDeltaShare = 0.6;

export type FrameHead = {
  readonly kind: (typeof kinds)[number];
  readonly plainBytes: number;
  readonly payloadBytes: number;
};

export type FrameTools = Compression & { crc32(bytes: Uint8Array): number };

/** A location in one of the base files that the receiver has offered. */
export type BasePosition = { readonly base: number; readonly basePosition: number; readonly width: Width };

/** `length` bytes at `position` are whole elements, and the base has an earlier version of them. */
export type Match = BasePosition & { readonly position: number; readonly length: number };

/**
 * Encodes at most `frameBytesMax` bytes. `matches` are ascending and disjoint, with positions in `bytes`, and
 * `baseBytes` has the bytes of each one's base at that position. Each part of the result is valid until the next one
 * is taken.
 */
export function* encodeFrames(
  bytes: Uint8Array,
  matches: readonly Match[],
  baseBytes: Uint8Array,
  tools: FrameTools,
): Generator<Uint8Array> {
  let at = 0;
  for (const match of matches) {
    const { position } = match;
    if (at < position) yield* compressed(bytes.subarray(at, position), tools);
    at = position + match.length;
    yield* deltaOrCompressed(bytes.subarray(position, at), baseBytes.subarray(position, at), match, tools);
  }
  if (at < bytes.length) yield* compressed(bytes.subarray(at), tools);
}

export function waitFrame(): Uint8Array {
  return joinBytes(frame("wait", 0, []));
}

export function endFrame(checksum: Uint8Array): Uint8Array {
  return joinBytes(frame("end", 0, [checksum]));
}

/** Throws `corrupt` unless the lengths are within the format's limits. */
export function parseFrameHead(bytes: Uint8Array): FrameHead {
  const reader = new PayloadReader(bytes);
  const kind = kinds[reader.uint(1)];
  const plainBytes = reader.uint(4);
  const payloadBytes = reader.uint(4);
  if (kind === undefined) throw malformed("its kind is unknown");
  const isValid =
    kind === "wait" || kind === "end"
      ? plainBytes === 0 && payloadBytes === (kind === "end" ? checksumBytes : 0)
      : plainBytes > 0 &&
        plainBytes <= frameBytesMax &&
        (kind === "raw" ? payloadBytes === plainBytes : payloadBytes < plainBytes);
  if (!isValid) throw malformed(`a ${kind} frame cannot have ${plainBytes} bytes in ${payloadBytes}`);
  return { kind, plainBytes, payloadBytes };
}

/** Where the base of a delta frame is. The caller checks that it has offered such a file, and that the range is in it. */
export function basePositionOf(payload: Uint8Array): BasePosition {
  return readBasePosition(new PayloadReader(payload));
}

/**
 * Fills `target`, which has the frame's plain length and is aligned to 4 bytes. For a delta it must contain the base's
 * bytes; the result is false if those are not the ones that the sender used.
 */
export function decodeFrame(
  kind: "planes" | "delta",
  payload: Uint8Array,
  target: Uint8Array,
  tools: FrameTools,
): boolean {
  const reader = new PayloadReader(payload);
  if (kind === "planes") decodePlanes(reader, target, tools);
  else {
    const { width } = readBasePosition(reader);
    if (target.length % width !== 0) throw malformed("it ends within an element");
    if (reader.uint(4) !== tools.crc32(target)) return false;
    applyDelta(reader, target, width, tools);
  }
  reader.end();
  return true;
}

function readBasePosition(reader: PayloadReader): BasePosition {
  const base = reader.uint(1);
  const basePosition = reader.uint(6);
  const width = reader.uint(1);
  if (width !== 1 && width !== 2 && width !== 4) throw malformed(`elements cannot have ${width} bytes`);
  return { base, basePosition, width };
}

function compressed(bytes: Uint8Array, tools: FrameTools): Uint8Array[] {
  const payload = encodePlanes(bytes, tools);
  return totalLength(payload) < bytes.length
    ? frame("planes", bytes.length, payload)
    : frame("raw", bytes.length, [bytes]);
}

function deltaOrCompressed(bytes: Uint8Array, baseBytes: Uint8Array, match: Match, tools: FrameTools): Uint8Array[] {
  const { base, basePosition, width } = match;
  const payload = joinBytes([
    uint(base, 1),
    uint(basePosition, 6),
    uint(width, 1),
    uint32(tools.crc32(baseBytes)),
    encodeDelta(bytes, baseBytes, width, tools),
  ]);
  const alone = payload.length < doubtfulDeltaShare * bytes.length ? undefined : compressed(bytes, tools);
  if (alone !== undefined && totalLength(alone) <= frameHeadBytes + payload.length) return alone;
  return frame("delta", bytes.length, [payload]);
}

function frame(kind: FrameHead["kind"], plainBytes: number, payload: readonly Uint8Array[]): Uint8Array[] {
  return [uint(kinds.indexOf(kind), 1), uint32(plainBytes), uint32(totalLength(payload)), ...payload];
}
