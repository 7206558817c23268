import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import type { DiskFile, OpenMode, OpenOptions } from "../../io/disk/disk.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { type TestCluster, testBlockBytes, testLimits, withCluster } from "../../testing/fixtures/workers.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import type { Worker } from "../worker.ts";

/** A disk whose direct writes wait for `until`. */
class SlowDirectDisk extends NodeDisk {
  readonly #until: Promise<void>;

  constructor(until: Promise<void>) {
    super();
    this.#until = until;
  }

  override async open(path: string, mode: OpenMode, options?: OpenOptions): Promise<DiskFile> {
    const file = await super.open(path, mode, options);
    if (options?.direct !== true) return file;
    const write = file.write.bind(file);
    file.write = async (buffer, position) => {
      await this.#until;
      await write(buffer, position);
    };
    return file;
  }
}

test("when the disk does not keep up, readers continue, and everything is written in the end", async () => {
  await withCluster(async (cluster) => {
    const gate = Promise.withResolvers<void>();
    const worker = await cluster.addWorker("w1", { disk: new SlowDirectDisk(gate.promise) });
    await cluster.until("attached", () => worker.members.version > 0);
    const { file, bytes } = cluster.addFile(100 * testBlockBytes);
    try {
      assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
      assert.equal(worker.cache.get(file.id)?.heldBytes, 0);
    } finally {
      gate.resolve();
    }
    await cluster.until("the file is complete", () => worker.cache.get(file.id)?.isComplete === true);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    assert.equal(cluster.origin.originBytes(), file.sizeBytes);
  });
});

test("blocks that wait for the disk leave their slots to the next reads, within a limit", async () => {
  await withCluster(async (cluster) => {
    const gate = Promise.withResolvers<void>();
    const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
    const surgeBlocksMax = 5;
    const worker = await cluster.addWorker("w1", { disk, limits: { ...testLimits, surgeBlocksMax } });
    await cluster.until("attached", () => worker.members.version > 0);
    disk.inject({ operation: "write", path: /data/, effect: { kind: "hang", until: gate.promise } });
    try {
      const { file, bytes } = cluster.addFile(40 * testBlockBytes);
      const reading = cluster.getBytes(worker, file.id);
      // All buffers except those reserved for the disk and for peers, two each.
      const { originReadsKept, peerReadsMax } = testLimits.fetcher;
      const expected =
        (originReadsKept + peerReadsMax + testLimits.warmBlocksMax - 2 + surgeBlocksMax) * testBlockBytes;
      await cluster.until("slots and room are full", () => cluster.origin.originBytes() >= expected);
      await cluster.clock.sleep(50);
      assert.equal(cluster.origin.originBytes(), expected);
      gate.resolve();
      assert.ok((await reading).equals(bytes));
    } finally {
      gate.resolve();
    }
  });
});

/** A worker that holds a file, beside another one that holds another. */
async function withStore(
  run: (given: {
    readonly cluster: TestCluster;
    readonly worker: Worker;
    readonly other: Worker;
    readonly disk: FaultyDisk;
    readonly held: ReturnType<TestCluster["addFile"]>;
    readonly elsewhere: ReturnType<TestCluster["addFile"]>;
  }) => Promise<void>,
  hangMs = testLimits.meter.hangMs,
): Promise<void> {
  await withCluster(async (cluster) => {
    const disk = new FaultyDisk({ disk: new NodeDisk(), clock: cluster.clock });
    const worker = await cluster.addWorker("w1", { disk, limits: { meter: { ...testLimits.meter, hangMs } } });
    const other = await cluster.addWorker("w2");
    const [held, elsewhere] = [cluster.addFile(8 * testBlockBytes), cluster.addFile(8 * testBlockBytes)];
    await cluster.getBytes(worker, held.file.id);
    await cluster.getBytes(other, elsewhere.file.id);
    await cluster.until("both are held, and masters know", () =>
      ["w1", "w2"].every((id) =>
        [...(cluster.master.holdings.get(id as WorkerId)?.values() ?? [])].some((h) => h.complete),
      ),
    );
    await run({ cluster, worker, other, disk, held, elsewhere });
  });
}

test("when the disk with the egress store hangs, only reads from other regions wait", async () => {
  await withStore(async ({ cluster, worker, disk, held, elsewhere }) => {
    const gate = Promise.withResolvers<void>();
    disk.inject({ operation: "write", path: "headpond-egress", effect: { kind: "hang", until: gate.promise } });
    try {
      const before = cluster.origin.originBytes();
      const { file, bytes } = cluster.addFile(40 * testBlockBytes);
      let isRead = false;
      const reading = cluster.getBytes(worker, file.id).finally(() => {
        isRead = true;
      });
      assert.ok((await cluster.getBytes(worker, held.file.id)).equals(held.bytes));
      assert.ok((await cluster.getBytes(worker, elsewhere.file.id)).equals(elsewhere.bytes));
      const { heartbeats } = cluster.master;
      await cluster.until("the worker is heard of", () => cluster.master.heartbeats > heartbeats + 4);
      assert.equal(isRead, false);
      gate.resolve();
      assert.ok((await reading).equals(bytes));
      assert.equal(cluster.origin.originBytes() - before, file.sizeBytes);
    } finally {
      gate.resolve();
    }
  });
});

test("peers fetch the blocks of a worker whose disk hangs for long", async () => {
  const hang = async ({
    cluster,
    worker,
    other,
    disk,
  }: Parameters<Parameters<typeof withStore>[0]>[0]): Promise<void> => {
    const gate = Promise.withResolvers<void>();
    disk.inject({ operation: "write", path: "headpond-egress", effect: { kind: "hang", until: gate.promise } });
    try {
      const { file, bytes } = cluster.addFile(40 * testBlockBytes);
      assert.ok((await cluster.getBytes(other, file.id)).equals(bytes));
      const holding = () => cluster.master.holdings.get(other.id)?.get(file.id);
      await cluster.until("the master knows the other holder", () => holding()?.complete === true);
      assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    } finally {
      gate.resolve();
    }
  };
  await withStore(hang, 500);
});

test("a disk that cannot store the egress count is marked failed, and reads from other regions continue", async () => {
  await withStore(async ({ cluster, worker, disk }) => {
    disk.inject({ operation: "write", path: "headpond-egress", effect: { kind: "error", code: "EIO" } });
    const { file, bytes } = cluster.addFile(40 * testBlockBytes);
    assert.ok((await cluster.getBytes(worker, file.id)).equals(bytes));
    assert.deepEqual(
      worker.cache.directories.map(({ state }) => state),
      ["failed"],
    );
  });
});
