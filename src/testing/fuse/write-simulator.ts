/**
 * Runs the protocol code of a writable mount against models of the kernel and the cluster, from a seed. Processes write,
 * truncate, rename and remove, while the cluster fails and lags, and servers are stopped, or killed at any use of the
 * device, the spool, the cluster or their tables. No call may fail, a file is committed only whole, with its mode, and
 * when its writer asks for it, a spool that the cache has linked never changes, and nothing is left at the end.
 */

import assert from "node:assert/strict";
import { HeadpondError } from "../../base/errors.ts";
import { rootPath } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { StateTables, stateBytes, type Table } from "../../gateway/fuse/mount-state.ts";
import { NamespaceTree } from "../../gateway/fuse/namespace-tree.ts";
import { Nodes } from "../../gateway/fuse/nodes.ts";
import type { ContentSource } from "../../gateway/fuse/open-files.ts";
import { bytesReply } from "../../gateway/fuse/replies.ts";
import { RequestSlots } from "../../gateway/fuse/request-slots.ts";
import { Session } from "../../gateway/fuse/session.ts";
import { contentOf } from "../../gateway/fuse/tree.ts";
import type { EarlyUploadPool } from "../../gateway/fuse/write/early-upload.ts";
import { type SpoolSpace, unmanagedSpace } from "../../gateway/fuse/write/spool.ts";
import { WritableFileSystem } from "../../gateway/fuse/write/writable-file-system.ts";
import { type DiskFile, readFully } from "../../io/disk/disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../io/memory/manual-clock.ts";
import { MemoryDisk } from "../../io/memory/memory-disk.ts";
import { memoryOf, smallLayout } from "./mount-simulator.ts";
import { opcodes, SimKernel, words } from "./sim-kernel.ts";
import { SimNamespace } from "./sim-namespace.ts";
import { SimWriter, tooLargeBytes } from "./sim-writer.ts";

export type WriteFaults = {
  /** The chance that a server dies at one point. */
  readonly killChance: number;
  /** A planted bug: the next server finds an empty spool. */
  readonly losesSpool?: boolean;
  readonly onEarlyUpload?: (outcome: string) => void;
};

type Server = {
  readonly fileSystem: WritableFileSystem;
  readonly session: Session;
  readonly account: { reservedBytes: number };
  readonly earlyUploads: EarlyUploadPool;
  kill(): void;
};

const layout = { ...smallLayout, largeWritesMax: 2 };
const [writerCount, filesPerWriter, stepsMax] = [4, 6, 20_000];
const earlyUploadsMax = 2;
const spoolPath = "/spool";
const timeoutMs = 3_600_000;
const nothing = (): void => {};

/** Throws if an invariant is violated. Returns how many servers were replaced. */
export function simulateWrites(seed: number, faults: WriteFaults): Promise<number> {
  return new WriteSimulation(seed, faults).run();
}

class WriteSimulation {
  readonly #random: Random;
  readonly #faults: WriteFaults;
  readonly #clock = new ManualClock();
  readonly #kernel = new SimKernel();
  readonly #disk = new MemoryDisk();
  readonly #namespace: SimNamespace;
  readonly #writers: readonly SimWriter[];
  readonly #violations: string[] = [];
  #state = Buffer.alloc(stateBytes(layout));
  #server: Server | undefined;
  #replaced = 0;

  constructor(seed: number, faults: WriteFaults) {
    const random = (this.#random = new Random(seed));
    this.#faults = faults;
    const namespace = (this.#namespace = new SimNamespace(random, (path, { bytes, mode }) => {
      const allowed = this.#writers[Number(path[1])]?.mayCommit;
      if (allowed?.bytes.equals(bytes) !== true || allowed.mode !== mode) this.#violations.push(path);
    }));
    const parts = { kernel: this.#kernel, namespace, random, nextStep: () => this.#clock.sleep(1) };
    this.#writers = Array.from({ length: writerCount }, (_, i) => new SimWriter(parts, `${i}`));
  }

