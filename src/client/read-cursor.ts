/**
 * Tracks one read across its attempts at workers, and decides where each attempt starts. A whole read of a file with a
 * digest either delivers bytes that match the digest or fails before its last byte. Other reads resume at their offset.
 *
 * Workers check the digest only for a response that covers the whole file, and say at its start whether their copy has
 * already matched. So a range can continue a whole read only if both workers said so. Otherwise the next attempt
 * *replays* the file from its start: the bytes that were already delivered are compared by their block checksums, and
 * dropped. A read of a verified copy computes nothing.
 */

import { HeadpondError, toHeadpondError } from "../base/errors.ts";
import type { FileDescriptor } from "../base/file.ts";
import type { Xxh64 } from "../io/hash/hash.ts";
import type { DigestCheck, DigestState } from "../rpc/worker-service.ts";

/** Replays in a row that may break before they deliver a new byte. */
const replaysWithoutProgressMax = 3;

/** The xxh64 of the first `length` bytes of a block. */
type BlockChecksum = { readonly length: number; readonly hex: string };

/** What is known about the response in progress. */
type Attempt = {
  readonly start: number;
  /** The read's offset when the attempt began. */
  readonly deliveredBefore: number;
  /** The position of its next byte. */
  at: number;
  isVerified: boolean;
  /** The attempt was a range, from a copy that is not verified. */
  isDeclined: boolean;
  /** Present if bytes must be hashed. */
  newHash: (() => Xxh64) | undefined;
  /** Checksum of the block that contains `at`, up to `at`. */
  blockHash: Xxh64 | undefined;
};

export class ReadCursor implements DigestCheck {
  /** Bytes before this position have been delivered. */
  offset: number;
  readonly end: number;
  readonly #file: FileDescriptor;
  readonly #isChecked: boolean;
  /** Some delivered bytes came from a copy that had not matched its digest. They end at this position. */
  #unverifiedEnd = 0;
  /** Checksums of those unverified bytes, by block. */
  readonly #checksums: (BlockChecksum | undefined)[] = [];
  #replaysWithoutProgress = 0;
  #attempt: Attempt;

  constructor(file: FileDescriptor, position: number, length: number) {
    this.#file = file;
    this.offset = position;
    this.end = position + length;
    this.#isChecked = file.digest !== undefined && position === 0 && length === file.sizeBytes;
    this.#attempt = this.#newAttempt(position);
  }

  /** Where the current attempt starts. */
  get position(): number {
    return this.#attempt.start;
  }

  /** For the data port, if this read is checked against a digest. */
  get check(): DigestCheck | undefined {
    return this.#isChecked ? this : undefined;
  }

  /** Whether the current attempt repeats delivered bytes, so that all of its bytes must pass through `take`. */
  get isReplay(): boolean {
    return this.#attempt.start < this.#attempt.deliveredBefore;
  }

  begin(state: DigestState, isInProcess = false): Promise<void> | undefined {
    const attempt = this.#attempt;
    attempt.isVerified = state === "verified";
    if (attempt.start > 0 && !attempt.isVerified) {
      attempt.isDeclined = true;
      throw new HeadpondError("unavailable", `the worker has not verified its copy of ${this.#file.path}`);
    }
    const isHashed = this.#unverifiedEnd > 0 || (!attempt.isVerified && (!isInProcess || this.isReplay));
    return isHashed ? this.#startHashing(attempt) : undefined;
  }

  block(index: number, checksum: Uint8Array): void {
    if (this.isReplay) return;
    const { blockSizeBytes, sizeBytes } = this.#file;
    const length = Math.min(blockSizeBytes, sizeBytes - index * blockSizeBytes);
    const sum = { length, hex: Buffer.from(checksum).toString("hex") };
    // Blocks are replaced with other bytes only after a mismatch, which ends the attempt.
    this.#checksums[index] ??= sum;
  }

  /** Takes the attempt's next bytes, and returns those that are new. Throws `corrupt`. */
  take(chunk: Uint8Array): Uint8Array {
    const attempt = this.#attempt;
    if (chunk.length > this.end - attempt.at) {
      throw new HeadpondError("corrupt", `a worker sent more of ${this.#file.path} than was requested`);
    }
    const repeated = this.offset - attempt.at;
    if (attempt.newHash !== undefined) this.#hash(attempt, attempt.newHash, chunk);
    this.advance(chunk.length);
    return repeated > 0 ? chunk.subarray(repeated) : chunk;
  }

