import assert from "node:assert/strict";
import { afterEach, describe, it } from "node:test";
import type { DrainStatus } from "../../base/cluster.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { fileVersionId, type WorkerId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { workersUri } from "../../base/worker-storage.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, type FakeWorkerOptions, nodeToken, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;

describe("workers:// files", () => {
  let test: TestMaster;
  let workers: FakeWorker[] = [];
  afterEach(async () => {
    await Promise.all(workers.map((worker) => worker.close()));
    workers = [];
    await test.close();
  });

  const begin = async (copies = 2, healAfterMs = 150): Promise<void> => {
    const replication = { intervalMs: 10, healAfterMs, retryAfterMs: 200 };
    const limits = {
      jobs: { tickMs: 10 },
      replication,
      settleMaxMs: 50,
      deletions: { graceMs: 50, overwrittenGraceMs: 50 },
    };
    test = await TestMaster.start({ virtual: true, limits: { ...limits, housekeeping: { intervalMs: 20 } } });
    const options = { copies: String(copies) };
    await test.client.call(methods.mount, { path: "/runs", uri: workersUri, options });
  };
  const attach = async (id: string, options: Partial<FakeWorkerOptions> = {}): Promise<FakeWorker> => {
    const worker = await FakeWorker.attach(test, {
      id,
      beatsBy: test.clock,
      place: `c/r/z/${id}`,
      ...options,
    });
    workers.push(worker);
    return worker;
  };
  /** Writes a file as a client does. These workers have it when it is complete. */
  const write = async (path: string, keepers: readonly FakeWorker[], sizeBytes = 100): Promise<FileDescriptor> => {
    const { inodeId, contentVersion } = await test.client.call(methods.create, {
      path,
      forWriting: true,
      recursive: true,
    });
    const id = fileVersionId(inodeId, contentVersion);
    const file = { id, inodeId, contentVersion, path, sizeBytes, blockSizeBytes: 4096, pinned: true } as FileDescriptor;
    for (const worker of keepers) {
      worker.pinned.add(id);
      await worker.have(file);
    }
    await test.client.call(methods.complete, { inodeId, contentVersion, sizeBytes, etag: id, modifiedMs: 1 });
    return file;
  };
  const keepersOf = async (writer: FakeWorker, path: string, sizeBytes = 100) => {
    const { inodeId, contentVersion } = await test.client.call(methods.create, { path, forWriting: true });
    const node = test.connect(nodeToken);
    const { id: workerId, incarnation } = writer;
    const id = fileVersionId(inodeId, contentVersion);
    try {
      return await node.call(methods.keepers, { workerId, incarnation, id, sizeBytes });
    } finally {
      await node.close();
    }
  };
  const isKeptBy = (file: FileDescriptor, ...names: readonly string[]): Promise<unknown> =>
    test.until(`${names} keep it`, () => {
      const keeping = workers
        .filter(({ held, pinned }) => held.has(file.id) && pinned.has(file.id))
        .map(({ id }) => id);
      return keeping.length === names.length && names.every((name) => keeping.includes(name as WorkerId))
        ? true
        : undefined;
    });

  it("a leaving worker hands over its replicas at once", async () => {
    await begin(1, 600_000);
    const [w1] = [await attach("w1"), await attach("w2")];
    const file = await write("/runs/a", [w1]);
    w1.labels = { "headpond.dev/leaving": "true" };
    await w1.reattach();
    await test.until("w2 has it", () => workers[1]?.held.has(file.id));
  });

  it("are kept by workers with space, on other machines first", async () => {
    await begin(3);
    const writer = await attach("w1");
    await attach("beside", { place: "c/r/z/w1" });
    await attach("abroad", { place: "c/other/z/w9" });
    await attach("full", { capacityBytes: 99 });
    await assert.rejects(
      keepersOf(writer, "/runs/a"),
      /3 copies are wanted, and 2 workers have room for 100 B, of 3 in this region/,
    );
    await attach("w2");
    assert.deepEqual(await keepersOf(writer, "/runs/a"), { workers: ["w2", "beside"], needed: 2, wanted: 2 });
    assert.deepEqual((await keepersOf(writer, "/runs/a", 9)).workers.at(-1), "beside");
    await test.client.call(methods.replicas, { path: "/runs", min: 4, max: 4 });
    const more = await keepersOf(writer, "/runs/a", 9);
    assert.deepEqual([more.needed, more.wanted], [2, 3], "its writer does not wait for those that a target adds");
    await test.client.call(methods.drain, { worker: writer.id });
    assert.equal((await keepersOf(writer, "/runs/a", 9)).needed, 3, "what is on a drained worker does not count");
  });

  it("get another copy when a worker stays away, and release the surplus one when it is back", async () => {
    await begin();
    const [first, second] = [await attach("w1"), await attach("w2")];
    const file = await write("/runs/a", [first, second]);
    await attach("w3");
    await first.detach();
    await isKeptBy(file, "w1", "w2", "w3");
    await first.restart();
    await test.until("one worker releases it", () =>
      workers.filter(({ pinned }) => pinned.has(file.id)).length === 2 ? true : undefined,
    );
    assert.equal(workers.filter(({ held }) => held.has(file.id)).length, 3, "its bytes stay as long as there is room");
  });

  it("promote a cached copy to a replica before making a new one", async () => {
    await begin();
    const [first, second, reader] = [await attach("w1"), await attach("w2"), await attach("w3")];
    await attach("w4");
    const file = await write("/runs/a", [first, second]);
    await reader.have(file);
    await first.detach();
    await isKeptBy(file, "w1", "w2", "w3");
    assert.ok(!workers.some(({ orders }) => orders.some(({ kind }) => kind === "load")));
  });

  it("stay pinned regardless of users' pins and frees, until they are removed", async () => {
    await begin();
    const [first, second] = [await attach("w1"), await attach("w2")];
    const file = await write("/runs/a", [first, second]);
    await test.client.call(methods.pin, { path: "/runs/a", pinned: true });
    await test.client.call(methods.pin, { path: "/runs/a", pinned: false });
    const freed = await test.client.call(methods.free, { path: "/runs" });
    assert.deepEqual([freed.files, freed.skippedPinned], [0, 1]);
    await first.restart();
    await test.clock.sleep(100);
    const isReleased = workers.some(({ orders }) =>
      orders.some((order) => order.kind === "pin" && !order.pinned && order.versions.includes(file.id)),
    );
    assert.ok(!isReleased, "no worker is ever ordered to release it");
    await isKeptBy(file, "w1", "w2");
    await test.client.call(methods.remove, { path: "/runs/a" });
    await test.until("nobody has it any more", () => (first.held.size + second.held.size === 0 ? true : undefined));
  });

  it("that a writer abandons are dropped, and the previous content stays", async () => {
    await begin();
    const [first, second] = [await attach("w1"), await attach("w2")];
    const file = await write("/runs/a", [first, second]);
    const created = await test.client.call(methods.create, { path: "/runs/a", forWriting: true });
    const { inodeId, contentVersion } = created;
    const id = fileVersionId(inodeId, contentVersion);
    first.pinned.add(id);
    await first.have({ ...file, id, contentVersion });
    await test.clock.sleep(300);
    assert.ok(first.held.has(id), "its writer may still complete it");
    await test.client.call(methods.abandon, { inodeId, contentVersion });
    await test.until("it is dropped", () => (first.held.has(id) ? undefined : true));
    await isKeptBy(file, "w1", "w2");
  });

  it("have all their copies elsewhere before a worker is drained", async () => {
    await begin(2, 60_000);
    const [first, second] = [await attach("w1"), await attach("w2")];
    const file = await write("/runs/a", [first, second]);
    // A target that cannot be met holds up nothing.
    await test.client.call(methods.replicas, { path: "/runs", min: 9, max: 9 });
    const drain = (): Promise<DrainStatus> => test.client.call(methods.drain, { worker: first.id });
    assert.deepEqual([(await drain()).state, (await drain()).files], ["draining", 1]);
    await attach("w3");
    await isKeptBy(file, "w1", "w2", "w3");
    await test.until("it is drained", async () => ((await drain()).state === "drained" ? true : undefined));
  });

  it("are listed with their former workers when no worker has them, and return with one of them", async () => {
    await begin(1);
    const only = await attach("w1");
    const file = await write("/runs/a", [only]);
    await only.detach();
    const problem = async (): Promise<string> =>
      ((await test.client.call(methods.clusterStatus, {})).masters[0]?.problems ?? []).join();
    await test.until("it is said", async () =>
      /^\/runs\/a \(100 B\) is on no live worker.*start w1/.test(await problem()) ? true : undefined,
    );
    await assert.rejects(
      test.client.call(methods.open, { path: "/runs/a" }),
      /\/runs\/a is stored only on workers that are offline.*w1 had it last/,
    );
    await test.clock.sleep(200);
    assert.equal((await test.client.call(methods.stat, { path: "/runs/a" })).status.sizeBytes, 100);
    await only.restart();
    await test.until("all is well", async () => ((await problem()) === "" ? true : undefined));
    assert.deepEqual((await test.client.call(methods.open, { path: "/runs/a" })).holders, ["w1"]);
    assert.equal(file.path, "/runs/a");
  });

  it("do not share their bytes with files of a store", async () => {
    await begin(1);
    const digest = { algorithm: "sha256" as const, value: "a".repeat(64) };
    const worker = await attach("w1");
    const complete = async (path: string) => {
      const { inodeId, contentVersion } = await test.client.call(methods.create, { path, forWriting: true });
      await test.client.call(methods.complete, {
        inodeId,
        contentVersion,
        sizeBytes: 5 * MiB,
        etag: path,
        modifiedMs: 1,
        digest,
      });
      return (await test.client.call(methods.open, { path }).catch(() => undefined))?.file.id ?? "lost";
    };
    await test.mount();
    const stored = await complete("/m/a");
    await worker.have({ id: stored, sizeBytes: 5 * MiB, blockSizeBytes: 4 * MiB } as FileDescriptor);
    assert.equal(await complete("/runs/a"), "lost", "the bytes of the other file may go at any time");
  });
});
