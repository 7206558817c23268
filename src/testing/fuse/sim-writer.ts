/**
 * A simulated process that writes files in a directory of its own, and knows what the cluster must then hold. It sends
 * the requests that the kernel would.
 */

import assert from "node:assert/strict";
import type { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { errno } from "../../gateway/fuse/protocol.ts";
import { type KernelReply, opcodes, pair, type SimKernel, texts, words, writeBody } from "./sim-kernel.ts";
import type { SimNamespace } from "./sim-namespace.ts";

type File = { readonly bytes: Buffer; readonly mode: number };

/** `name` is undefined once it is removed. */
type OpenFile = { node: number; handle: number; name: string | undefined; now: File; isDirty: boolean };

export type SimWriterParts = {
  readonly kernel: SimKernel;
  readonly namespace: SimNamespace;
  readonly random: Random;
  /** Resolves at the simulation's next step. */
  readonly nextStep: () => Promise<void>;
};

/** The spool has no space for a file of this size. */
export const tooLargeBytes = MiB;

const root = 1;
const names = ["a", "b", "c"];
const flags = { readWrite: 2, create: 0o100, exclusive: 0o200, truncate: 0o1000 };
const nameChanges: readonly number[] = [opcodes.rename, opcodes.unlink, opcodes.rmdir];
const owner = 7n;
const stranger = 8n;

export class SimWriter {
  /** What the mount may commit now. */
  mayCommit: File | undefined;
  readonly #parts: SimWriterParts;
  readonly #prefix: string;
  readonly #published = new Map<string, File>();
  /** The kernel's lookup counts, other than the directory's. */
  readonly #lookups = new Map<number, number>();
  #directory = { node: 0, name: "" };

  constructor(parts: SimWriterParts, prefix: string) {
    this.#parts = parts;
    this.#prefix = prefix;
  }

  async run(fileCount: number): Promise<void> {
    const { kernel } = this.#parts;
    const made = await this.#call(opcodes.mkdir, root, words(0o755), texts(this.#prefix));
    this.#directory = { node: Number(made.readBigUInt64LE(0)), name: this.#prefix };
    for (let i = 0; i < fileCount; i++) await this.#writeFile();
    for (const name of this.#published.keys()) await this.#unlink(name);
    await this.#call(opcodes.rmdir, root, texts(this.#directory.name));
    this.#forget();
    kernel.send(opcodes.forget, this.#directory.node, words(1));
  }

  async #writeFile(): Promise<void> {
    const { random, nextStep } = this.#parts;
    const file = await this.#open(random.pick(names));
    if (random.chance(0.5)) await this.#write(file);
    for (let steps = random.uint32() % 7; steps > 0; steps--) await this.#step(file);
    const isFull = random.chance(0.1);
    if (isFull) {
      assert.equal(
        await this.#try(opcodes.write, file.node, writeBody(file.handle, tooLargeBytes, Buffer.of(1), owner)),
        errno.ENOSPC,
      );
      assert.equal(await this.#try(opcodes.flush, file.node, words(file.handle, 0, owner)), errno.ENOSPC);
      file.isDirty = false;
    } else if (random.chance(0.7)) {
      await this.#write(file);
      await this.#publishing(file, () => this.#call(opcodes.flush, file.node, words(file.handle, 0, owner)));
    }
    await this.#publishing(file, async () => {
      await this.#call(opcodes.release, file.node, words(file.handle, 0, 0));
      this.#forget();
      // Waits for a publish in the background.
      if (file.name !== undefined && file.isDirty) {
        await this.#call(opcodes.fsync, (await this.#lookup(file.name)) ?? 0, words(0, 0));
      } else await nextStep();
    });
  }

  async #open(name: string, isRetry = false): Promise<OpenFile> {
    const { random } = this.#parts;
    const old = this.#published.get(name);
    const node = await this.#lookup(name);
    assert.equal(node !== undefined, old !== undefined, `${name} exists`);
    if (node === undefined || old === undefined) {
      const mode = random.pick([0o600, 0o644]);
      const wanted = flags.readWrite | flags.create | (random.chance(0.5) ? flags.exclusive : 0);
      const reply = await this.#call(opcodes.create, this.#directory.node, words(pair(wanted, mode), 0), texts(name));
      const now = { bytes: Buffer.alloc(0), mode };
      return { node: this.#count(reply), handle: Number(reply.readBigUInt64LE(128)), name, now, isDirty: true };
    }
    const isDirty = random.chance(0.4);
    const reply = await this.#try(opcodes.open, node, words(flags.readWrite | (isDirty ? flags.truncate : 0)));
    if (reply === errno.ESTALE && !isRetry) return this.#open(name, true);
    const now = isDirty ? { ...old, bytes: Buffer.alloc(0) } : old;
    return { node, handle: Number(succeeded(reply).readBigUInt64LE(0)), name, now, isDirty };
  }

  async #step(file: OpenFile): Promise<void> {
    const { random, kernel } = this.#parts;
    const { node, handle } = file;
    const setattr = (valid: number, size: number, mode: number) =>
      this.#call(opcodes.setattr, node, words(valid, handle, size, owner, 0, 0, 0, 0, pair(0, mode), 0, 0));
    const steps = [
      () => this.#write(file),
      () => this.#write(file),
      async () => {
        const size = random.pick([0, 10, 20_000]);
        await setattr(8 | 64 | 512, size, 0);
        [file.now, file.isDirty] = [{ ...file.now, bytes: resized(file.now.bytes, size) }, true];
      },
      async () => {
        file.now = { ...file.now, mode: random.pick([0o640, 0o755]) };
        await setattr(1, 0, file.now.mode);
        if (!file.isDirty && file.name !== undefined) this.#published.set(file.name, file.now);
      },
      () => {
        // The close of a forked child.
        kernel.pid++;
        const closing = this.#call(opcodes.flush, node, words(handle, 0, stranger));
        kernel.pid--;
        return closing;
      },
      () => this.#publishing(file, () => this.#call(opcodes.fsync, node, words(handle, 0))),
      () => this.#renameFile(file, random.pick(names.filter((name) => name !== file.name))),
      async () => {
        const name = `${this.#prefix}-${random.uint32()}`;
        await this.#call(opcodes.rename, root, words(root), texts(this.#directory.name, name));
        this.#directory = { ...this.#directory, name };
      },
      async () => {
        if (file.name === undefined || random.chance(0.6)) return;
        await this.#unlink(file.name);
        file.name = undefined;
      },
    ];
    await random.pick(steps)();
    assert.deepEqual(await this.#call(opcodes.read, node, words(handle, 0, 65_536, 0, 0)), file.now.bytes);
    const attributes = await this.#call(opcodes.getattr, node, words(0, 0));
    const size = Number(attributes.readBigUInt64LE(24));
    const mode = attributes.readUInt32LE(76) & 0o7777;
    assert.deepEqual([size, mode], [file.now.bytes.length, file.now.mode]);
    this.#checkCluster();
  }

  /** The larger size needs a large slot. */
  async #write(file: OpenFile): Promise<void> {
    const { random } = this.#parts;
    const position =
      random.chance(0.7) && file.now.bytes.length < 50_000 ? file.now.bytes.length : random.uint32() % 3000;
    const bytes = Buffer.alloc(random.pick([1, 9000]), random.uint32());
    await this.#call(opcodes.write, file.node, writeBody(file.handle, position, bytes, owner));
    const content = resized(file.now.bytes, Math.max(file.now.bytes.length, position + bytes.length));
    bytes.copy(content, position);
    [file.now, file.isDirty] = [{ ...file.now, bytes: content }, true];
  }

  async #renameFile(file: OpenFile, to: string): Promise<void> {
    const { name: from } = file;
    const { node: parent } = this.#directory;
    if (from === undefined) return;
    await this.#lookup(to);
    await this.#publishing(file, async () => {
      await this.#call(opcodes.rename, parent, words(parent), texts(from, to));
      this.#published.delete(from);
      this.#published.set((file.name = to), file.now);
    });
  }

  async #unlink(name: string): Promise<void> {
    await this.#lookup(name);
    await this.#call(opcodes.unlink, this.#directory.node, texts(name));
    this.#published.delete(name);
  }

  async #publishing(file: OpenFile, call: () => Promise<unknown>): Promise<void> {
    this.mayCommit = file.isDirty && file.name !== undefined ? file.now : undefined;
    await call();
    if (file.isDirty && file.name !== undefined) this.#published.set(file.name, file.now);
    [this.mayCommit, file.isDirty] = [undefined, false];
    this.#checkCluster();
  }

  #checkCluster(): void {
    const directory = `/${this.#directory.name}`;
    const files = this.#parts.namespace.below(directory).filter(([path]) => path !== directory);
    const found = new Map(files.map(([path, { bytes, mode }]) => [path.slice(directory.length + 1), { bytes, mode }]));
    assert.deepEqual(found, this.#published, `the cluster holds what was published in ${directory}`);
  }

  async #lookup(name: string): Promise<number | undefined> {
    const reply = await this.#try(opcodes.lookup, this.#directory.node, texts(name));
    return reply === errno.ENOENT ? undefined : this.#count(succeeded(reply));
  }

  #count(entry: Buffer): number {
    const node = Number(entry.readBigUInt64LE(0));
    this.#lookups.set(node, (this.#lookups.get(node) ?? 0) + 1);
    return node;
  }

  #forget(): void {
    this.#parts.kernel.send(opcodes.batchForget, 0, words(this.#lookups.size, ...[...this.#lookups].flat()));
    this.#lookups.clear();
  }

  /** The kernel restarts a change of a name once. */
  async #try(opcode: number, node: number, ...body: readonly Buffer[]): Promise<KernelReply> {
    const call = (): Promise<KernelReply> => this.#parts.kernel.call(opcode, node, Buffer.concat(body));
    const reply = await call();
    return reply === errno.ESTALE && nameChanges.includes(opcode) ? call() : reply;
  }

  async #call(opcode: number, node: number, ...body: readonly Buffer[]): Promise<Buffer> {
    return succeeded(await this.#try(opcode, node, ...body), opcode);
  }
}

function resized(bytes: Buffer, sizeBytes: number): Buffer {
  return Buffer.concat([bytes, Buffer.alloc(sizeBytes)], sizeBytes);
}

function succeeded(reply: KernelReply, opcode?: number): Buffer {
  assert.ok(typeof reply !== "number", `a call (opcode ${opcode}) failed with errno ${reply}`);
  return reply;
}
