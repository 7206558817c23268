/**
 * The kernel's file system layer above one simulated mount: turns system calls into FUSE requests. It caches names,
 * sizes and their timeouts, locks directories and files, repeats a call once after ESTALE, and forgets unused nodes.
 * It has no page cache.
 */

import { Mutex } from "../../base/mutex.ts";
import { errno, rootNodeId } from "../../gateway/fuse/protocol.ts";
import type { Clock } from "../../io/clock.ts";
import { opcodes, pair, type SimKernel, texts, words } from "../fuse/sim-kernel.ts";
import { openFlags, SystemError } from "./stage.ts";

/** A thread, and the table of descriptors that it shares with the others of its process. */
export type Caller = { readonly pid: number; readonly owner: bigint };

type Inode = {
  readonly node: number;
  readonly lock: Mutex;
  readonly names: Map<string, { readonly inode: Inode; untilMs: number }>;
  lookups: number;
  openCount: number;
  sizeBytes: number;
  untilMs: number;
  /** When the kernel last changed the attributes. A reply to an earlier request does not undo that. */
  version: number;
};

export type OpenFile = {
  readonly inode: Inode;
  readonly handle: number;
  readonly flags: number;
  readonly isDirect: boolean;
  readonly needsFlush: boolean;
  position: number;
};

const replyFlags = { directIo: 1, noFlush: 1 << 5 };
const noFlushMinor = 35;
const readBytes = 128 * 1024;

export class SimVfs {
  readonly #kernel: SimKernel;
  readonly #clock: Clock;
  readonly #minor: number;
  readonly #inodes = new Map<number, Inode>();
  #version = 0;
  #runningCount = 0;

  constructor(kernel: SimKernel, clock: Clock, minor: number) {
    this.#kernel = kernel;
    this.#clock = clock;
    this.#minor = minor;
  }

  expire(parent: number, name: string): void {
    const entry = this.#inodes.get(parent)?.names.get(name);
    if (entry !== undefined) entry.untilMs = 0;
  }

  invalidate(node: number): void {
    const inode = this.#inodes.get(node);
    if (inode !== undefined) this.#resize(inode, inode.sizeBytes);
  }

  /** Forgets the files that are not open, as under memory pressure. */
  shrink(): void {
    if (this.#runningCount > 0) return;
    const unused = [...this.#inodes.values()].filter(
      ({ node, openCount, names }) => node !== rootNodeId && openCount === 0 && names.size === 0,
    );
    for (const { names } of this.#inodes.values()) {
      for (const [name, { inode }] of names) if (unused.includes(inode)) names.delete(name);
    }
    for (const { node } of unused) this.#inodes.delete(node);
    this.#kernel.send(
      opcodes.batchForget,
      0,
      words(unused.length, ...unused.flatMap((each) => [each.node, each.lookups])),
    );
  }