  async run(): Promise<number> {
    for (const path of [spoolPath, "/cache"]) await this.#disk.makeDirectory(path);
    await this.#drive(Promise.all(this.#writers.map((writer) => writer.run(filesPerWriter))));
    this.#namespace.isCalm = true;
    await this.#drive(this.#kernel.call(opcodes.getattr, 1, words(0, 0)));
    const { fileSystem, account, earlyUploads } = this.#server as Server;
    await this.#drive(fileSystem.drafts.settled());
    assert.deepEqual([...this.#namespace.inodes.keys()], ["/"]);
    assert.deepEqual(
      [
        fileSystem.drafts.counts.handles,
        account.reservedBytes,
        earlyUploads.freeCount,
        await this.#disk.list(spoolPath),
      ],
      [0, 0, earlyUploadsMax, []],
    );
    for (const [path, bytes] of this.#namespace.linked) {
      const cached = Buffer.alloc(bytes.length + 1);
      const count = await readFully(await this.#disk.open(path, "read"), cached, 0);
      assert.ok(cached.subarray(0, count).equals(bytes), "a spool was changed after the cache had linked it");
    }
    // A server that is killed between its bookkeeping and its reply leaves a lookup behind.
    if (this.#faults.killChance === 0) assert.equal(fileSystem.reads.nodes.size, 1);
    return this.#replaced;
  }

  async #drive(work: Promise<unknown>): Promise<void> {
    const [random, { delayed }] = [this.#random, this.#namespace];
    let isDone = false;
    const finish = (): boolean => (isDone = true);
    void work.then(finish, finish);
    for (let step = 0; !isDone; step++) {
      assert.ok(step < stepsMax, "a call never got its reply");
      assert.deepEqual(
        this.#violations,
        [],
        "a file was committed in part, without its mode, or when its writer had not asked for it",
      );
      if (this.#server === undefined) await this.#startServer();
      if (random.chance(0.7)) this.#kernel.poll();
      delayed.splice(random.uint32() % (delayed.length || 1), 1)[0]?.();
      if (!this.#namespace.isCalm && random.chance(0.01)) await this.#stopServer();
      await this.#clock.advance(10);
    }
    await work;
  }

  async #stopServer(): Promise<void> {
    const server = this.#server;
    if (server === undefined) return;
    let isStopped = false;
    void server.session
      .stop()
      .then(() => server.fileSystem.stop())
      .then(() => (isStopped = true));
    while (!isStopped && this.#server === server) {
      this.#namespace.delayed.shift()?.();
      await this.#clock.advance(1);
    }
    if (this.#server !== server) return;
    assert.equal(server.account.reservedBytes, 0, "a server that stops releases its space");
    server.kill();
  }

  async #startServer(): Promise<void> {
    const [memory, clock] = [memoryOf(this.#state), this.#clock];
    let [isDead, isRunning] = [false, false];
    const kill = (): void => {
      // The dead server runs on, with memory that nobody else sees.
      this.#state = Buffer.from(this.#state);
      this.#server = undefined;
      this.#replaced++;
      isDead = true;
      device.kill();
    };
    const survives = (): boolean => {
      if (isRunning && !isDead && !this.#namespace.isCalm && this.#random.chance(this.#faults.killChance)) kill();
      return !isDead;
    };
    const device = this.#kernel.device(survives);
    if (this.#faults.losesSpool === true) {
      for (const name of await this.#disk.list(spoolPath)) await this.#disk.unlink(`${spoolPath}/${name}`);
    }
    const state = new MortalTables(memory, layout).diesUnless(survives);
    const access = this.#namespace.accessFor(survives);
    const account = { reservedBytes: 0 };
    const earlyUploads = { freeCount: earlyUploadsMax, stepBytes: 4096 };
    const fileSystem = new WritableFileSystem({
      ...{
        clock,
        state,
        access,
        mountId: "mount",
        root: rootPath,
        directWrites: true,
        expire: nothing,
        report: nothing,
      },
      nodes: new Nodes(state, 0),
      tree: new NamespaceTree(rootPath, access),
      contents: this.#contents(),
      spools: { disk: fenced(this.#disk, survives), path: spoolPath, space: this.#space(account) },
      earlyUploads,
      metrics: {
        ...{ opened: nothing, writtenBytes: nothing, published: nothing, publishFailed: nothing },
        earlyUploadEnded: (outcome) => this.#faults.onEarlyUpload?.(outcome),
      },
      options: { uid: 0, gid: 0, cacheMs: 1000, timeoutMs },
      space: () => ({ totalBytes: 0, freeBytes: 0 }),
    });
    const session = new Session({
      ...{ device, clock, timeoutMs, logger: silentLogger, operations: fileSystem, onEnded: nothing },
      slots: new RequestSlots(memory, layout),
      metrics: { answered: nothing },
      describeThread: async () => ({ name: "trainer", isDying: false }),
    });
    await fileSystem.drafts.resume();
    this.#server = { fileSystem, session, account, earlyUploads, kill };
    isRunning = true;
    session.start();
    fileSystem.drafts.publishClosed();
  }

  #space(account: Server["account"]): SpoolSpace {
    const take = async (bytes: number): Promise<void> => void (account.reservedBytes += bytes);
    return {
      ...unmanagedSpace(this.#disk, spoolPath),
      reserve: (bytes) =>
        bytes > tooLargeBytes / 2 ? Promise.reject(new HeadpondError("no-space", "full")) : take(bytes),
      recover: take,
      release: (bytes) => void take(-bytes),
    };
  }

  #contents(): ContentSource {
    return {
      open: (opened) => ({
        read: async (position, lengthBytes) => {
          const bytes = this.#namespace.contents.get(contentOf(opened).content) ?? assert.fail("no such content");
          return { reply: bytesReply(bytes.subarray(position, position + lengthBytes)) };
        },
        openBacking: async () => undefined,
        preserve: async () => {},
        close: nothing,
      }),
      closeBacking: async () => {},
    };
  }
}

/** Tables whose server can die after each change. */
class MortalTables extends StateTables {
  #survives = (): boolean => true;

  diesUnless(survives: () => boolean): this {
    this.#survives = survives;
    return this;
  }

  override table<Key extends string | number, Value>(name: string): Table<Key, Value> {
    const table = super.table<Key, Value>(name);
    return {
      rows: table.rows,
      set: (key, value) => {
        table.set(key, value);
        this.#survives();
      },
      delete: (key) => {
        table.delete(key);
        this.#survives();
      },
    };
  }
}

/** A disk, and the files that it opens, which a dead server can no longer use. */
function fenced<T extends object>(target: T, survives: () => boolean): T {
  const get = (_: T, name: string | symbol): unknown => {
    const member: unknown = Reflect.get(target, name);
    if (typeof member !== "function") return member;
    return (...args: unknown[]): unknown => {
      const call = (): unknown => {
        if (!survives()) throw new Error("the server is dead");
        return member.apply(target, args);
      };
      if (String(name).endsWith("Sync")) return call();
      const result = new Promise((resolve) => resolve(call()));
      return name === "open" ? result.then((file) => fenced(file as DiskFile, survives)) : result;
    };
  };
  return new Proxy(target, { get });
}
