/** The unpacked bytes of one blob that this worker has: segments in scratch space, or a few in memory if that is full. */

import { HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { crc32 } from "../../io/hash/hash.ts";
import type { Scratch, ScratchSpace } from "../cache/scratch-space.ts";

export const segmentBytes = 8 * MiB;
/** The unit of a checksum, and the most that one read returns. */
const pieceBytes = MiB;
const inMemoryMax = 4;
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
  /** Of each segment's pieces. They outlive its bytes. */
  readonly #checksums = new Map<number, readonly number[]>();

  constructor(scratch: Pick<ScratchSpace, "store">) {
    this.#scratch = scratch;
  }

  has(index: number): boolean {
    return this.#segments.get(index)?.data.isDropped === false;
  }

  /** Whether they are unlikely to save a download: more than some headers have been read, or the blob did not fit. */
  get isUsedUp(): boolean {
    let unreadBytes = 0;
    for (const { length, readBytes } of this.#segments.values()) {
      if (readBytes >= segmentBytes * usedShare) return true;
      unreadBytes += length * usedShare - readBytes;
    }
    return unreadBytes <= 0 || this.#inMemory.size > 0;
  }

  /** Call for each segment of a pass. Throws `corrupt` if it differs from the verified one. */
  async check(index: number, bytes: Uint8Array): Promise<void> {
    const checksums = Array.from({ length: Math.ceil(bytes.length / pieceBytes) }, (_, i) =>
      crc32(bytes.subarray(i * pieceBytes, (i + 1) * pieceBytes)),
    );
    if (checksums.join() === this.#checksums.get(index)?.join()) return;
    if (this.isVerified) throw new HeadpondError("corrupt", "its bytes differ from those that matched its digest");
    await this.#drop(index);
    this.#checksums.set(index, checksums);
  }

  /** Copies a checked segment. False if there is no space. */
  async add(index: number, bytes: Uint8Array): Promise<boolean> {
    if (this.has(index)) return true;
    let data = await this.#scratch.store(bytes);
    if (data === undefined) {
      if (this.#inMemory.size >= inMemoryMax) return false;
      const copy = new Uint8Array(bytes);
      data = { isDropped: false, read: async (at, length) => copy.subarray(at, at + length), drop: async () => {} };
      this.#inMemory.add(index);
    }
    this.#segments.delete(index);
    this.#segments.set(index, { data, length: bytes.length, readBytes: 0 });
    return true;
  }

  /** The start of a range; empty past the end of the blob. Undefined if its segment is missing or was damaged on disk. */
  async read(position: number, length: number): Promise<Uint8Array | undefined> {
    const index = Math.floor(position / segmentBytes);
    const segment = this.has(index) ? this.#segments.get(index) : undefined;
    if (segment === undefined) return undefined;
    const offset = position % segmentBytes;
    if (offset >= segment.length) return new Uint8Array();
    const start = offset - (offset % pieceBytes);
    const piece = await segment.data.read(start, Math.min(pieceBytes, segment.length - start)).catch(() => undefined);
    if (piece === undefined || crc32(piece) !== this.#checksums.get(index)?.[start / pieceBytes]) {
      if (this.#segments.get(index) === segment) await this.#drop(index);
      return undefined;
    }
    const bytes = piece.subarray(offset - start, offset - start + length);
    segment.readBytes += bytes.length;
    return bytes;
  }

  /** Drops the oldest segment that `may` allows. False if there is none. */
  async dropOne(may: (index: number, wasRead: boolean) => boolean): Promise<boolean> {
    for (const [index, { length, readBytes }] of this.#segments) {
      if (!may(index, readBytes >= length * usedShare)) continue;
      await this.#drop(index);
      return true;
    }
    return false;
  }

  async clear(): Promise<void> {
    const all = [...this.#segments.values()];
    this.#segments.clear();
    this.#inMemory.clear();
    for (const { data } of all) await data.drop();
  }

  async #drop(index: number): Promise<void> {
    const segment = this.#segments.get(index);
    this.#segments.delete(index);
    this.#inMemory.delete(index);
    await segment?.data.drop();
  }
}
