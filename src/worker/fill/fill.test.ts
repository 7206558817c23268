import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import { makeSharedBuffers, SharedBuffer } from "../../io/system/shared-buffers.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { Fill } from "./fill.ts";

const file = { blockLength: () => 10 } as unknown as CachedFile;

test("who is behind the bytes of an attempt that failed waits for those of the next one, and does not spin", async () => {
  const fill = new Fill({ file, block: 0 as BlockIndex, priority: 0 });
  fill.begin(new Uint8Array(10));
  fill.append(Uint8Array.of(1, 2, 3, 4, 5, 6));
  fill.detach();
  assert.equal(fill.copyTo(new Uint8Array(4), 2), undefined);
  let isWoken = false;
  const more = fill.progress(2).then(() => (isWoken = true));
  await new Promise((resolve) => setImmediate(resolve));
  assert.equal(isWoken, false, "there is nothing to read, and nobody waits for it");
  fill.begin(new Uint8Array(10));
  fill.append(Uint8Array.of(1, 2));
  await new Promise((resolve) => setImmediate(resolve));
  assert.equal(isWoken, false);
  fill.append(Uint8Array.of(3));
  await more;
  const target = new Uint8Array(4);
  assert.equal(fill.copyTo(target, 2), 1);
  assert.equal(target[0], 3);
});

test("the writer of a shared buffer learns of waiters, and its sender needs no notification", async () => {
  const fill = new Fill({ file, block: 0 as BlockIndex, priority: 0 });
  const more = fill.progress(0);
  const buffer = makeSharedBuffers(1, 4096);
  fill.begin(buffer);
  // As a thread sees it.
  const shared = new SharedBuffer(buffer);
  assert.ok(shared.takeAwaited(), "he waited before there was a buffer");
  shared.grow(4);
  await fill.arrival(3);
  assert.equal(fill.filledBytes, 0);
  const later = fill.arrival(4);
  assert.ok(shared.takeAwaited());
  fill.append(buffer.subarray(0, 5));
  await Promise.all([more, later]);
});
