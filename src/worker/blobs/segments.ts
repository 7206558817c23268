/** The unpacked bytes of one blob that this worker has: segments in scratch space, or a few in memory if that is full. */

import { partitionPoint } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { crc32 } from "../../io/hash/hash.ts";
import type { ContentBlock, Scratch, ScratchSpace } from "../cache/scratch-space.ts";
import type { Cut } from "./segment-cutter.ts";

/** The unit of a checksum, and the most that one read returns. */
const pieceBytes = MiB;
const inMemoryBytesMax = 32 * MiB;
/** More than the headers of any weights. */
const loadedBytesMin = 4 * MiB;
/** The headers of an archive are never read. */
const usedShare = 0.99;

type Segment = { readonly data: Scratch; readonly length: number; readBytes: number };

export class Segments {
  /** The checksums are those of a blob that has matched its digest, so they verify a later pass as it arrives. */
  isVerified = false;
  readonly #scratch: Pick<ScratchSpace, "store">;
  /** By index, oldest first. */
  readonly #segments = new Map<number, Segment>();
  readonly #inMemory = new Set<number>();
  #inMemoryBytes = 0;
  /** Of each segment that a pass has reached, with a checksum for each piece. They outlive its bytes. */
  readonly #layout: { readonly start: number; readonly end: number; readonly checksums: readonly number[] }[] = [];

  constructor(scratch: Pick<ScratchSpace, "store">) {
    this.#scratch = scratch;
  }

  /** For a position that no pass has reached, this is the next new segment. */
  indexAt(position: number): number {
    return partitionPoint(this.#layout, ({ end }) => end <= position);
  }

  has(index: number): boolean {
    return this.#segments.get(index)?.data.isDropped === false;
  }

  /** Whether they are unlikely to save a download: more than some headers have been read, or the blob did not fit. */
  get isUsedUp(): boolean {
    let unreadBytes = 0;
    for (const { data, length, readBytes } of this.#segments.values()) {
      if (data.isCached || readBytes >= loadedBytesMin * usedShare) return true;
      unreadBytes += length * usedShare - readBytes;
    }
    return unreadBytes <= 0 || this.#inMemory.size > 0;
  }

  /** Call for each segment of a pass. Throws `corrupt` if it differs from the verified one. */
  async check({ index, start, bytes }: Cut): Promise<void> {
    const checksums = Array.from({ length: Math.ceil(bytes.length / pieceBytes) }, (_, i) =>
      crc32(bytes.subarray(i * pieceBytes, (i + 1) * pieceBytes)),
    );
    if (checksums.join() === this.#layout[index]?.checksums.join()) return;
    if (this.isVerified) throw new HeadpondError("corrupt", "its bytes differ from those that matched its digest");
    // Other bytes may have other headers, so all later segments are in doubt.
    for (let last = this.#layout.length - 1; last >= index; last--) await this.#drop(last);
    this.#layout.length = index;
    this.#layout.push({ start, end: start + bytes.length, checksums });
  }

  /** Copies a checked segment. False if there is no space. */
  async add({ index, bytes }: Cut, of: ContentBlock | undefined): Promise<boolean> {
    if (this.has(index)) return true;
    let data = await this.#scratch.store(bytes, of);
    if (data === undefined) {
      if (this.#inMemoryBytes >= inMemoryBytesMax) return false;
      const copy = new Uint8Array(bytes);
      data = {
        isDropped: false,
        isCached: false,
        read: async (at, length) => copy.subarray(at, at + length),
        drop: async () => {},
      };
      this.#inMemory.add(index);
      this.#inMemoryBytes += bytes.length;
    }
    this.#segments.delete(index);
    this.#segments.set(index, { data, length: bytes.length, readBytes: 0 });
    return true;
  }

  /** The start of a range. Undefined if its segment is missing or was damaged on disk. */
  async read(position: number, length: number): Promise<Uint8Array | undefined> {
    const index = this.indexAt(position);
    const place = this.#layout[index];
    const segment = this.has(index) ? this.#segments.get(index) : undefined;
    if (segment === undefined || place === undefined) return undefined;
    const offset = position - place.start;
    const start = offset - (offset % pieceBytes);
    const piece = await segment.data.read(start, Math.min(pieceBytes, segment.length - start)).catch(() => undefined);
    if (piece === undefined || crc32(piece) !== place.checksums[start / pieceBytes]) {
      if (this.#segments.get(index) === segment) await this.#drop(index, "damaged");
      return undefined;
    }
    const bytes = piece.subarray(offset - start, offset - start + length);
    segment.readBytes += bytes.length;
    return bytes;
  }

  /** Drops the oldest segment that `may` allows. False if there is none. */
  async dropOne(may: (index: number, wasRead: boolean) => boolean): Promise<boolean> {
    for (const [index, { data, length, readBytes }] of this.#segments) {
      if (data.isCached || !may(index, readBytes >= length * usedShare)) continue;
      await this.#drop(index);
      return true;
    }
    return false;
  }

  async clear(): Promise<void> {
    const all = [...this.#segments.values()];
    this.#segments.clear();
    this.#inMemory.clear();
    this.#inMemoryBytes = 0;
    for (const { data } of all) await data.drop();
  }

  async #drop(index: number, why?: "damaged"): Promise<void> {
    const segment = this.#segments.get(index);
    this.#segments.delete(index);
    if (this.#inMemory.delete(index)) this.#inMemoryBytes -= segment?.length ?? 0;
    await segment?.data.drop(why);
  }
}
