/**
 * The bytes of open files. Cached blocks are read straight from the worker's disk, missing ones through the SDK, which
 * fetches them with a reader's priority, and files that are not cached here through the read window.
 */

import type { FileDescriptor } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import { KiB } from "../../base/units.ts";
import type { HeadpondClient, HeadpondFile } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { Linux } from "../../io/fuse/linux.ts";
import type { Holds } from "./holds.ts";
import type { HeldFile } from "./local-cache.ts";
import type { Content, ContentSource } from "./open-files.ts";
import type { Prefetcher } from "./prefetcher.ts";
import { transferBytesMax } from "./protocol.ts";
import { type ReadRange, ReadWindow } from "./read-window.ts";
import { bytesReply, replyHeaderBytes } from "./replies.ts";
import type { Answer, CallContext } from "./session.ts";
import type { Opened } from "./tree.ts";

export type ContentsParts = {
  readonly client: Pick<HeadpondClient, "openVersion">;
  /** Absent outside a worker. */
  readonly holds: Holds | undefined;
  /** Absent with `-o prefetch=off`. */
  readonly prefetcher: Pick<Prefetcher, "start"> | undefined;
  readonly clock: Clock;
  readonly readCached: Linux["readCached"];
  /** Resolves with undefined if passthrough is not possible now. */
  readonly openBacking: ((descriptor: number) => Promise<number | undefined>) | undefined;
  readonly closeBacking: (id: number) => Promise<void>;
  readonly onRead: (bytes: number) => void;
};

export const contentLimits = {
  /** Smaller reads of bytes in the page cache are answered on the main thread. */
  inlineBytesMax: 128 * KiB,
  /** Reply buffers that are kept for reuse. */
  spareBuffersMax: 16,
  /** How often a file that did not fit into the cache is tried again. */
  holdRetryMs: 10_000,
} as const;

export class Contents implements ContentSource {
  readonly #shared: Shared;

  constructor(parts: ContentsParts) {
    this.#shared = { ...parts, window: new ReadWindow(), spare: [] };
  }

  open(opened: Opened, path: Path): Content {
    if ("file" in opened) return new FileContent(this.#shared, opened, path);
    const bytes = Buffer.from(opened.text);
    return {
      read: async (position, lengthBytes) => ({ reply: bytesReply(bytes.subarray(position, position + lengthBytes)) }),
      openBacking: async () => undefined,
      close: () => {},
    };
  }

  closeBacking(id: number): Promise<void> {
    return this.#shared.closeBacking(id);
  }
}

type Shared = ContentsParts & { readonly window: ReadWindow; readonly spare: Buffer[] };

class FileContent implements Content {
  readonly #shared: Shared;
  readonly #file: FileDescriptor;
  readonly #isInCommit: boolean;
  readonly #path: Path;
  #held: HeldFile | undefined;
  #holding: Promise<void> | undefined;
  #holdAgainMs = Number.NEGATIVE_INFINITY;
  #remote: HeadpondFile | undefined;
  /** Set once the prefetch has begun. */
  #closing: AbortController | undefined;
  #isClosed = false;

  constructor(shared: Shared, { file, isInCommit }: Extract<Opened, { file: unknown }>, path: Path) {
    this.#shared = shared;
    this.#file = file;
    this.#isInCommit = isInCommit === true;
    this.#path = path;
    this.#held = shared.holds?.find(file);
  }

  async openBacking(): Promise<number | undefined> {
    const { openBacking } = this.#shared;
    const id = openBacking && (await this.#held?.withCompleteFile(openBacking).catch(() => undefined));
    // The kernel reads this shard unseen, but the others may be missing.
    if (id !== undefined && this.#file.sizeBytes > this.#file.blockSizeBytes) this.#prefetch();
    return id;
  }

  async read(position: number, lengthBytes: number, call: CallContext): Promise<Answer> {
    const { spare, onRead } = this.#shared;
    const length = Math.max(0, Math.min(lengthBytes, this.#file.sizeBytes - position));
    const isSmall = length <= contentLimits.inlineBytesMax / 8;
    // A buffer that is never touched takes no memory, so waiting reads cost little.
    const buffer = isSmall
      ? Buffer.allocUnsafe(replyHeaderBytes + length)
      : (spare.pop() ?? Buffer.allocUnsafeSlow(replyHeaderBytes + transferBytesMax));
    const reply = buffer.subarray(0, replyHeaderBytes + length);
    const target = reply.subarray(replyHeaderBytes);
    // A read in the first block may be for the header alone.
    if (position >= this.#file.blockSizeBytes) this.#prefetch();
    // The kernel sends large reads only to a reader that moves on, or that maps the file.
    if (this.#closing !== undefined && !isSmall && this.#shared.prefetcher !== undefined)
      this.#held?.readAhead(position);
    if (length > 0 && !(await this.#readHeld(target, position))) {
      await call.retrying(() => this.#readMissing(target, position, call.signal), { file: this.#file, position });
    }
    onRead(length);
    return { reply, after: () => isSmall || spare.length >= contentLimits.spareBuffersMax || spare.push(buffer) };
  }

  close(): void {
    const { holds, window } = this.#shared;
    this.#isClosed = true;
    this.#closing?.abort();
    if (this.#isInCommit) holds?.retain(this.#file);
    this.#held?.release();
    this.#held = undefined;
    if (this.#remote !== undefined) window.drop(this.#file);
  }

  #prefetch(): void {
    if (this.#closing !== undefined) return;
    this.#closing = new AbortController();
    this.#shared.prefetcher?.start(this.#path, this.#file, this.#closing.signal);
  }

  async #readHeld(target: Uint8Array, position: number): Promise<boolean> {
    const { readCached } = this.#shared;
    const isInline = target.length <= contentLimits.inlineBytesMax;
    const inline = isInline ? (descriptor: number) => readCached(descriptor, target, position) : undefined;
    return (await this.#held?.read(target, position, inline)) ?? false;
  }

  async #readMissing(target: Uint8Array, position: number, signal: AbortSignal): Promise<void> {
    await (this.#holding ??= this.#hold().finally(() => (this.#holding = undefined)));
    if (this.#held === undefined) {
      const readsAhead = this.#shared.prefetcher !== undefined;
      return this.#shared.window.read(this.#file, target, position, { read: this.#readRange, readsAhead, signal });
    }
    return this.#readRange(target, position, signal);
  }

  async #hold(): Promise<void> {
    const { holds, clock } = this.#shared;
    if (holds === undefined || this.#held?.isGone === false || clock.monotonicMs() < this.#holdAgainMs) return;
    this.#held?.release();
    this.#held = undefined;
    const held = await holds.hold(this.#file);
    if (this.#isClosed) return held?.release();
    this.#held = held;
    if (held === undefined) this.#holdAgainMs = clock.monotonicMs() + contentLimits.holdRetryMs;
  }

  readonly #readRange: ReadRange = (target, position, signal) => {
    this.#remote ??= this.#shared.client.openVersion(this.#file);
    let filled = 0;
    const write = async (bytes: Uint8Array): Promise<void> => {
      target.set(bytes, filled);
      filled += bytes.length;
    };
    return this.#remote.sendTo({ write }, { position, length: target.length, signal });
  };
}
