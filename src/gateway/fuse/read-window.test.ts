import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import { MiB } from "../../base/units.ts";
import { ReadWindow, readWindowLimits } from "./read-window.ts";

const file = { id: "1-1", sizeBytes: 200 * MiB + 1, blockSizeBytes: 4 * MiB } as FileDescriptor;

function stage(bytesMax: number = readWindowLimits.bytesPerMount) {
  const [window, requested, failing] = [new ReadWindow(() => bytesMax), [] as number[], new Set<number>()];
  const read = async (block: Uint8Array, position: number): Promise<void> => {
    const index = position / file.blockSizeBytes;
    requested.push(index);
    if (failing.delete(index)) throw new Error("lost");
    block[0] = block[block.length - 1] = index;
  };
  const readAt = async (position: number, length = 1, reader = "handle:a"): Promise<number[]> => {
    const target = new Uint8Array(length);
    await window.read(file, target, position, {
      read,
      reader,
      readsAhead: true,
      signal: new AbortController().signal,
    });
    return [...target];
  };
  return { requested, failing, readAt };
}

test("a sequential reader gets each block once and ahead of time, and old blocks leave memory", async () => {
  const { requested, readAt } = stage();
  for (let index = 0; index <= 50; index++) {
    assert.deepEqual(await readAt(index * 4 * MiB), [index]);
    if (index === 10) assert.equal(requested.at(-1), 10 + readWindowLimits.aheadBytesMax / (4 * MiB));
  }
  assert.deepEqual(requested, [...Array(51).keys()]);
  await readAt(0);
  assert.equal(requested.at(-1), 0);
});

test("a jump fetches only its blocks, and a failed block is fetched again", async () => {
  const { requested, failing, readAt } = stage();
  failing.add(20);
  await assert.rejects(readAt(80 * MiB), /lost/);
  assert.deepEqual(await readAt(80 * MiB), [20]);
  assert.deepEqual(requested, [20, 20]);
  assert.deepEqual(await readAt(84 * MiB - 1, 2), [20, 21]);
});

for (const [readerCount, windowMib] of [
  [8, 128],
  [2, 32],
] as const) {
  test(`${readerCount} sequential readers share a window of ${windowMib} MiB without fetching a block twice`, async () => {
    const { requested, readAt } = stage(windowMib * MiB);
    for (let position = 0; position < file.sizeBytes; position += 2 * MiB) {
      for (let reader = 0; reader < readerCount; reader++) await readAt(position, 1, `handle:${reader}`);
    }
    assert.equal(requested.length, readerCount * 51);
    await readAt(file.sizeBytes - 1 - windowMib * MiB, 1, "handle:0");
    assert.equal(requested.length, readerCount * 51 + 1, "older blocks have left memory");
  });
}