  open(caller: Caller, path: string, flags: number): Promise<OpenFile> {
    return this.#atPath(caller, path, async (parent, name, isRetry) => {
      const find = () => this.#lookup(caller, parent, name, isRetry);
      const create = async (): Promise<OpenFile> => {
        const reply = await this.#call(caller, opcodes.create, parent, words(pair(flags, 0o644), 0), texts(name));
        return this.#opened(this.#link(parent, name, reply, this.#version), flags, reply.subarray(128));
      };
      const found =
        (flags & openFlags.create) === 0 ? await find() : await parent.lock.run(async () => (await find()) ?? create());
      if (found === undefined) throw new SystemError("ENOENT");
      if ("handle" in found) return found;
      const open = async (): Promise<OpenFile> => {
        const file = this.#opened(found, flags, await this.#call(caller, opcodes.open, found, words(flags)));
        if ((flags & openFlags.truncate) !== 0) this.#resize(found, 0);
        return file;
      };
      // For the permission check.
      await this.#refresh(caller, found);
      return (flags & openFlags.truncate) === 0 ? open() : found.lock.run(open);
    });
  }

  async read(caller: Caller, { inode, handle, isDirect }: OpenFile): Promise<string> {
    await this.#refresh(caller, inode, handle);
    const length = isDirect ? readBytes : Math.min(readBytes, inode.sizeBytes);
    if (length === 0) return "";
    const version = this.#version;
    const bytes = await this.#call(caller, opcodes.read, inode, words(handle, 0, length, 0, 0));
    if (bytes.length < length && !isDirect && inode.version <= version) this.#resize(inode, bytes.length);
    return bytes.toString();
  }

  /** A direct write names its owner, and leaves O_DSYNC to the server. One through the page cache does neither. */
  async write(caller: Caller, file: OpenFile, text: string): Promise<void> {
    const { inode, handle, flags, isDirect } = file;
    await inode.lock.run(async () => {
      const position = (flags & openFlags.append) === 0 ? file.position : inode.sizeBytes;
      const head = words(handle, position, pair(text.length, isDirect ? 2 : 0), isDirect ? caller.owner : 0, flags);
      await this.#call(caller, opcodes.write, inode, head, Buffer.from(text));
      file.position = position + text.length;
      this.#resize(inode, Math.max(inode.sizeBytes, file.position));
    });
    if (!isDirect && (flags & openFlags.dataSync) !== 0) await this.fsync(caller, file);
  }

  async fsync(caller: Caller, { inode, handle }: OpenFile): Promise<void> {
    await inode.lock.run(() => this.#call(caller, opcodes.fsync, inode, words(handle, 0)));
  }

  async close(caller: Caller, { inode, handle, flags, needsFlush }: OpenFile): Promise<void> {
    try {
      if (needsFlush) await this.#call(caller, opcodes.flush, inode, words(handle, 0, caller.owner));
    } finally {
      // No process waits for it.
      void this.#kernel.call(opcodes.release, inode.node, words(handle, flags, 0)).then(() => inode.openCount--);
    }
  }

  /** Within one directory. */
  rename(caller: Caller, from: string, toName: string): Promise<void> {
    return this.#changeName(caller, from, async (parent, name, isRetry) => {
      const inode = await this.#lookup(caller, parent, name, isRetry);
      if (inode === undefined) throw new SystemError("ENOENT");
      await this.#lookup(caller, parent, toName, isRetry);
      await this.#call(caller, opcodes.rename, parent, words(parent.node), texts(name, toName));
      parent.names.set(toName, { inode, untilMs: parent.names.get(name)?.untilMs ?? 0 });
      parent.names.delete(name);
      inode.untilMs = 0;
    });
  }

  unlink(caller: Caller, path: string): Promise<void> {
    return this.#changeName(caller, path, async (parent, name, isRetry) => {
      if ((await this.#lookup(caller, parent, name, isRetry)) === undefined) throw new SystemError("ENOENT");
      await this.#call(caller, opcodes.unlink, parent, texts(name));
      parent.names.delete(name);
    });
  }

  mkdir(caller: Caller, path: string): Promise<void> {
    return this.#changeName(caller, path, async (parent, name) => {
      const reply = await this.#call(caller, opcodes.mkdir, parent, words(0o755), texts(name));
      this.#link(parent, name, reply, this.#version);
    });
  }

  list(caller: Caller, path: string): Promise<string[]> {
    return this.#atPath(caller, `${path}/.`, async (directory) => {
      const handle = (await this.#call(caller, opcodes.opendir, directory, words(0))).readBigUInt64LE(0);
      const names = [] as string[];
      const version = this.#version;
      const reply = await this.#call(caller, opcodes.readdirplus, directory, words(handle, 0, 4096, 0, 0));
      for (let at = 0; at < reply.length;) {
        const length = reply.readUInt32LE(at + 144);
        const name = reply.toString("utf8", at + 152, at + 152 + length);
        if (!name.startsWith(".")) names.push(name);
        if (reply.readBigUInt64LE(at) !== 0n) this.#link(directory, name, reply.subarray(at), version);
        at += 152 + Math.ceil(length / 8) * 8;
      }
      await this.#call(caller, opcodes.releasedir, directory, words(handle, 0, 0));
      return names;
    });
  }

  #changeName(caller: Caller, path: string, change: (parent: Inode, name: string, isRetry: boolean) => Promise<void>) {
    return this.#atPath(caller, path, (parent, name, isRetry) => parent.lock.run(() => change(parent, name, isRetry)));
  }

  async #atPath<T>(caller: Caller, path: string, use: (parent: Inode, name: string, isRetry: boolean) => Promise<T>) {
    const attempt = async (isRetry: boolean): Promise<T> => {
      const names = path.split("/");
      let parent = this.#inode(rootNodeId);
      // The permissions of each directory are checked.
      await this.#refresh(caller, parent);
      for (const name of names.slice(0, -1)) {
        const next = await this.#lookup(caller, parent, name, isRetry);
        if (next === undefined) throw new SystemError("ENOENT");
        await this.#refresh(caller, (parent = next));
      }
      return use(parent, names.at(-1) ?? "", isRetry);
    };
    this.#runningCount++;
    try {
      return await attempt(false);
    } catch (error) {
      if (!isErrno(error, "ESTALE")) throw error;
      return await attempt(true);
    } finally {
      this.#runningCount--;
    }
  }

  async #lookup(caller: Caller, parent: Inode, name: string, isRetry: boolean): Promise<Inode | undefined> {
    const cached = parent.names.get(name);
    const version = this.#version;
    if (!isRetry && cached !== undefined && this.#clock.monotonicMs() < cached.untilMs) return cached.inode;
    try {
      return this.#link(parent, name, await this.#call(caller, opcodes.lookup, parent, texts(name)), version);
    } catch (error) {
      if (!isErrno(error, "ENOENT")) throw error;
      if (parent.names.get(name) === cached) parent.names.delete(name);
      return undefined;
    }
  }

  #link(parent: Inode, name: string, entry: Buffer, version: number): Inode {
    const inode = this.#inode(Number(entry.readBigUInt64LE(0)));
    inode.lookups++;
    parent.names.set(name, { inode, untilMs: this.#timeout(entry, 16, 32) });
    this.#setAttributes(inode, entry.subarray(40), this.#timeout(entry, 24, 36), version);
    return inode;
  }

  async #refresh(caller: Caller, inode: Inode, handle?: number): Promise<void> {
    if (this.#clock.monotonicMs() < inode.untilMs) return;
    const version = this.#version;
    const reply = await this.#call(caller, opcodes.getattr, inode, words(handle === undefined ? 0 : 1, handle ?? 0));
    this.#setAttributes(inode, reply.subarray(16), this.#timeout(reply, 0, 8), version);
  }

  #setAttributes(inode: Inode, attributes: Buffer, untilMs: number, version: number): void {
    if (inode.version > version) return;
    this.#resize(inode, Number(attributes.readBigUInt64LE(8)));
    inode.untilMs = untilMs;
  }

  #resize(inode: Inode, sizeBytes: number): void {
    Object.assign(inode, { sizeBytes, untilMs: 0, version: ++this.#version });
  }

  #timeout(reply: Buffer, secondsAt: number, nanosecondsAt: number): number {
    const validMs = Number(reply.readBigUInt64LE(secondsAt)) * 1000 + reply.readUInt32LE(nanosecondsAt) / 1e6;
    return this.#clock.monotonicMs() + validMs;
  }

  #opened(inode: Inode, flags: number, reply: Buffer): OpenFile {
    const granted = reply.readUInt32LE(8);
    const needsFlush = (granted & replyFlags.noFlush) === 0 || this.#minor < noFlushMinor;
    const isDirect = (granted & replyFlags.directIo) !== 0;
    inode.openCount++;
    return { inode, flags, handle: Number(reply.readBigUInt64LE(0)), isDirect, needsFlush, position: 0 };
  }

  #inode(node: number): Inode {
    const fresh = { lookups: 0, openCount: 0, sizeBytes: 0, untilMs: 0, version: 0 };
    const inode = this.#inodes.get(node) ?? { node, lock: new Mutex(), names: new Map(), ...fresh };
    this.#inodes.set(node, inode);
    return inode;
  }

  async #call({ pid }: Caller, opcode: number, { node }: Inode, ...body: readonly Buffer[]): Promise<Buffer> {
    this.#kernel.pid = pid;
    const reply = await this.#kernel.call(opcode, node, Buffer.concat(body));
    if (typeof reply !== "number") return reply;
    throw new SystemError(Object.entries(errno).find(([, number]) => number === reply)?.[0] ?? `errno ${reply}`);
  }
}

function isErrno(error: unknown, name: string): boolean {
  return error instanceof SystemError && error.errno === name;
}
