import assert from "node:assert/strict";
import { test } from "node:test";
import { KiB, MiB } from "../base/units.ts";
import type { ByteRange, FileSource } from "./file-source.ts";
import { ReadAhead } from "./read-ahead.ts";

const blockBytes = 4 * MiB;
const zeros = new Uint8Array(blockBytes);

/** The blocks that the cluster is asked for while these ranges are read, in ascending order. */
async function blocksFetched(ranges: readonly (readonly [position: number, length: number])[]): Promise<number[]> {
  const blocks = new Set<number>();
  const read = async ({ position, length }: ByteRange): Promise<Uint8Array> => {
    blocks.add(Math.floor(position / blockBytes)).add(Math.floor((position + length - 1) / blockBytes));
    return zeros.subarray(0, length);
  };
  const reader = new ReadAhead({ file: { sizeBytes: 1024 * MiB }, read } as FileSource);
  for (const [position, length] of ranges) await reader.read(position, length, undefined);
  return [...blocks].sort((a, b) => a - b);
}

function sequence(start: number, count: number, length: number): [number, number][] {
  return Array.from({ length: count }, (_, i) => [start + i * length, length]);
}

test("reading a safetensors header fetches only the first block", async () => {
  assert.deepEqual(await blocksFetched([...sequence(0, 1, 8), ...sequence(8, 1, 30 * KiB)]), [0]);
});

test("reading the three tensors of every fourth expert fetches only their blocks", async () => {
  const ranges = [36, 72].flatMap((start) => sequence(start * MiB, 3, 3 * MiB));
  assert.deepEqual(await blocksFetched(ranges), [9, 10, 11, 18, 19, 20]);
});

test("a long sequence is read two windows ahead, and sooner if it began at the start of the file", async () => {
  assert.equal((await blocksFetched(sequence(0, 8, MiB))).at(-1), 1 + 2);
  assert.equal((await blocksFetched(sequence(400 * MiB, 80, MiB))).at(-1), 119 + 2);
});