  /** Counts bytes that went to the destination without passing through `take`. */
  advance(count: number): void {
    const attempt = this.#attempt;
    attempt.at += count;
    if (attempt.at <= this.offset) return;
    this.offset = attempt.at;
    if (this.#isChecked && !attempt.isVerified) this.#unverifiedEnd = attempt.at;
  }

  /**
   * Ends a failed attempt and prepares the next. Returns true if that should go to the same worker. Throws if the read
   * cannot continue.
   */
  interrupted(thrown: unknown): boolean {
    const attempt = this.#attempt;
    if (!this.#isChecked) {
      this.#attempt = this.#newAttempt(this.offset);
      return false;
    }
    const error = toHeadpondError(thrown);
    const hasReceived = attempt.at > attempt.start;
    this.#settleChecksums(attempt);
    const isSuspect = this.#unverifiedEnd > 0;
    if (isSuspect && error.code === "corrupt") {
      throw new HeadpondError("corrupt", error.message, { cause: error, details: { heldBack: true } });
    }
    if (this.offset > attempt.deliveredBefore) this.#replaysWithoutProgress = 0;
    else if (hasReceived) this.#replaysWithoutProgress++;
    if (this.#replaysWithoutProgress > replaysWithoutProgressMax || !this.#areChecksumsComplete())
      throw this.#heldBack(error);
    this.#attempt = this.#newAttempt(isSuspect || attempt.isDeclined ? 0 : this.offset);
    // A worker reports a mismatch by closing the connection. It repairs the file or refuses it when asked again, while
    // every other worker would fetch the file from the under store.
    return attempt.isDeclined || (isSuspect && hasReceived && error.code === "unavailable");
  }

  /** The error for a read that gives up. If only the last block is missing, its digest check may have been skipped. */
  failure(thrown: unknown): unknown {
    const { sizeBytes, blockSizeBytes } = this.#file;
    const lastBlockStart = Math.floor((sizeBytes - 1) / blockSizeBytes) * blockSizeBytes;
    if (this.#unverifiedEnd === 0 || this.offset < lastBlockStart) return thrown;
    const { code } = toHeadpondError(thrown);
    return code === "cancelled" || code === "compacted" ? thrown : this.#heldBack(thrown);
  }

  #newAttempt(start: number): Attempt {
    return {
      start,
      deliveredBefore: this.offset,
      at: start,
      isVerified: false,
      isDeclined: false,
      newHash: undefined,
      blockHash: undefined,
    };
  }

  /** The hashes are imported on demand: they compile WebAssembly with a top-level await, which `require` cannot load. */
  async #startHashing(attempt: Attempt): Promise<void> {
    const { Xxh64: Hash } = await import("../io/hash/hash.ts");
    attempt.newHash = () => new Hash();
  }

  /** Hashes the bytes at `attempt.at`, and compares them with what earlier attempts have delivered. */
  #hash(attempt: Attempt, newHash: () => Xxh64, chunk: Uint8Array): void {
    const { blockSizeBytes } = this.#file;
    const chunkEnd = attempt.at + chunk.length;
    for (let { at } = attempt; at < chunkEnd;) {
      const block = Math.floor(at / blockSizeBytes);
      if (attempt.isVerified && block >= this.#checksums.length) break;
      const blockEnd = Math.min((block + 1) * blockSizeBytes, this.end);
      const known = this.#checksums[block];
      const knownEnd = block * blockSizeBytes + (known?.length ?? 0);
      const stop = Math.min(chunkEnd, knownEnd > at ? knownEnd : blockEnd);
      const hash = (attempt.blockHash ??= newHash()).update(chunk.subarray(at - attempt.at, stop - attempt.at));
      at = stop;
      if (at === knownEnd && hash.hex() !== known?.hex) throw this.#mismatch();
      if (at < blockEnd) continue;
      if (!attempt.isVerified) this.#record(at, hash);
      attempt.blockHash = undefined;
    }
  }

  /** Makes the checksums describe exactly the unverified bytes that were delivered, after an attempt has ended. */
  #settleChecksums({ at, deliveredBefore, blockHash, isVerified }: Attempt): void {
    const { blockSizeBytes } = this.#file;
    const last = this.#checksums.length - 1;
    const isCompared = at >= last * blockSizeBytes + (this.#checksums[last]?.length ?? 0);
    if (isVerified) {
      if (isCompared && this.#areChecksumsComplete()) this.#unverifiedEnd = 0;
    } else if (blockHash !== undefined) {
      // New bytes within an in-process worker's checksum of a whole block: no checksum covers both them and the old
      // ones.
      if (!isCompared && at > deliveredBefore) this.#checksums[last] = undefined;
      else this.#record(at, blockHash);
    }
    if (this.#unverifiedEnd === 0) this.#checksums.length = 0;
  }

  /** Records the hash of a block's bytes before `end`, unless more of the block is already known. */
  #record(end: number, hash: Xxh64): void {
    const block = Math.floor((end - 1) / this.#file.blockSizeBytes);
    const length = end - block * this.#file.blockSizeBytes;
    if (length > (this.#checksums[block]?.length ?? 0)) this.#checksums[block] = { length, hex: hash.hex() };
  }

  /** Whether a replay can compare every unverified byte. */
  #areChecksumsComplete(): boolean {
    const { blockSizeBytes } = this.#file;
    for (let block = 0, start = 0; start < this.#unverifiedEnd; block++, start += blockSizeBytes) {
      if ((this.#checksums[block]?.length ?? 0) < Math.min(blockSizeBytes, this.#unverifiedEnd - start)) return false;
    }
    return true;
  }

  #mismatch(): HeadpondError {
    const { path, digest } = this.#file;
    const message = `${path}: some bytes of this read do not match the file's ${digest?.algorithm} digest: read it again`;
    return new HeadpondError("corrupt", message);
  }

  #heldBack(cause: unknown): HeadpondError {
    const message = `${this.#file.path}: the read broke off before the file's digest was checked: read it again`;
    return new HeadpondError("unavailable", message, { cause, details: { heldBack: true } });
  }
}
