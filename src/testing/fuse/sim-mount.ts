/**
 * One writable mount in a simulation: the product's protocol code between a simulated kernel and a simulated cluster.
 * Its servers are stopped, or killed at any use of the device, the spool, the cluster or their tables.
 */

import assert from "node:assert/strict";
import { HeadpondError } from "../../base/errors.ts";
import { rootPath } from "../../base/path.ts";
import type { Random } from "../../base/random.ts";
import { StateTables, stateBytes, type Table } from "../../gateway/fuse/mount-state.ts";
import { NamespaceTree } from "../../gateway/fuse/namespace-tree.ts";
import { Nodes } from "../../gateway/fuse/nodes.ts";
import type { ContentSource } from "../../gateway/fuse/open-files.ts";
import { bytesReply } from "../../gateway/fuse/replies.ts";
import { RequestSlots } from "../../gateway/fuse/request-slots.ts";
import { Session, type ThreadInfo } from "../../gateway/fuse/session.ts";
import { contentOf } from "../../gateway/fuse/tree.ts";
import type { EarlyUploadPool } from "../../gateway/fuse/write/early-upload.ts";
import type { KeeperHelp } from "../../gateway/fuse/write/keeper-help.ts";
import { type SpoolSpace, unmanagedSpace } from "../../gateway/fuse/write/spool.ts";
import { WritableFileSystem } from "../../gateway/fuse/write/writable-file-system.ts";
import type { DiskFile } from "../../io/disk/disk.ts";
import { silentLogger } from "../../io/logger.ts";
import type { ManualClock } from "../memory/manual-clock.ts";
import { MemoryDisk } from "../memory/memory-disk.ts";
import { memoryOf, smallLayout } from "./mount-simulator.ts";
import { SimKernel } from "./sim-kernel.ts";
import type { SimNamespace } from "./sim-namespace.ts";
import { tooLargeBytes } from "./sim-writer.ts";

export type WriteFaults = {
  /** The chance that a server dies at one point. */
  readonly killChance: number;
  /** A planted bug: the next server finds an empty spool. */
  readonly losesSpool?: boolean;
  readonly onEarlyUpload?: (outcome: string) => void;
};

export type MountProduct = { readonly WritableFileSystem: typeof WritableFileSystem; readonly Session: typeof Session };

export type SimMountParts = WriteFaults & {
  readonly id: string;
  readonly clock: ManualClock;
  readonly random: Random;
  readonly namespace: SimNamespace;
  readonly directWrites: boolean;
  /** Set to run a copy with a planted bug. */
  readonly product?: MountProduct | undefined;
  readonly describeThread?: (pid: number) => ThreadInfo;
  /** By default each thread is a process, with one descriptor for each open. */
  readonly keeper?: Partial<KeeperHelp>;
  readonly expire?: (parent: number, name: string) => void;
};

type Server = {
  readonly fileSystem: WritableFileSystem;
  readonly session: Session;
  readonly account: { reservedBytes: number };
  readonly earlyUploads: EarlyUploadPool;
  kill(): void;
};

export const earlyUploadsMax = 2;
export const spoolPath = "/spool";

const layout = { ...smallLayout, largeWritesMax: 2 };
const timeoutMs = 3_600_000;
const nothing = (): void => {};

export class SimMount {
  readonly kernel = new SimKernel();
  readonly disk = new MemoryDisk();
  server: Server | undefined;
  replacedCount = 0;
  readonly #parts: SimMountParts;
  #state: Buffer;

  constructor(parts: SimMountParts) {
    this.#parts = parts;
    this.#state = Buffer.alloc(stateBytes(layout));
  }

  /** Starts a server if there is none. Then it may read requests, or be stopped. */
  async step(): Promise<void> {
    const { random, namespace } = this.#parts;
    if (this.server === undefined) {
      for (const path of [spoolPath, "/cache"]) await this.disk.makeDirectory(path);
      await this.#startServer();
    }
    if (random.chance(0.7)) this.kernel.poll();
    if (!namespace.isCalm && random.chance(0.01)) await this.#stopServer();
  }

  async #stopServer(): Promise<void> {
    const server = this.server;
    if (server === undefined) return;
    let isStopped = false;
    void server.session
      .stop()
      .then(() => server.fileSystem.stop())
      .then(() => (isStopped = true));
    while (!isStopped && this.server === server) {
      this.#parts.namespace.delayed.shift()?.();
      await this.#parts.clock.advance(1);
    }
    if (this.server !== server) return;
    assert.equal(server.account.reservedBytes, 0, "a server that stops releases its space");
    server.kill();
  }

  async #startServer(): Promise<void> {
    const memory = memoryOf(this.#state);
    const clock = this.#parts.clock;
    const { product = { WritableFileSystem, Session } } = this.#parts;
    let isDead = false;
    let isRunning = false;
    const kill = (): void => {
      // The dead server keeps running, on a private copy of the state.
      this.#state = Buffer.from(this.#state);
      this.server = undefined;
      this.replacedCount++;
      isDead = true;
      device.kill();
    };
    const survives = (): boolean => {
      if (isRunning && !isDead && !this.#parts.namespace.isCalm && this.#parts.random.chance(this.#parts.killChance))
        kill();
      return !isDead;
    };
    const device = this.kernel.device(survives);
    if (this.#parts.losesSpool === true) {
      for (const name of await this.disk.list(spoolPath)) await this.disk.unlink(`${spoolPath}/${name}`);
    }
    const state = new MortalTables(memory, layout).diesUnless(survives);
    const access = this.#parts.namespace.accessFor(survives);
    const account = { reservedBytes: 0 };
    const earlyUploads = { freeCount: earlyUploadsMax, stepBytes: 4096 };
    const fileSystem = new product.WritableFileSystem({
      ...{
        clock,
        state,
        access,
        mountId: this.#parts.id,
        root: rootPath,
        directWrites: this.#parts.directWrites,
        expire: this.#parts.expire ?? nothing,
        report: nothing,
      },
      keeper: {
        processOf: async (pid) => pid,
        hasOpen: async () => false,
        invalidate: async () => {},
        ...this.#parts.keeper,
      },
      nodes: new Nodes(state, 0),
      tree: new NamespaceTree(rootPath, access),
      contents: this.#contents(),
      spools: { disk: fenced(this.disk, survives), path: spoolPath, space: this.#space(account) },
      earlyUploads,
      metrics: {
        ...{ opened: nothing, writtenBytes: nothing, published: nothing, publishFailed: nothing },
        earlyUploadEnded: (outcome) => this.#parts.onEarlyUpload?.(outcome),
      },
      options: { uid: 0, gid: 0, cacheMs: 1000, timeoutMs },
      space: () => ({ totalBytes: 0, freeBytes: 0 }),
    });
    const session = new product.Session({
      ...{ device, clock, timeoutMs, logger: silentLogger, operations: fileSystem, onEnded: nothing },
      slots: new RequestSlots(memory, layout),
      metrics: { answered: nothing },
      describeThread: async (pid) => this.#parts.describeThread?.(pid) ?? { name: "trainer", isDying: false },
    });
    await fileSystem.drafts.resume();
    this.server = { fileSystem, session, account, earlyUploads, kill };
    isRunning = true;
    session.start();
    fileSystem.drafts.publishClosed();
  }

  #space(account: Server["account"]): SpoolSpace {
    const take = async (bytes: number): Promise<void> => void (account.reservedBytes += bytes);
    return {
      ...unmanagedSpace(this.disk, spoolPath),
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
          const bytes = this.#parts.namespace.contents.get(contentOf(opened).content) ?? assert.fail("no such content");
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
