/**
 * Computes the digest of a pass-through file, whose blocks are only briefly in memory. Blocks are hashed in order as
 * they pass, for all readers together, and their checksums are kept. After a match, these vouch for later transfers.
 */

import { present } from "../../base/assert.ts";
import type { ContentDigest } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { readerPriority } from "../../base/urgency.ts";
import { type StreamingDigest, streamingDigest } from "../../io/hash/streaming-digest.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fetcher } from "../fetch/fetcher.ts";

/** Blocks that `finish` fetches at once. They must stay in memory until they are hashed. */
const blocksAtOnce = 4;

export class PassThroughDigest {
  /** The digest, once all blocks are hashed. */
  value: string | undefined;
  /** Its owner has acted on the value. */
  isConcluded = false;
  /** Checksums of the blocks that were hashed. */
  readonly checksums: string[] = [];
  readonly algorithm: ContentDigest["algorithm"];
  readonly #fetcher: Pick<Fetcher, "current" | "start">;
  readonly #hash: StreamingDigest;

  constructor(file: CachedFile, fetcher: Pick<Fetcher, "current" | "start">) {
    this.#fetcher = fetcher;
    this.algorithm = present(file.descriptor.digest, "a digest to compare with").algorithm;
    this.#hash = streamingDigest(this.algorithm);
  }

  /** Hashes the next blocks up to `last`, as far as they are in memory. */
  advance(file: CachedFile, last: number): void {
    while (this.checksums.length <= last) {
      const fill = this.#fetcher.current(file, this.checksums.length as BlockIndex);
      const bytes = fill?.isReadable ? fill.bytes() : undefined;
      if (bytes === undefined || fill?.checksum === undefined) return;
      this.#hash.update(bytes);
      if (this.checksums.push(checksumText(fill.checksum)) === file.blockCount) this.value = this.#hash.hex();
    }
  }

  /** Fetches and hashes the remaining blocks. */
  async finish(file: CachedFile, signal: AbortSignal | undefined): Promise<void> {
    while (this.value === undefined) {
      const next = this.checksums.length as BlockIndex;
      let arrival: Promise<unknown> | undefined;
      for (let block = next; block < Math.min(file.blockCount, next + blocksAtOnce); block++) {
        if (this.#fetcher.current(file, block)?.isReadable === true) continue;
        const fill = this.#fetcher.start(file, block, { priority: readerPriority });
        if (block === next) arrival = fill.verified;
      }
      await untilAborted(arrival ?? Promise.resolve(), signal);
      this.advance(file, next);
    }
  }
}

export function checksumText(checksum: Uint8Array): string {
  return Buffer.from(checksum).toString("hex");
}
