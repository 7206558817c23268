/**
 * Computes the digest of a cached file, from the first block to the last. A CRC is combined from the CRCs that were
 * computed as the blocks arrived. A SHA-256, and any block without such a CRC, is read back and hashed on an I/O thread.
 * Only files without a descriptor of their own, which are packed small files, are hashed on the main thread.
 */

import { present } from "../../base/assert.ts";
import type { ContentDigest } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { loadPriority } from "../../base/urgency.ts";
import { CombinedCrc } from "../../io/hash/crc-combine.ts";
import { endSha256 } from "../../io/hash/scan-blocks.ts";
import { type StreamingDigest, streamingDigest } from "../../io/hash/streaming-digest.ts";
import { IoThreads } from "../../io/io-threads.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import { checkRange, rangeBlocksMax } from "./check-range.ts";

/** The CRC of the bytes that have this xxh64. */
export type BlockCrc = { readonly crc: string; readonly checksum: Uint8Array };

export type LocalDigestDependencies = {
  readonly threads: IoThreads;
  readonly fetcher: Pick<Fetcher, "readPiece">;
  readonly crcOf: (block: BlockIndex) => BlockCrc | undefined;
  /** Whether reading back should fill the page cache. Otherwise it uses direct I/O, which costs less CPU time. */
  readonly readsThroughCache: (file: CachedFile) => boolean;
  readonly onReadBack: (bytes: number) => void;
};

let lastId = 0;

export class LocalDigest {
  /** Blocks before this one have been hashed. */
  nextBlock = 0 as BlockIndex;
  readonly #file: CachedFile;
  readonly #digest: ContentDigest;
  readonly #deps: LocalDigestDependencies;
  readonly #crc: CombinedCrc | undefined;
  /** The SHA-256 in progress on a thread. */
  #remote:
    | { readonly name: string; readonly thread: Pick<IoThreads, "run">; readonly release: (() => void) | undefined }
    | undefined;
  /** The SHA-256 in progress on this thread. */
  #inline: StreamingDigest | undefined;

  constructor(file: CachedFile, dependencies: LocalDigestDependencies, digest = file.descriptor.digest) {
    this.#file = file;
    this.#deps = dependencies;
    this.#digest = present(digest, "a digest to compare with");
    const { algorithm } = this.#digest;
    this.#crc = algorithm === "sha256" ? undefined : new CombinedCrc(algorithm);
  }

  get expected(): string {
    return this.#digest.value;
  }

  /** Hashes some of the blocks before `end`, which are all present. After false, this digest is unusable. */
  async advance(end: number): Promise<boolean> {
    const first = this.nextBlock;
    while (this.nextBlock < end) {
      const crc = this.#knownCrc(this.nextBlock);
      if (crc === undefined) break;
      this.#append(crc);
    }
    if (this.nextBlock > first) return true;
    let last = first;
    while (last + 1 < Math.min(end, first + rangeBlocksMax) && this.#knownCrc(last + 1) === undefined) last++;
    const isInline = this.#inline !== undefined || this.#file.isSmall;
    const blocks = isInline ? "no-descriptor" : await this.#scan(last + 1);
    if (blocks === "failed") return false;
    if (blocks === "no-descriptor") await this.#hashHere();
    else {
      for (const { crc } of blocks) {
        this.#deps.onReadBack(this.#file.blockLength(this.nextBlock));
        this.#append(crc);
      }
    }
    return true;
  }

  /** The digest, after the last block. Undefined if its thread has died. */
  async finish(): Promise<string | undefined> {
    if (this.#crc !== undefined) return this.#crc.hex();
    if (this.#inline === undefined && this.#remote !== undefined) return this.#endRemote();
    return (this.#inline ?? streamingDigest("sha256")).hex();
  }

  async close(): Promise<void> {
    await this.#endRemote();
  }

  #knownCrc(index: number): string | undefined {
    const block = index as BlockIndex;
    const known = this.#deps.crcOf(block);
    // The block may have been stored by another attempt than the one that was hashed.
    return known !== undefined && Buffer.compare(known.checksum, this.#file.checksum(block)) === 0
      ? known.crc
      : undefined;
  }

  #append(crc: string | undefined): void {
    this.#crc?.append(present(crc, "the CRC of a block"), this.#file.blockLength(this.nextBlock));
    this.nextBlock++;
  }

  async #scan(end: number): ReturnType<typeof checkRange> {
    const { threads } = this.#deps;
    const { algorithm } = this.#digest;
    const bypassesCache = !this.#deps.readsThroughCache(this.#file);
    if (algorithm !== "sha256")
      return checkRange(this.#file, this.nextBlock, end, threads, { crc: algorithm, bypassesCache });
    if (this.#remote === undefined) {
      const { thread, release } = (await threads.retainOne()) ?? {};
      // The hash's state is on that thread, also while the next block is awaited.
      this.#remote = { name: String(++lastId), thread: thread ?? IoThreads.none, release };
    }
    return checkRange(this.#file, this.nextBlock, end, this.#remote.thread, {
      sha256: this.#remote.name,
      bypassesCache,
    });
  }

  async #hashHere(): Promise<void> {
    const bytes = Buffer.allocUnsafe(this.#file.blockLength(this.nextBlock));
    await this.#deps.fetcher.readPiece(this.#file, this.nextBlock, 0, bytes, { priority: loadPriority(9) });
    const { algorithm } = this.#digest;
    const digest = algorithm === "sha256" ? (this.#inline ??= streamingDigest(algorithm)) : streamingDigest(algorithm);
    digest.update(bytes);
    this.#append(algorithm === "sha256" ? undefined : digest.hex());
  }

  async #endRemote(): Promise<string | undefined> {
    const remote = this.#remote;
    this.#remote = undefined;
    return remote?.thread
      .run(endSha256, remote.name)
      .catch(() => undefined)
      .finally(remote.release);
  }
}
