/**
 * Runs the protocol code of a FUSE mount against a model of the kernel, from a seed. Processes open, read and list
 * while files are replaced, the cluster fails and lags, the keeper is away, and servers are stopped or killed at any
 * use of the device. No call may fail or return stale or foreign bytes, the kernel's rules for passthrough must hold,
 * and nothing may stay open at the end.
 */

import assert from "node:assert/strict";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { Random } from "../../base/random.ts";
import { KiB } from "../../base/units.ts";
import { FileSystem } from "../../gateway/fuse/file-system.ts";
import { type StateLayout, StateTables, stateBytes } from "../../gateway/fuse/mount-state.ts";
import { Nodes } from "../../gateway/fuse/nodes.ts";
import type { ContentSource } from "../../gateway/fuse/open-files.ts";
import { errno } from "../../gateway/fuse/protocol.ts";
import { bytesReply } from "../../gateway/fuse/replies.ts";
import { RequestSlots } from "../../gateway/fuse/request-slots.ts";
import { Session } from "../../gateway/fuse/session.ts";
import type { Entry, Tree } from "../../gateway/fuse/tree.ts";
import type { SharedMemory } from "../../io/fuse/memory-file.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../memory/manual-clock.ts";
import { type KernelReply, opcodes, SimKernel, words } from "./sim-kernel.ts";

export type MountFaults = {
  /** The chance that a server dies at one use of the device. */
  readonly killChance: number;
  /** A planted bug: the next server loses the requests that were read. */
  readonly losesRequests?: boolean;
};

/** Small, so that slots run out and the log is compacted. */
export const smallLayout: StateLayout = {
  requestsMax: 4,
  largeWritesMax: 0,
  logBytesMax: 128 * KiB,
  growthBytesMin: 2 * KiB,
};

const processCount = 6;
const callsPerProcess = 12;
const stepsMax = 20_000;
const lastingNames = Array.from({ length: 9 }, (_, i) => `file-${i}`);
const temporaryNames = lastingNames.map((name) => `${name}-passing`);
const root = 1;

export function memoryOf(bytes: Buffer): SharedMemory {
  return {
    bytes: (offset, length) => bytes.subarray(offset, offset + length),
    discard: (offset, length) => void bytes.fill(0, offset, offset + length),
  };
}

type Server = { readonly fileSystem: FileSystem; readonly session: Session; readonly held: Set<object>; kill(): void };

/** Throws if an invariant is violated. Returns how many servers were replaced. */
export function simulateMount(seed: number, faults: MountFaults): Promise<number> {
  return new MountSimulation(seed, faults).run();
}

class MountSimulation {
  readonly #random: Random;
  readonly #faults: MountFaults;
  readonly #clock = new ManualClock();
  readonly #kernel = new SimKernel();
  /** The store: each name's current version. */
  readonly #versions = new Map(lastingNames.map((name) => [name, 1]));
  /** Cluster calls, which the scheduler ends in any order. */
  readonly #delayed: (() => void)[] = [];
  /** The kernel's view: lookup counts, cached names, nodes in use by a call, and how each open handle is read. */
  readonly #lookups = new Map<number, number>();
  readonly #names = new Map<string, { readonly node: number; readonly untilMs: number }>();
  readonly #inUse: number[] = [];
  readonly #handles = new Map<number, { readonly node: number; readonly backingId: number }>();
  readonly #backings = new Set<number>();
  #lastBacking = 0;
  #state = Buffer.alloc(stateBytes(smallLayout));
  #server: Server | undefined;
  #replaced = 0;
  #isCalm = false;

  constructor(seed: number, faults: MountFaults) {
    this.#random = new Random(seed);
    this.#faults = faults;
  }

