import assert from "node:assert/strict";
import { test } from "node:test";
import { frameTools } from "../../io/frame-tools.ts";
import { testSeed } from "../../testing/seed.ts";
import { afterStep, bf16Weights, safetensorsFile } from "../../testing/weights.ts";
import { joinBytes } from "../bytes.ts";
import { isHeadpondError } from "../errors.ts";
import { Random } from "../random.ts";
import {
  basePositionOf,
  decodeFrame,
  encodeFrames,
  frameBytesMax,
  frameHeadBytes,
  type Match,
  parseFrameHead,
} from "./frames.ts";
import { uint32 } from "./streams.ts";
import { headerEndOf, matchesWithin, matchTensors, type Tensor, tensorsOf } from "./tensor-matches.ts";

const seed = testSeed();
const random = new Random(seed);
console.log(`seed ${seed}`);

const upTo = (max: number): number => Math.floor(random.float() * (max + 1));

/** Undefined if a frame rejects the base. */
function decode(frames: Uint8Array, base: Uint8Array): Uint8Array | undefined {
  const parts: Uint8Array[] = [];
  for (let at = 0; at < frames.length;) {
    const { kind, plainBytes, payloadBytes } = parseFrameHead(frames.subarray(at, at + frameHeadBytes));
    const payload = frames.subarray(at + frameHeadBytes, at + frameHeadBytes + payloadBytes);
    at += frameHeadBytes + payloadBytes;
    const target = new Uint8Array(plainBytes);
    if (kind === "raw") target.set(payload);
    if (kind === "delta") target.set(base.subarray(basePositionOf(payload).basePosition).subarray(0, plainBytes));
    if ((kind === "planes" || kind === "delta") && !decodeFrame(kind, payload, target, frameTools)) return undefined;
    parts.push(target);
  }
  return joinBytes(parts);
}

/** Bytes of some kind at some alignment, a changed version of them, and the frames of that. */
function randomCase(): { readonly bytes: Uint8Array; readonly base: Uint8Array; readonly frames: Uint8Array } {
  const length = 1 + upTo(random.pick([8, 600, 20_000]));
  const make = random.pick([
    () => random.bytes(length + 3),
    () => bf16Weights(random, length + 3),
    () => new Uint8Array(length + 3),
  ]);
  const base = make().subarray(upTo(3)).subarray(0, length);
  const bytes = new Uint8Array(length + 3).subarray(upTo(3)).subarray(0, length);
  const [share, stepMax] = [random.pick([0, 0.001, 0.02, 0.3, 1]), random.pick([2, 255])];
  for (const [i, byte] of base.entries()) bytes[i] = random.chance(share) ? byte + upTo(stepMax) : byte;
  const position = upTo(Math.min(length, 9));
  const width = random.pick([1, 2, 4] as const);
  const whole: Match = { base: 0, basePosition: position, width, position, length };
  const matches = random.chance(0.7) ? matchesWithin([whole], 0, length) : [];
  return { bytes, base, frames: joinedFrames(bytes, matches, base, frameTools) };
}

function tensorsIn(file: Uint8Array): readonly Tensor[] {
  return tensorsOf(file.subarray(0, headerEndOf(file, file.length)), file.length);
}

test("any bytes survive a round trip, and grow by no more than the heads of their frames", () => {
  for (let i = 0; i < 500; i++) {
    const { bytes, base, frames } = randomCase();
    assert.equal(Buffer.compare(decode(frames, base) ?? assert.fail(), bytes), 0);
    assert.ok(frames.length <= bytes.length + 3 * frameHeadBytes);
  }
});

test("damaged frames decode to some bytes or are refused as corrupt", () => {
  let refused = 0;
  for (let i = 0; i < 150; i++) {
    const { base, frames } = randomCase();
    for (let n = 0; n < 12; n++) {
      const damaged = frames.slice(0, random.chance(0.2) ? upTo(frames.length) : undefined);
      // Lengths and offsets are near the beginning.
      for (let k = upTo(2); k >= 0; k--) damaged[upTo(random.pick([40, damaged.length]))] = upTo(255);
      try {
        decode(damaged, base);
      } catch (error) {
        assert.ok(isHeadpondError(error, "corrupt"), String(error));
        refused++;
      }
    }
  }
  assert.ok(refused > 100);
});

test("oversized frames and streams that expand beyond their frame are refused", () => {
  const head = (kind: number, plain: number, payload: number) =>
    joinBytes([Uint8Array.of(kind), uint32(plain), uint32(payload)]);
  for (const bytes of [
    head(1, frameBytesMax + 1, 9),
    head(1, 9, 2 ** 32 - 1),
    head(0, 0, 0),
    head(4, 0, 9),
    head(5, 1, 1),
  ]) {
    assert.throws(() => parseFrameHead(bytes), { code: "corrupt" });
  }
  const bomb = frameTools.compress(new Uint8Array(8 * frameBytesMax));
  const payload = joinBytes([Uint8Array.of(0), uint32(2 * bomb.length + 1), bomb]);
  assert.throws(() => decodeFrame("planes", payload, new Uint8Array(4096), frameTools), /cannot be decompressed/);
});

test("BF16 shrinks to 0.69 at any offset, and a step that changes 2 % to 0.02, but only with its own base", () => {
  const base = bf16Weights(random, frameBytesMax / 2);
  for (const offset of [0, 1]) {
    assert.ok(joinedFrames(base.subarray(offset), [], base, frameTools).length <= 0.69 * base.length);
  }
  const { next = assert.fail() } = afterStep(random, { next: base }, 0.02);
  const frames = joinedFrames(
    next,
    [{ base: 0, basePosition: 0, width: 2, position: 0, length: base.length }],
    base,
    frameTools,
  );
  assert.ok(frames.length <= 0.02 * base.length, `${frames.length}`);
  assert.equal(decode(frames, next), undefined);
});

test("tensors match by name, type and shape, in whichever base and at whichever offset they are", () => {
  const [a, b, c] = [random.bytes(1000), random.bytes(2000), random.bytes(600)];
  const file = safetensorsFile({ a, b, reshaped: c, added: c, c }, true);
  const bases = [safetensorsFile({ c, reshaped: a }), safetensorsFile({ other: c, a, b })];
  const matches = matchTensors(tensorsIn(file), bases.map(tensorsIn));
  assert.deepEqual(
    matches.map(({ base, length }) => [base, length]),
    [
      [1, 3000],
      [0, 600],
    ],
  );
  for (const { base, basePosition, position, length } of matchesWithin(matches, 1000, file.length - 1)) {
    assert.equal(length % 2, 0);
    assert.deepEqual(
      bases[base]?.subarray(basePosition, basePosition + length),
      file.subarray(position, position + length),
    );
  }
});

test("a damaged header yields only disjoint tensors within the file", () => {
  const file = safetensorsFile({ a: random.bytes(100), b: random.bytes(200), c: random.bytes(50) });
  for (let i = 0; i < 2000; i++) {
    const damaged = Uint8Array.from(file);
    damaged[upTo(file.length - 350)] = random.pick([...'0123456789-e.,"[{\0']).charCodeAt(0);
    let end = headerEndOf(damaged, file.length);
    if (end === undefined) continue;
    for (const { position, length, width } of tensorsIn(damaged)) {
      assert.ok(position >= end && length > 0 && length % width === 0);
      end = position + length;
    }
    assert.ok(end <= file.length);
  }
});

function joinedFrames(...given: Parameters<typeof encodeFrames>): Uint8Array {
  return new Uint8Array(Buffer.concat(Array.from(encodeFrames(...given), (part) => Buffer.from(part))));
}
