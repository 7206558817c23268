import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex, FileVersionId, InodeId, MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { testSeed } from "../../testing/seed.ts";
import { BlockCache } from "./block-cache.ts";
import type { WrittenFile } from "./written-file.ts";

const seed = testSeed();
const clock = new NodeClock();
const blockBytes = 8192;
const sizeBytes = 230 * blockBytes + 77;
const id = "5-1" as FileVersionId;

function open(disk: Disk = new MemoryDisk()): Promise<BlockCache> {
  return BlockCache.open({
    disk,
    clock,
    logger: silentLogger,
    directories: [{ path: "/c", capacityBytes: 2 ** 40 }],
    limits: { blockSizeBytesMax: blockBytes, markDelayMs: 5, markBlocks: 4 },
  });
}

function describe(bytes: Uint8Array): FileDescriptor {
  return {
    id,
    inodeId: 5 as InodeId,
    contentVersion: 1,
    path: "/m/a" as Path,
    sizeBytes,
    blockSizeBytes: blockBytes,
    mountId: 1 as MountId,
    key: "a",
    etag: '"e"',
    modifiedMs: 5,
    pinned: false,
    digest: { algorithm: "sha256", value: digestHex("sha256", bytes) },
  };
}

function contentOf({ mountId, key, etag, digest }: FileDescriptor) {
  return { mountId, key, etag, sha256: digest?.value ?? "" };
}

/** Reads at its own speed. */
async function follow(file: WrittenFile, random: Random): Promise<Buffer> {
  const following = file.follow();
  const read = Buffer.alloc(sizeBytes);
  try {
    for (let at = 0; at < sizeBytes;) {
      const arrived = await following.arrived(at);
      while (at < arrived) {
        if (random.chance(1 / 3)) await clock.sleep(random.between(0, 3));
        const count = await following.read(
          read.subarray(at, Math.min(arrived, at + 1 + random.between(0, 50_000))),
          at,
        );
        assert.ok(count > 0);
        at += count;
      }
    }
    return read;
  } finally {
    await following.close();
  }
}

test(`peers follow an arriving file at any speed, also when the cache has it already (SEED=${seed})`, async () => {
  const random = new Random(seed);
  for (let round = 0; round < 5; round++) {
    const cache = await open();
    const bytes = random.bytes(sizeBytes);
    const descriptor = describe(bytes);
    const file = (await cache.staging.receive(id, "a", sizeBytes)) ?? assert.fail();
    const followers = Array.from({ length: 3 }, (_, i) => follow(file, new Random(seed + 10 * round + i)));
    for (let at = 0; at < sizeBytes;) {
      const end = at + 1 + random.between(0, 60_000);
      await file.add(bytes.subarray(at, end));
      at = end;
      if (random.chance(1 / 5)) await clock.sleep(1);
    }
    file.confirm(contentOf(descriptor));
    assert.equal(await file.end(), true);
    await cache.staging.adopt(descriptor);
    assert.equal(cache.get(id)?.isComplete, true);
    for (const read of await Promise.all(followers)) assert.ok(read.equals(bytes));
    await cache.close();
  }
});

test("a copy counts only the blocks that its source also has", async () => {
  const cache = await open();
  const source = await open();
  const bytes = new Random(seed).bytes(sizeBytes);
  const descriptor = describe(bytes);
  const original = (await source.staging.receive(id, "a", sizeBytes)) ?? assert.fail();
  await original.add(bytes);
  original.confirm(contentOf(descriptor));
  await original.end();
  const copy = (await cache.staging.receive(id, "a", sizeBytes, "elsewhere")) ?? assert.fail();
  const damaged = Uint8Array.from(bytes.subarray(0, 20 * blockBytes + 5));
  damaged[3 * blockBytes] = (damaged[3 * blockBytes] ?? 0) ^ 1;
  await copy.add(damaged);
  copy.confirm(contentOf(descriptor), original.checksums);
  assert.equal(copy.isWhole, false);
  const file = await cache.open(descriptor);
  const held = Array.from({ length: file.blockCount }, (_, i) => i).filter((block) => file.has(block as BlockIndex));
  assert.deepEqual(
    held,
    Array.from({ length: 20 }, (_, i) => i).filter((block) => block !== 3),
  );
  assert.equal(file.digestVerified, false);
  for (const block of held as BlockIndex[]) {
    const found = await file.readBlock(block, Buffer.alloc(blockBytes));
    assert.ok(Buffer.from(found).equals(bytes.subarray(block * blockBytes, (block + 1) * blockBytes)));
  }
  // Late bytes are discarded.
  await copy.add(bytes.subarray(damaged.length));
  assert.equal(file.has(20 as BlockIndex), false);
  await Promise.all([cache.close(), source.close()]);
});

for (const ending of ["discarded", "adopted"]) {
  test(`a follower that leaves during the last write of a file that is ${ending} does not fail the drive`, async () => {
    const disk = new FaultyDisk({ disk: new MemoryDisk(), clock });
    const cache = await open(disk);
    const bytes = new Random(seed).bytes(sizeBytes);
    const file = (await cache.staging.receive(id, "a", sizeBytes, "elsewhere")) ?? assert.fail();
    const following = file.follow();
    const { promise: until, resolve: resume } = Promise.withResolvers<void>();
    const skip = Math.floor(sizeBytes / blockBytes);
    disk.inject({ operation: "write", path: /\.data$/, skip, effect: { kind: "hang", until } });
    await file.add(bytes);
    file.confirm(contentOf(describe(bytes)));
    const ended = ending === "adopted" ? cache.staging.adopt(describe(bytes)) : cache.staging.discard(file);
    do await clock.sleep(1);
    while (!file.isGone);
    await following.close();
    resume();
    await ended;
    assert.notEqual(file.directory.state, "failed");
    assert.equal((await disk.list("/c/versions")).includes(`${id}.data`), ending === "adopted");
    assert.equal(cache.get(id)?.isComplete === true, ending === "adopted");
    await cache.close();
  });
}
