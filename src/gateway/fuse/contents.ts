/**
 * The bytes of open files. Cached blocks are read straight from the worker's disk, missing ones through the SDK, which
 * fetches them with a reader's priority, and files that are not cached here through the read window.
 */

import { ignoring, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { newHandleReader } from "../../base/reader-id.ts";
import { KiB, MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Linux } from "../../io/fuse/linux.ts";
import type { Commit } from "./commit-tree.ts";
import type { Holds } from "./holds.ts";
import type { VersionSource } from "./hub-token.ts";
import type { HeldFile } from "./local-cache.ts";
import type { Content, ContentSource } from "./open-files.ts";
import type { PageStores } from "./page-stores.ts";
import type { Prefetcher } from "./prefetcher.ts";
import { transferBytesMax } from "./protocol.ts";
import { ReadBehind } from "./read-behind.ts";
import type { ReadRange, ReadWindow } from "./read-window.ts";
import { bytesReply, replyHeaderBytes } from "./replies.ts";
import type { Answer, CallContext } from "./session.ts";
import type { Opened } from "./tree.ts";
import { UnverifiedPages, type UnverifiedPagesParts } from "./unverified-pages.ts";

export type ContentsParts = UnverifiedPagesParts & {
  readonly client: VersionSource;
  readonly findRenumbered: (file: FileDescriptor, path: Path, signal: AbortSignal) => Promise<FileDescriptor>;
  /** See `CommitIds.current`. Returns the same id outside a commit. */
  readonly findCurrent: (file: FileDescriptor, path: Path, isRefused: boolean) => Promise<FileDescriptor>;
  readonly window: ReadWindow;
  /** Absent outside a worker. */
  readonly holds: Holds | undefined;
  /** Absent with `-o prefetch=off`. */
  readonly prefetcher: Pick<Prefetcher, "start"> | undefined;
  /** The commit that a path lies in, if any. */
  readonly commitAt: (path: Path) => Commit | undefined;
  readonly clock: Clock;
  readonly readCached: Linux["readCached"];
  /** Resolves with undefined if passthrough is not possible now. */
  readonly openBacking: ((descriptor: number) => Promise<number | undefined>) | undefined;
  readonly closeBacking: (id: number) => Promise<void>;
  /** Absent if a node's bytes can change. */
  readonly stores: Pick<PageStores, "store"> | undefined;
  readonly onRead: (bytes: number) => void;
};

export const contentLimits = {
  /** Smaller reads of bytes in the page cache are answered on the main thread. */
  inlineBytesMax: 128 * KiB,
  /** Reply buffers that are kept for reuse. */
  spareBuffersMax: 16,
  /** How often a file that did not fit into the cache is tried again. */
  holdRetryMs: 10_000,
  /** A handle that has read this much, or half of its file, may evict models to make space for the whole file. */
  bulkBytes: 32 * MiB,
} as const;

export class Contents implements ContentSource {
  readonly #shared: Shared;

  constructor(parts: ContentsParts) {
    this.#shared = { ...parts, spare: [] };
  }

  open(opened: Opened, path: Path, node: number): Content {
    if ("file" in opened) return new FileContent(this.#shared, opened.file, path, node);
    const bytes = Buffer.from(opened.text);
    return {
      read: async (position, lengthBytes) => ({ reply: bytesReply(bytes.subarray(position, position + lengthBytes)) }),
      openBacking: async () => undefined,
      preserve: async () => {},
      close: () => {},
    };
  }

  closeBacking(id: number): Promise<void> {
    return this.#shared.closeBacking(id);
  }
}

type Shared = ContentsParts & { readonly spare: Buffer[] };

class FileContent implements Content {
  readonly #shared: Shared;
  /** Its id changes if the worker joins another cluster, or the file is separated from another team's. */
  #file: FileDescriptor;
  /** Its commit keeps this one for as long as restored masters do not know the commit. */
  #formerId: string | undefined;
  readonly #path: Path;
  readonly #leaveCommit: (() => void) | undefined;
  readonly #behind: ReadBehind | undefined;
  readonly #reader = newHandleReader();
  /** Absent if the file has no digest. */
  readonly #pages: UnverifiedPages | undefined;
  #held: HeldFile | undefined;
  #holding: Promise<void> | undefined;
  #holdAgainMs = Number.NEGATIVE_INFINITY;
  #remote: ReturnType<VersionSource["openVersion"]> | undefined;
  /** Created on demand, since most opens never need it. */
  #closing: AbortController | undefined;
  #readBytes = 0;
  #wouldEvictModel: boolean | undefined;
  /** The cache has reserved space for all of `#held`. */
  #isReserved = false;
  #isPrefetched = false;
  #isClosed = false;

  constructor(shared: Shared, file: FileDescriptor, path: Path, node: number) {
    this.#shared = shared;
    this.#file = file;
    this.#path = path;
    this.#held = shared.holds?.find(file);
    this.#pages = file.digest && new UnverifiedPages(shared, file, node, () => shared.window.drop(this.#reader));
    const { clock, stores } = shared;
    this.#behind =
      stores &&
      new ReadBehind(clock, (position, lengthBytes) =>
        stores.store({ node, position, lengthBytes }, (target) =>
          this.#fill(target, position, { signal: this.#closedSignal(), retrying: (step) => step() }),
        ),
      );
    const commit = shared.commitAt(path);
    this.#leaveCommit = commit && shared.holds?.useCommit(commit);
  }

  async openBacking(): Promise<number | undefined> {
    const { openBacking } = this.#shared;
    const id = openBacking && (await this.#held?.withCompleteFile(openBacking).catch(() => undefined));
    // The kernel reads this shard unseen, but the others may be missing.
    if (id !== undefined && this.#file.sizeBytes > this.#file.blockSizeBytes) this.#prefetch();
    return id;
  }

  /** Answers at once if it can: for a small read, promises and the thread pool cost more than the read. */
  read(position: number, lengthBytes: number, call: CallContext): Answer | Promise<Answer> {
    const { spare, onRead, prefetcher, readCached } = this.#shared;
    const length = Math.max(0, Math.min(lengthBytes, this.#file.sizeBytes - position));
    this.#pages?.beforeRead(this.#held);
    const isSmall = length <= contentLimits.inlineBytesMax / 8;
    // A buffer that is never touched takes no memory, so waiting reads cost little.
    const buffer = isSmall
      ? Buffer.allocUnsafe(replyHeaderBytes + length)
      : (spare.pop() ?? Buffer.allocUnsafeSlow(replyHeaderBytes + transferBytesMax));
    const reply = buffer.subarray(0, replyHeaderBytes + length);
    const target = reply.subarray(replyHeaderBytes);
    this.#readBytes += length;
    if (!this.#isPrefetched && this.#readsBody(position)) this.#prefetch();
    // The kernel sends large reads only to a reader that moves on, or that maps the file.
    if (this.#isPrefetched && !isSmall && prefetcher !== undefined) this.#held?.readAhead(position);
    const after = (): void => {
      onRead(length);
      if (!isSmall && spare.length < contentLimits.spareBuffersMax) spare.push(buffer);
    };
    const inline = (descriptor: number): number => readCached(descriptor, target, position);
    const isInline = length <= contentLimits.inlineBytesMax;
    const isFilled = length === 0 || (isInline && this.#held?.readNow(position, length, inline, this.#reader) === true);
    const stored = this.#behind?.noteRead(position, length);
    if (isFilled && stored === undefined) return { reply, after };
    return Promise.all([isFilled || this.#fill(target, position, call), stored]).then(() => ({ reply, after }));
  }

  async preserve(signal: AbortSignal): Promise<void> {
    if (this.#isClosed || (this.#held?.isFull === true && !this.#held.isGone)) return;
    try {
      await (this.#holding ??= this.#hold().finally(() => (this.#holding = undefined)));
      if (this.#isReserved) await this.#held?.fetch(0, AbortSignal.any([signal, this.#closedSignal()]));
    } catch {
      // A later read of the missing bytes reports it.
    }
  }

  close(): void {
    const { holds, window } = this.#shared;
    this.#isClosed = true;
    this.#closing?.abort();
    this.#leaveCommit?.();
    if (this.#isPrefetched) holds?.noteRead(this.#file.id);
    this.#pages?.close(this.#held);
    this.#held?.release();
    this.#held = undefined;
    if (this.#remote !== undefined) window.drop(this.#reader);
  }

  get #isBulk(): boolean {
    return this.#readBytes >= Math.min(contentLimits.bulkBytes, this.#file.sizeBytes / 2);
  }

  /** A read in the first block may be for the header alone. Only a bulk read may evict a model to prefetch. */
  #readsBody(position: number): boolean {
    if (position < this.#file.blockSizeBytes) return false;
    return this.#isBulk || !(this.#wouldEvictModel ??= this.#shared.holds?.wouldEvictModel(this.#file) === true);
  }

  #prefetch(): void {
    if (this.#isPrefetched) return;
    this.#isPrefetched = true;
    this.#shared.prefetcher?.start(this.#path, this.#file, this.#closedSignal());
  }

  #closedSignal(): AbortSignal {
    return (this.#closing ??= new AbortController()).signal;
  }

  async #fill(target: Uint8Array, position: number, call: Pick<CallContext, "signal" | "retrying">): Promise<void> {
    if ((await this.#held?.read(target, position, this.#reader)) === true) return;
    try {
      await call.retrying(() => this.#readUnderCurrentId(target, position, call.signal), {
        file: this.#file,
        position,
      });
      this.#pages?.noteRead(position, target.length);
    } catch (error) {
      this.#pages?.noteFailure(error);
      throw error;
    }
  }

  /** A file's former id is another team's or nobody's, and its blocks would take the space twice. */
  async #readUnderCurrentId(target: Uint8Array, position: number, signal: AbortSignal): Promise<void> {
    const follow = async (isRefused: boolean): Promise<FileDescriptor> => {
      const former = this.#file;
      const file = await untilAborted(this.#shared.findCurrent(former, this.#path, isRefused), signal);
      if (file.id !== former.id && file.id !== this.#formerId) this.#takeId(former, file);
      return this.#file;
    };
    const { id } = await follow(false);
    try {
      await this.#readMissing(target, position, signal);
    } catch (error) {
      if (!isHeadpondError(error, "compacted", "not-found", "denied")) throw error;
      const now = await follow(true).catch(ignoring("not-found", "denied"));
      if (now === undefined || now.id === id) throw error;
      await this.#readMissing(target, position, signal);
    }
  }

  async #readMissing(target: Uint8Array, position: number, signal: AbortSignal): Promise<void> {
    const { holds, prefetcher } = this.#shared;
    try {
      await holds?.confirm(this.#file);
    } catch (error) {
      if (!isHeadpondError(error, "compacted")) throw error;
      if (this.#held?.isGone !== false) this.#replaceHeld(holds?.findLeftover(this.#file));
      if ((await this.#held?.read(target, position, this.#reader)) === true) return;
      const former = this.#file;
      this.#takeId(former, await this.#shared.findRenumbered(former, this.#path, signal));
    }
    if (holds !== undefined && !this.#isBulk && !(this.#isPrefetched && prefetcher !== undefined)) {
      // The worker reserves only the blocks of this read, and those that the window requests ahead.
      const isSequential = prefetcher !== undefined && this.#readBytes > this.#file.blockSizeBytes;
      await (isSequential ? this.#readWindow(target, position, signal) : this.#readRange(target, position, signal));
      if (!this.#isClosed) this.#held ??= holds.find(this.#file);
      return;
    }
    await (this.#holding ??= this.#hold().finally(() => (this.#holding = undefined)));
    return this.#isReserved ? this.#readRange(target, position, signal) : this.#readWindow(target, position, signal);
  }

  #takeId(former: FileDescriptor, file: FileDescriptor): void {
    if (this.#file !== former) return;
    this.#formerId = former.id;
    this.#file = file;
    this.#pages?.renumber(file);
    this.#shared.window.drop(this.#reader);
    this.#remote = undefined;
    this.#replaceHeld(this.#shared.holds?.find(file));
  }

  #replaceHeld(held: HeldFile | undefined): void {
    if (this.#isClosed) return held?.release();
    this.#held?.release();
    this.#held = held;
    this.#isReserved = false;
  }

  #readWindow(target: Uint8Array, position: number, signal: AbortSignal): Promise<void> {
    const { window, prefetcher } = this.#shared;
    const source = { reader: this.#reader, read: this.#readRange, readsAhead: prefetcher !== undefined, signal };
    return window.read(this.#file, target, position, source);
  }

  async #hold(): Promise<void> {
    const { holds, clock, prefetcher } = this.#shared;
    this.#isReserved &&= this.#held?.isGone === false;
    if (holds === undefined || this.#isReserved || clock.monotonicMs() < this.#holdAgainMs) return;
    const file = this.#file;
    const held = await holds.hold(file, "read");
    if (this.#isClosed || this.#file !== file) return held?.release();
    if (held !== undefined) {
      this.#held?.release();
      this.#held = held;
      this.#isReserved = true;
    }
    if (held === undefined) this.#holdAgainMs = clock.monotonicMs() + contentLimits.holdRetryMs;
    // The first prefetch may have found no space.
    else if (this.#isPrefetched) prefetcher?.start(this.#path, this.#file, this.#closedSignal());
  }

  readonly #readRange: ReadRange = (target, position, signal) => {
    this.#remote ??= this.#shared.client.openVersion(this.#file);
    let filled = 0;
    const write = async (bytes: Uint8Array): Promise<void> => {
      target.set(bytes, filled);
      filled += bytes.length;
    };
    return this.#remote.sendTo({ write }, { position, length: target.length, signal, reader: this.#reader });
  };
}
