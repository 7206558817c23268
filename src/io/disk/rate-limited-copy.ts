/**
 * Copies a large file with little effect on other I/O: in pieces, with direct I/O, at a limited rate, syncing and
 * hashing as it goes. A buffered copy would leave gigabytes of dirty pages that delay every other fsync; with direct
 * writes, a small write waits for at most one piece.
 */

import { assert } from "../../base/assert.ts";
import { KiB, MiB } from "../../base/units.ts";
import type { Clock } from "../clock.ts";
import { Xxh64 } from "../hash/hash.ts";
import { alignedBuffer, directAlignmentBytes } from "../system/aligned-buffer.ts";
import { type Disk, readFully } from "./disk.ts";

export type RateLimitedCopyLimits = {
  /** Size of one write; a multiple of 4096. */
  readonly pieceBytes: number;
  readonly bytesPerSecond: number;
  /** Bytes written between two syncs of the disk's cache. */
  readonly unsyncedBytesMax: number;
};

export const rateLimitedCopyLimits: RateLimitedCopyLimits = {
  pieceBytes: 256 * KiB,
  bytesPerSecond: 256 * MiB,
  unsyncedBytesMax: 16 * MiB,
};

export type RateLimitedCopyRequest = {
  readonly from: { read(buffer: Uint8Array, position: number): Promise<number> };
  /** Must not exist. Removed if the copy fails. */
  readonly to: string;
  readonly sizeBytes: number;
  /** Replaces the first bytes of `from`. */
  readonly head: Uint8Array;
  /** The ranges to copy, ascending, at positions that are multiples of 4096. Everything else becomes a hole. */
  readonly runs: Iterable<readonly [position: number, length: number]>;
  /** Modifies the bytes before they are written. */
  readonly amend?: (bytes: Uint8Array, position: number) => void;
  readonly signal?: AbortSignal;
};

export type FileChecksum = { readonly bytes: number; readonly xxh64: string };

export class RateLimitedCopier {
  readonly #disk: Disk;
  readonly #clock: Clock;
  readonly #limits: RateLimitedCopyLimits;

  constructor(options: {
    readonly disk: Disk;
    readonly clock: Clock;
    readonly limits?: Partial<RateLimitedCopyLimits>;
  }) {
    this.#disk = options.disk;
    this.#clock = options.clock;
    this.#limits = { ...rateLimitedCopyLimits, ...options.limits };
    assert(this.#limits.pieceBytes % directAlignmentBytes === 0, "pieces of a direct copy are multiples of 4096 bytes");
  }

  /** Returns the checksum once the contents are durable. The caller must sync the directory. */
  async copy(request: RateLimitedCopyRequest): Promise<FileChecksum> {
    const { to, sizeBytes, head } = request;
    const { pieceBytes } = this.#limits;
    assert(head.length <= pieceBytes, `the head of a copy has at most ${pieceBytes} bytes`);
    const file = await this.#disk.open(to, "create", { direct: true });
    let isDone = false;
    try {
      const sum = await this.#copyPieces(request, file);
      await file.truncate(sizeBytes);
      await file.datasync();
      isDone = true;
      return sum;
    } finally {
      await file.close();
      if (!isDone) await this.#disk.removeTree(to);
    }
  }

  async #copyPieces(
    { from, sizeBytes, head, runs, amend, signal }: RateLimitedCopyRequest,
    file: { write(buffer: Uint8Array, position: number): Promise<void>; datasync(): Promise<void> },
  ): Promise<FileChecksum> {
    const { pieceBytes, bytesPerSecond, unsyncedBytesMax } = this.#limits;
    const clock = this.#clock;
    const hash = new Xxh64();
    // Double buffering: the next piece is read while one is written.
    const buffers = [alignedBuffer(pieceBytes), alignedBuffer(pieceBytes)] as const;
    const pieces = piecesOf(runs, pieceBytes);
    const load = async (buffer: Buffer): Promise<Piece | undefined> => {
      const next = pieces.next();
      if (next.done === true) return undefined;
      const { value } = next;
      const bytes = buffer.subarray(0, value.length);
      // Zero-fill past the end of the source.
      bytes.fill(0, await readFully(from, bytes, value.position));
      if (value.position === 0) bytes.set(head);
      amend?.(bytes, value.position);
      return { bytes, position: value.position };
    };
    let hashedBytes = 0;
    let unsyncedBytes = 0;
    let dueMs = clock.monotonicMs();
    let next = load(buffers[0]);
    try {
      for (let current = 0; ; current ^= 1) {
        signal?.throwIfAborted();
        const piece = await next;
        await this.#hashZeros(hash, (piece?.position ?? sizeBytes) - hashedBytes);
        if (piece === undefined) break;
        next = load(buffers[current ^ 1] as Buffer);
        next.catch(() => {});
        const { bytes, position } = piece;
        hash.update(bytes);
        hashedBytes = position + bytes.length;
        // Direct writes must cover whole pages.
        const paddedBytes = Math.ceil(bytes.length / directAlignmentBytes) * directAlignmentBytes;
        await file.write((buffers[current] as Buffer).subarray(0, paddedBytes).fill(0, bytes.length), position);
        unsyncedBytes += bytes.length;
        if (unsyncedBytes >= unsyncedBytesMax) {
          await file.datasync();
          unsyncedBytes = 0;
        }
        // Do not catch up after slow writes, because bursts are what delays other I/O.
        const nowMs = clock.monotonicMs();
        dueMs = Math.max(dueMs, nowMs - burstMs) + (bytes.length / bytesPerSecond) * 1000;
        if (dueMs - nowMs >= 1) await clock.sleep(dueMs - nowMs, signal);
      }
    } finally {
      // The caller must not close `from` during a read.
      await next.catch(() => {});
    }
    return { bytes: sizeBytes, xxh64: hash.hex() };
  }

  async #hashZeros(hash: Xxh64, count: number): Promise<void> {
    for (let left = count; left > 0; left -= zeros.length) {
      hash.update(zeros.subarray(0, Math.min(left, zeros.length)));
      await this.#clock.nextTurn();
    }
  }
}

type Piece = { readonly bytes: Buffer; readonly position: number };

const zeros = new Uint8Array(MiB);

function* piecesOf(
  runs: RateLimitedCopyRequest["runs"],
  pieceBytes: number,
): Generator<{ position: number; length: number }, void> {
  for (const [position, length] of runs) {
    assert(position % directAlignmentBytes === 0, `a run begins at ${position}, which is no multiple of 4096`);
    for (let done = 0; done < length; done += pieceBytes) {
      yield { position: position + done, length: Math.min(pieceBytes, length - done) };
    }
  }
}

/** Allowed catch-up, since timers fire a millisecond or more late. */
const burstMs = 5;
