/** Versions that share files, in a real cache on a disk in memory. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { holdingPathsMax } from "../../base/worker-messages.ts";
import { replaceFile } from "../../io/disk/disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { testSeed } from "../../testing/seed.ts";
import { BlockCache } from "./block-cache.ts";
import { holdsPerFileMax } from "./holds.ts";
import { LoadSpace } from "./load-space.ts";

const seed = testSeed();
const bytes = Buffer.alloc(4096);

type Version = { readonly path: Path; readonly files: readonly FileDescriptor[] };

/** Equal numbers are one content. */
function version(name: string, ...contents: number[]): Version {
  const path = `/models/acme/${name}` as Path;
  const fileOf = (content: number, at: number) => ({
    ...describeFile(content, bytes.length, bytes.length),
    path: `${path}/${at}.safetensors` as Path,
  });
  return { path, files: contents.map(fileOf) };
}

class Node {
  readonly disk = new MemoryDisk();
  readonly clock = new ManualClock({ wallMs: 1e12 });
  readonly #capacities: readonly number[];
  cache!: BlockCache;

  /** The number of files that each drive holds. */
  constructor(...capacities: number[]) {
    this.#capacities = capacities;
  }

  async finish<T>(work: Promise<T>): Promise<T> {
    const ended = { is: false };
    void Promise.allSettled([work]).then(() => (ended.is = true));
    do await this.clock.advance(10);
    while (!ended.is);
    return work;
  }

  async restart(meanwhile?: () => Promise<void>): Promise<this> {
    if (this.cache !== undefined) await this.finish(this.cache.close());
    await meanwhile?.();
    const directories = this.#capacities.map((files, at) => ({ path: `/${at}`, capacityBytes: files * bytes.length }));
    const { disk, clock } = this;
    this.cache = await this.finish(BlockCache.open({ disk, clock, logger: silentLogger, directories }));
    return this;
  }

  /** Returns the number of files that it has fetched. */
  load({ files }: Version, drives?: readonly number[]): Promise<number> {
    const run = async (): Promise<number> => {
      const space = new LoadSpace(this.cache);
      if (drives === undefined) await space.reserve(files);
      let fetched = 0;
      for (const [at, descriptor] of files.entries()) {
        const file = await this.cache.open(descriptor, this.cache.directories[drives?.[at] ?? -1]);
        space.keep(file, descriptor);
        if (file.isComplete) continue;
        await file.commit(0 as BlockIndex, bytes, xxh64(bytes));
        await file.flush();
        fetched++;
      }
      space.release();
      return fetched;
    };
    return this.finish(run());
  }

  async drop({ path, files }: Version): Promise<void> {
    const ids = files.map(({ id }) => id);
    const held = this.cache.dropVersion(path, ids).map(({ id }) => id);
    await this.finish(this.cache.free(ids.filter((id) => !held.includes(id))));
  }

  has({ files }: Version): boolean {
    return files.every(({ id }) => this.cache.get(id)?.isComplete === true);
  }
}

test(`the cache has exactly the files of the most recently used versions that fit (seed ${seed})`, async () => {
  const random = new Random(seed);
  const capacity = 9;
  const node = await new Node(capacity).restart();
  const versions = Array.from({ length: 12 }, (_, n) =>
    version(`m${n % 3}/v${n}`, random.between(1, 10), random.between(11, 16), random.between(21, 22)),
  );
  const idsOf = (all: readonly Version[]) => new Set(all.flatMap(({ files }) => files.map(({ id }) => id)));
  let expected: Version[] = [];
  for (let step = 0; step < 200; step++) {
    const chosen = random.pick(versions);
    const lacking = chosen.files.filter(({ id }) => !idsOf(expected).has(id)).length;
    expected = expected.filter((each) => each !== chosen);
    if (random.chance(0.2)) await node.drop(chosen);
    else {
      assert.equal(await node.load(chosen), lacking, `step ${step}`);
      for (expected.push(chosen); idsOf(expected).size > capacity;) expected.shift();
    }
    if (random.chance(0.1)) await node.restart();
    assert.deepEqual(new Set(Array.from(node.cache.list(), ({ id }) => id)), idsOf(expected), `step ${step}`);
  }
});

test("the earlier commit of an overwritten model is evicted without the present one", async () => {
  const node = await new Node(3).restart();
  for (const each of [version("chat", 1, 2), version("chat", 1, 3)]) await node.load(each);
  await node.restart();
  await node.load(version("other", 4));
  assert.ok(node.has(version("chat", 1, 3)));
});

test("a version keeps its weights on one drive while its shared file stays on another that is full", async () => {
  const node = await new Node(3, 3).restart();
  const [far, near, recent] = [version("far", 1, 2), version("near", 1, 3), version("recent", 1, 4)] as const;
  await node.load(far, [0, 1]);
  for (const each of [near, recent, version("next", 5)]) await node.load(each, [0, 0]);
  assert.deepEqual([node.has(far), node.has(near), node.has(recent)], [true, false, true]);
});

test("a pin keeps its file, but not the other files of a version that shares it", async () => {
  const node = await new Node(2).restart();
  const old = version("chat/v1", 1, 2);
  await node.load(old);
  node.cache.get(old.files[0]?.id ?? assert.fail())?.setPinned(true);
  await node.load(version("other", 3));
  assert.ok(node.has(version("both", 1, 3)));
  await assert.rejects(node.load(version("large", 4, 5)), { code: "no-space" });
});

test("a torn record of the holds costs no cached file", async () => {
  const node = await new Node(3).restart();
  const versions = [version("chat/v1", 1, 2), version("chat/v2", 1, 3)];
  for (const each of versions) await node.load(each);
  await node.restart(() => replaceFile(node.disk, "/0/holds.json", Buffer.from('{"format":1,"ho')));
  for (const each of versions) assert.equal(await node.load(each), 0);
});

test("a file that ever more versions share keeps a bounded number of holds, and those in use", async () => {
  const node = await new Node(1).restart();
  await node.load(version("chat/v0", 1));
  const [{ holds }, [file = assert.fail()]] = [node.cache, [...node.cache.list()]];
  holds.useUntilReleased(file, file.descriptor.path);
  for (let n = 1; n < 2 * holdsPerFileMax; n++) holds.use(file, `/models/acme/chat/v${n}/0.safetensors` as Path);
  assert.equal(holds.count(file), holdsPerFileMax);
  assert.ok(holds.of(file).some(({ path }) => path === file.descriptor.path));
});

test("a drop says when it names only some of a file's other versions", async () => {
  const node = await new Node(1).restart();
  for (let n = 0; n <= holdingPathsMax + 1; n++) await node.load(version(`chat/v${n}`, 1));
  const drop = ({ path, files }: Version) =>
    node.cache.dropVersion(
      path,
      files.map(({ id }) => id),
    )[0]?.isUncertain;
  assert.deepEqual([drop(version("chat/v0", 1)), drop(version("chat/v1", 1))], [true, false]);
});