  async run(): Promise<number> {
    await this.#drive(Promise.all(Array.from({ length: processCount }, () => this.#process())));
    this.#isCalm = true;
    this.#kernel.send(opcodes.batchForget, 0, words(this.#lookups.size, ...[...this.#lookups].flat()));
    await this.#drive(this.#kernel.call(opcodes.getattr, root, words(0, 0)));
    const { fileSystem, session, held } = this.#server as Server;
    // No process waits for a request that a killed server has answered and its successor runs again.
    while (this.#delayed.length > 0) {
      this.#delayed.shift()?.();
      await this.#clock.advance(1);
    }
    fileSystem.files.closeUnusedBackings();
    await this.#clock.advance(1);
    assert.deepEqual(fileSystem.files.counts, { passthrough: 0, cached: 0 }, "every handle is closed");
    assert.deepEqual([held.size, fileSystem.directories.size, session.waitingCount], [0, 0, 0]);
    // A server that is killed between its bookkeeping and its reply leaves a lookup or a backing file behind.
    if (this.#faults.killChance === 0) assert.deepEqual([fileSystem.nodes.size, this.#backings.size], [1, 0]);
    return this.#replaced;
  }

  async #drive(work: Promise<unknown>): Promise<void> {
    const random = this.#random;
    let isDone = false;
    const settled = work.then(
      () => (isDone = true),
      () => (isDone = true),
    );
    for (let step = 0; !isDone; step++) {
      assert.ok(step < stepsMax, "a call never got its reply");
      if (this.#server === undefined) this.#startServer();
      if (random.chance(0.7)) this.#kernel.poll();
      if (random.chance(0.7)) this.#delayed.splice(random.uint32() % (this.#delayed.length || 1), 1)[0]?.();
      if (!this.#isCalm) await this.#disturb();
      await this.#clock.advance(10);
    }
    await settled;
    await work;
  }

  async #disturb(): Promise<void> {
    const random = this.#random;
    const name = random.pick([...lastingNames, ...temporaryNames]);
    if (random.chance(0.3)) {
      if (temporaryNames.includes(name) && this.#versions.has(name)) this.#versions.delete(name);
      else this.#versions.set(name, (this.#versions.get(name) ?? 0) + 1);
    }
    const node = this.#names.get(name)?.node ?? [...this.#lookups.keys()].at(-1);
    if (node !== undefined && !this.#inUse.includes(node) && random.chance(0.3)) {
      this.#kernel.send(opcodes.forget, node, words(this.#lookups.get(node) ?? 0));
      this.#lookups.delete(node);
      for (const [cached, entry] of this.#names) if (entry.node === node) this.#names.delete(cached);
    }
    const server = this.#server;
    if (server === undefined || !random.chance(0.01)) return;
    const stopped = server.session.stop();
    let isStopped = false;
    void stopped.then(() => (isStopped = true));
    while (!isStopped) {
      this.#delayed.shift()?.();
      await this.#clock.advance(1);
    }
    server.fileSystem.files.stop();
    if (this.#server === server) server.kill();
  }

  #startServer(): void {
    const memory = memoryOf(this.#state);
    const clock = this.#clock;
    let isDead = false;
    const kill = (): void => {
      // The dead server keeps running, on a private copy of the state.
      this.#state = Buffer.from(this.#state);
      this.#server = undefined;
      this.#replaced++;
      isDead = true;
      device.kill();
    };
    const device = this.#kernel.device(() => {
      if (!this.#isCalm && this.#random.chance(this.#faults.killChance)) kill();
      return !isDead;
    });
    const held = new Set<object>();
    const state = new StateTables(memory, smallLayout);
    const fileSystem = new FileSystem({
      ...{ clock, state, nodes: new Nodes(state, 0), pageEntries: 4 },
      tree: this.#tree(),
      contents: this.#contents(held, () => isDead),
      metrics: { opened: () => {} },
      options: { uid: 0, gid: 0, cacheMs: 1000 },
      space: () => ({ totalBytes: 0, freeBytes: 0 }),
      expire: () => {},
    });
    if (this.#faults.losesRequests === true) {
      const lost = new RequestSlots(memory, smallLayout);
      for (const slot of lost.inherited) lost.release(slot);
    }
    const session = new Session({
      ...{ device, clock, logger: silentLogger, timeoutMs: 3_600_000, operations: fileSystem },
      slots: new RequestSlots(memory, smallLayout),
      metrics: { answered: () => {} },
      describeThread: async () => ({ name: "engine", isDying: false }),
      onEnded: () => {},
    });
    this.#server = { fileSystem, session, held, kill };
    session.start();
  }

  /** A cluster call: it takes effect at some point between its start and its end, and may fail. */
  async #remote<T>(read: () => T): Promise<T> {
    await new Promise<void>((resolve) => this.#delayed.push(resolve));
    if (!this.#isCalm && this.#random.chance(0.1)) throw new HeadpondError("unavailable", "no leader");
    const value = read();
    await new Promise<void>((resolve) => this.#delayed.push(resolve));
    return value;
  }

  #tree(): Tree {
    const entryOf = (name: string): Entry => {
      const version = this.#versions.get(name);
      if (version === undefined) throw new HeadpondError("not-found", name);
      // No version begins with an earlier one, which its readers would follow.
      const content = `${name}@${version}@`;
      return { kind: "file", ino: 2, sizeBytes: content.length, mode: 0o644, modifiedMs: 0, content };
    };
    return {
      lookup: (path) => this.#remote(() => entryOf(path.slice(1))),
      list: (_, after = "", limit) =>
        this.#remote(() => {
          const names = [...this.#versions.keys()].filter((name) => name > after).sort();
          return names.slice(0, limit).map((name) => ({ name, entry: entryOf(name) }));
        }),
      open: (path) =>
        this.#remote(() => {
          const { content: id, sizeBytes } = entryOf(path.slice(1));
          return { file: { id, sizeBytes } as FileDescriptor };
        }),
      readLink: () => assert.fail("there are no links"),
    };
  }

  #contents(held: Set<object>, isDead: () => boolean): ContentSource {
    return {
      open: (opened) => {
        const token = {};
        held.add(token);
        const bytes = Buffer.from("file" in opened ? opened.file.id : "");
        const openBacking = (): number | undefined => {
          if (isDead() || this.#random.chance(0.5)) return undefined;
          this.#backings.add(++this.#lastBacking);
          return this.#lastBacking;
        };
        return {
          read: (position, length, call) =>
            call.retrying(() =>
              this.#remote(() => ({ reply: bytesReply(bytes.subarray(position, position + length)) })),
            ),
          openBacking: () => this.#remote(openBacking).catch(() => undefined),
          preserve: async () => {},
          close: () => void held.delete(token),
        };
      },
      closeBacking: async (id) => {
        if (isDead() || (!this.#isCalm && this.#random.chance(0.3))) throw new Error("no keeper");
        assert.ok(
          [...this.#handles.values()].every(({ backingId }) => backingId !== id),
          "a backing in use was closed",
        );
        this.#backings.delete(id);
      },
    };
  }

  async #process(): Promise<void> {
    for (let i = 0; i < callsPerProcess; i++) {
      await (this.#random.chance(0.15) ? this.#list() : this.#readFile(this.#random.pick(lastingNames.slice(0, 3))));
    }
  }

  /** Counts the lookup in an entry, and caches its name. */
  #link(name: string, entry: Buffer): number {
    const node = Number(entry.readBigUInt64LE(0));
    const validMs = Number(entry.readBigUInt64LE(16)) * 1000 + entry.readUInt32LE(32) / 1e6;
    if (node === 0) return node;
    this.#lookups.set(node, (this.#lookups.get(node) ?? 0) + 1);
    this.#names.set(name, { node, untilMs: this.#clock.monotonicMs() + validMs });
    return node;
  }

  /** Resolves a name as the VFS does, and marks its node as in use. */
  async #resolve(name: string, isRetry: boolean): Promise<number> {
    const cached = this.#names.get(name);
    let node = cached?.node ?? 0;
    if (!isRetry && cached !== undefined && this.#clock.monotonicMs() < cached.untilMs) this.#inUse.push(node);
    else {
      const link = (reply: KernelReply): void => {
        if (typeof reply !== "number") this.#inUse.push((node = this.#link(name, reply)));
      };
      succeeded(await this.#kernel.call(opcodes.lookup, root, Buffer.from(`${name}\0`), link));
    }
    return node;
  }

  async #readFile(name: string, versionMin = this.#versions.get(name) ?? 0, isRetry = false): Promise<void> {
    const kernel = this.#kernel;
    const node = await this.#resolve(name, isRetry);
    const release = (): void => void this.#inUse.splice(this.#inUse.indexOf(node), 1);
    const opened = await kernel.call(opcodes.open, node, words(0));
    if (opened === errno.ESTALE && !isRetry) {
      release();
      return this.#readFile(name, versionMin, true);
    }
    const reply = succeeded(opened);
    const handle = Number(reply.readBigUInt64LE(0));
    const backingId = reply.readInt32LE(12);
    assert.ok(backingId === 0 || this.#backings.has(backingId), "the backing file is registered");
    for (const other of this.#handles.values()) if (other.node === node) assert.equal(other.backingId, backingId);
    assert.ok(!this.#handles.has(handle));
    this.#handles.set(handle, { node, backingId });
    const sizeBytes = Number(succeeded(await kernel.call(opcodes.getattr, node, words(0, 0))).readBigUInt64LE(24));
    const texts = new Set<string>();
    for (let i = 0; i < 2; i++) {
      const read = kernel.call(opcodes.read, node, words(handle, 0, 4096, 0, 0));
      // A signal that the process survives.
      if (this.#random.chance(0.2)) kernel.send(opcodes.interrupt, 0, words(kernel.lastUnique));
      texts.add(succeeded(await read).toString());
    }
    const [text = ""] = texts;
    assert.deepEqual([texts.size, text.split("@")[0], text.length], [1, name, sizeBytes]);
    assert.ok(Number(text.split("@")[1]) >= versionMin, `${text} is older than version ${versionMin}`);
    this.#handles.delete(handle);
    succeeded(await kernel.call(opcodes.release, node, words(handle, 0, 0)));
    release();
  }

  async #list(): Promise<void> {
    const kernel = this.#kernel;
    const handle = succeeded(await kernel.call(opcodes.opendir, root, words(0))).readBigUInt64LE(0);
    const names: string[] = [];
    for (let position = 0n, isEnd = false; !isEnd;) {
      const records: { readonly name: string; readonly next: bigint }[] = [];
      const link = (reply: KernelReply): void => {
        for (let at = 0; typeof reply !== "number" && at < reply.length;) {
          const length = reply.readUInt32LE(at + 144);
          const name = reply.toString("utf8", at + 152, at + 152 + length);
          this.#link(name, reply.subarray(at));
          records.push({ name, next: reply.readBigUInt64LE(at + 136) });
          at += 152 + Math.ceil(length / 8) * 8;
        }
      };
      succeeded(await kernel.call(opcodes.readdirplus, root, words(handle, position, 700, 0, 0), link));
      // The caller's buffer may take only some of the entries.
      const taken = records.slice(0, 1 + (this.#random.uint32() % 4));
      names.push(...taken.map(({ name }) => name));
      position = taken.at(-1)?.next ?? position;
      isEnd = records.length === 0;
    }
    assert.equal(new Set(names).size, names.length, "no name is listed twice");
    assert.deepEqual(
      names.filter((name) => !temporaryNames.includes(name)),
      [".", "..", ...lastingNames],
    );
    succeeded(await kernel.call(opcodes.releasedir, root, words(handle, 0, 0)));
  }
}

function succeeded(reply: KernelReply): Buffer {
  assert.ok(typeof reply !== "number", `a call failed with errno ${reply}`);
  return reply;
}
