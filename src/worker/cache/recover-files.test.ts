/** A drive returns with a complete copy of a file that is being written to another drive. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { alignedBuffer } from "../../io/system/aligned-buffer.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { BlockCache } from "./block-cache.ts";
import type { CachedFile } from "./cached-file.ts";
import { driveReturnMs } from "./drive-returns.ts";

const blockBytes = 32 * 1024;
const descriptor = describeFile(1, 2 * blockBytes, blockBytes);
const content = alignedBuffer(blockBytes).fill("weights");
const write = (file: CachedFile, block: number) => file.commit(block as BlockIndex, content, xxh64(content));

async function returnDuringWrite({ hasUnderStore }: { hasUnderStore: boolean }) {
  const clock = new ManualClock();
  const disk = new FaultyDisk({ disk: new MemoryDisk(), clock });
  const directories = ["/a", "/b"].map((path) => ({ path, capacityBytes: 2 ** 24 }));
  const cache = await BlockCache.open({ disk, clock, logger: silentLogger, directories });
  cache.listen({ hasNoUnderStore: () => !hasUnderStore });
  const first = await cache.open(descriptor);
  for (const block of [0, 1]) await write(first, block);
  await first.flush();
  first.directory.fail(new Error("a test"));
  await clock.advance(driveReturnMs - 100);

  const second = await cache.open(descriptor);
  second.setPinned(true);
  const stall = Promise.withResolvers<void>();
  disk.inject({ operation: "write", path: second.dataPath, effect: { kind: "hang", until: stall.promise } });
  const written = Promise.allSettled([write(second, 0)]);
  await clock.advance(200);
  stall.resolve();
  await written;
  await clock.advance(driveReturnMs);
  assert.equal(first.directory.state, "healthy");
  return { disk, second, kept: cache.get(descriptor.id) ?? assert.fail("both copies are gone") };
}

for (const hasUnderStore of [true, false]) {
  test(`a returned copy replaces a partial one, ${hasUnderStore ? "with" : "without"} an under store`, async () => {
    const { disk, second, kept } = await returnDuringWrite({ hasUnderStore });
    const read = alignedBuffer(blockBytes);
    await kept.readBlock(1 as BlockIndex, read);
    assert.deepEqual(read, content);
    assert.ok(kept.isPinned, "it has not taken over the pin");
    assert.deepEqual(await disk.list(`${second.directory.path}/versions`), []);
  });
}
