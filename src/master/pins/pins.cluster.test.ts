/**
 * Random histories of pins, renames, rollouts, frees, restarts and new leaders, on a real master in virtual time. At
 * rest every pin bit matches its reasons, and no order ever takes a replica or an uncommitted write that is needed.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import { ignoring } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type FileVersionId, fileVersionId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { workersUri } from "../../base/worker-storage.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { WorkersUnderStore } from "../../under-store/workers.ts";

const { methods } = masterService;
const copies = 2;
const directories = ["/m/a", "/m/b", "/runs/a", "/runs/b"];

type File = { descriptor: FileDescriptor; directory: string; readonly name: string };

class History {
  readonly steps: string[] = [];
  readonly workers: FakeWorker[] = [];
  readonly #master: TestMaster;
  readonly #random: Random;
  readonly #files: File[] = [];
  readonly #uncommitted: File[] = [];
  readonly #pinned = new Set<string>();
  readonly #violations: string[] = [];
  #newest = 0;
  /** The files of the version that the policy must keep, while no rollout is under way. */
  #retained: readonly FileVersionId[] = [];

  constructor(master: TestMaster, seed: number) {
    this.#master = master;
    this.#random = new Random(seed);
  }

  async begin(): Promise<void> {
    const { client, memory } = this.#master;
    await this.#master.mount({ sync: "200ms" });
    await client.call(methods.mount, { path: "/runs", uri: workersUri, options: { copies: String(copies) } });
    for (const id of ["w1", "w2", "w3", "w4"]) await this.#attach(id);
    for (const key of ["a/README", "b/README", "a/1", "a/2", "a/3"]) memory.put(key, Buffer.from(key));
    await client.call(methods.stat, { path: "/m/b/README" });
    for (const name of ["1", "2", "3"]) {
      const { file } = await client.call(methods.open, { path: `/m/a/${name}` });
      this.#files.push({ descriptor: file, directory: "/m/a", name });
    }
    for (const path of ["/runs/a", "/runs/b"]) await client.call(methods.mkdir, { path });
    await client.call(methods.setPolicy, { name: "chat", match: ["/m/chat"], to: "all", freeAfterMs: 0 });
  }

  /** Its pin orders take effect after a delay, and are checked when they do. */
  async #attach(id: string): Promise<void> {
    const worker = await FakeWorker.attach(this.#master, { id, place: `c/r/z/${id}` });
    const pin = worker.pin.bind(worker);
    worker.pin = async (versions, pinned) => {
      await this.#master.clock.sleep(this.#random.pick([0, 0, 30]));
      const needed = versions.filter((version) => !pinned && this.#isNeeded(version, worker));
      this.#violations.push(...needed.map((version) => `${id} was told to unpin ${version}`));
      await pin(versions, pinned);
    };
    this.workers.push(worker);
  }

  #isNeeded(id: FileVersionId, worker: FakeWorker): boolean {
    if (this.#retained.includes(id) || this.#uncommitted.some(({ descriptor }) => descriptor.id === id)) return true;
    const isStored = this.#files.some((file) => file.descriptor.id === id && file.directory.startsWith("/runs"));
    return isStored && this.#pinning(id).filter((other) => other !== worker).length < copies;
  }

  #pinning(id: FileVersionId): FakeWorker[] {
    return this.workers.filter(({ held, pinned }) => held.has(id) && pinned.has(id));
  }

  async step(): Promise<void> {
    const { client, clock } = this.#master;
    const random = this.#random;
    const [file, worker, directory] = [random.pick(this.#files), random.pick(this.workers), random.pick(directories)];
    const actions = {
      read: () => worker.have(file.descriptor),
      readEverywhere: () => Promise.all(this.workers.map((each) => each.have(file.descriptor))),
      togglePin: () => {
        if (!this.#pinned.delete(directory)) this.#pinned.add(directory);
        return client.call(methods.pin, { path: directory, pinned: this.#pinned.has(directory) });
      },
      rename: async () => {
        const from = `${file.directory}/${file.name}`;
        file.directory = file.directory.replace(/.$/, (last) => (last === "a" ? "b" : "a"));
        const to = `${file.directory}/${file.name}`;
        await client.call(methods.rename, { from, to });
        // A bucket renames by copying, which makes a new version.
        if (to.startsWith("/m")) file.descriptor = (await client.call(methods.open, { path: to })).file;
      },
      free: () => client.call(methods.free, { path: directory }).catch(ignoring("not-found")),
      write: () => this.#write(),
      rollOut: () => this.#rollOut(),
      restartWorker: async () => {
        await worker.detach();
        await clock.sleep(random.pick([0, 1200]));
        await worker.restart();
      },
      newLeader: async () => {
        await this.#master.restart();
        for (const each of this.workers) await each.reattach();
      },
    };
    const [name, action] = random.pick(Object.entries(actions));
    this.steps.push(`${name} (${file.descriptor.id}, ${worker.id}, ${directory})`);
    await action();
    await clock.sleep(random.pick([0, 0, 10, 300]));
    assert.deepEqual(this.#violations, []);
  }

  /** Commits the previous write, and begins the next. */
  async #write(): Promise<void> {
    const { client } = this.#master;
    for (const file of this.#uncommitted.splice(0)) {
      const { id, inodeId, contentVersion, sizeBytes } = file.descriptor;
      this.#files.push(file);
      await client.call(methods.complete, { inodeId, contentVersion, sizeBytes, etag: id, modifiedMs: 1 });
    }
    const name = `step-${this.steps.length}`;
    const path = `/runs/a/${name}`;
    const { inodeId, contentVersion } = await client.call(methods.create, { path, forWriting: true });
    const id = fileVersionId(inodeId, contentVersion);
    const descriptor = { id, inodeId, contentVersion, path, sizeBytes: 100, blockSizeBytes: 4096 } as FileDescriptor;
    this.#uncommitted.push({ descriptor, directory: "/runs/a", name });
    for (const worker of this.workers.slice(this.#random.pick([0, 1, 2])).slice(0, copies)) {
      worker.pinned.add(id);
      await worker.have(descriptor);
    }
  }

  #rollOut(): void {
    this.#retained = [];
    const version = `chat/v${++this.#newest}`;
    this.#master.memory.put(`${version}/config.json`, Buffer.from("{}"));
    this.#master.memory.put(`${version}/model.safetensors`, Buffer.from(`weights of ${version}`));
  }

  async checkAtRest(): Promise<void> {
    await this.#master.clock.sleep(3000);
    assert.deepEqual(this.#violations, []);
    for (const { descriptor, directory, name } of this.#files) {
      const holders = this.workers.filter(({ held }) => held.has(descriptor.id)).length;
      const replicas = directory.startsWith("/runs") ? copies : 0;
      const wanted = this.#pinned.has(directory) ? Math.max(holders, replicas) : replicas;
      assert.equal(this.#pinning(descriptor.id).length, wanted, `pins of ${directory}/${name} (${descriptor.id})`);
    }
    const newest = ["config.json", "model.safetensors"].map((name) => `/m/chat/v${this.#newest}/${name}`);
    for (const { held, pinned } of this.workers) {
      const files = [...held.values()].map(({ file }) => file);
      const retained = files.filter(({ id, path }) => pinned.has(id) && path.startsWith("/m/chat"));
      assert.deepEqual(retained.map(({ path }) => path).sort(), this.#newest === 0 ? [] : newest);
      this.#retained = retained.map(({ id }) => id);
    }
  }
}

for (let seed = 1; seed <= 6; seed++) {
  test(`pin bits follow their reasons, and needed replicas stay pinned (seed ${seed})`, async (context) => {
    const replication = { intervalMs: 100, healAfterMs: 500, retryAfterMs: 300 };
    const limits = { replication, settleMaxMs: 100, publishing: { quietMs: 50, retryMs: 100 } };
    const master: TestMaster = await TestMaster.start({
      virtual: true,
      limits,
      openUnderStore: async (uri) => (uri === workersUri ? new WorkersUnderStore(master) : master.store),
    });
    const history = new History(master, seed);
    try {
      await history.begin();
      for (let step = 1; step <= 60; step++) {
        await history.step();
        if (step % 10 === 0) await history.checkAtRest();
      }
    } catch (error) {
      context.diagnostic(history.steps.join("\n"));
      throw error;
    } finally {
      await Promise.all(history.workers.map((worker) => worker.close()));
      await master.close();
    }
  });
}

test("a policy pins copies only within its placement, also after that has changed", async () => {
  const master = await TestMaster.start({ virtual: true });
  await master.mount();
  master.memory.put("chat/config.json", Buffer.from("{}"));
  master.memory.put("chat/model.safetensors", Buffer.from("weights of chat/v1"));
  const workers = await Promise.all(["w1", "w2"].map((id) => FakeWorker.attach(master, { id })));
  try {
    await master.client.call(methods.load, { path: "/m/chat", to: "all" });
    for (const { id } of workers) {
      await master.client.call(methods.setPolicy, { name: "chat", match: ["/m/chat"], to: `worker=${id}` });
      await master.until(`only ${id} pins it`, () =>
        workers.every((each) => each.pinned.size === (each.id === id ? 2 : 0)),
      );
    }
  } finally {
    await Promise.all(workers.map((worker) => worker.close()));
    await master.close();
  }
});

test("a free reaches a worker that was restarting, except for what has been pinned since", async () => {
  const master = await TestMaster.start({ virtual: true });
  await master.mount();
  for (const key of ["a", "b"]) master.memory.put(key, Buffer.from(key));
  const worker = await FakeWorker.attach(master, { id: "w1" });
  try {
    const { file: a } = await master.client.call(methods.open, { path: "/m/a" });
    const { file: b } = await master.client.call(methods.open, { path: "/m/b" });
    for (const file of [a, b]) await worker.have(file);
    await worker.detach();
    await master.clock.sleep(100);
    assert.equal((await master.client.call(methods.free, { path: "/m" })).files, 2);
    await master.client.call(methods.pin, { path: "/m/b", pinned: true });
    await worker.restart();
    await master.until("a is freed", () => !worker.held.has(a.id));
    assert.ok(worker.held.has(b.id));
  } finally {
    await worker.close();
    await master.close();
  }
});

test("a free waits for the report of a restarted worker, but not for one that never reports", async () => {
  const master = await TestMaster.start({ virtual: true });
  await master.mount();
  master.memory.put("a", Buffer.from("a"));
  const worker = await FakeWorker.attach(master, { id: "w1" });
  const free = async (): Promise<number> => (await master.client.call(methods.free, { path: "/m" })).files;
  try {
    const { file } = await master.client.call(methods.open, { path: "/m/a" });
    await worker.have(file);
    await worker.restart(async () => assert.equal(await free(), 0));
    let freed: Promise<number> | undefined;
    await worker.restart(() => {
      freed = free();
      return master.clock.sleep(500);
    });
    assert.equal(await freed, 1);
    await master.until("it is freed", () => !worker.held.has(file.id));
  } finally {
    await worker.close();
    await master.close();
  }
});
