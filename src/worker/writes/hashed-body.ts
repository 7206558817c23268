/**
 * Hashes the body of a write as it passes. A large body that is not in shared memory yet is gathered into batches there.
 * An I/O thread hashes one batch while the next is gathered, and others can copy from it.
 */

import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { BodyDigests } from "../../io/hash/body-digests.ts";
import type { BodySums } from "../../io/hash/upload-operations.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";
import { copy, isShared } from "../../io/system/shared-buffers.ts";

export type HashedBody = {
  /** A chunk is valid until the next one is requested. */
  readonly chunks: AsyncIterable<Uint8Array>;
  /** Call after the last chunk. */
  readonly sums: () => BodySums;
};

const batchBytes = 4 * MiB;
/** A slow body is passed on in smaller batches, because replicas follow it as it arrives. */
const batchMs = 20;

export class BodyHashing {
  readonly threads: IoThreads;
  readonly #clock: Clock;
  readonly #pool: BufferPool;

  constructor({
    threads,
    clock,
    writesMax,
  }: { readonly threads: IoThreads; readonly clock: Clock; readonly writesMax: number }) {
    this.threads = threads;
    this.#clock = clock;
    this.#pool = new BufferPool({
      bufferBytes: 2 * batchBytes,
      countMax: Math.max(1, writesMax),
      isShared: true,
      keptMax: { count: 0, clock },
    });
  }

  of(body: AsyncIterable<Uint8Array>, sizeBytes: number | undefined): HashedBody {
    const digests = new BodyDigests(["sha256", "crc32"], this.threads);
    return {
      chunks: this.#hash(body, digests, sizeBytes),
      sums: () => ({ sha256: digests.hex("sha256"), crc32: Number.parseInt(digests.hex("crc32"), 16) }),
    };
  }

  async *#hash(
    body: AsyncIterable<Uint8Array>,
    digests: BodyDigests,
    sizeBytes = Infinity,
  ): AsyncGenerator<Uint8Array> {
    const memory = this.threads.count > 0 && sizeBytes > MiB ? this.#pool.tryTake() : undefined;
    if (memory === undefined) return yield* digests.through(body);
    try {
      yield* digests.through(this.#batches(body, memory), ({ buffer }) => buffer === memory.buffer);
    } finally {
      this.#pool.give(memory);
    }
  }

  /** Uses the two halves of `memory` in turn. */
  async *#batches(body: AsyncIterable<Uint8Array>, memory: Uint8Array): AsyncGenerator<Uint8Array> {
    let start = 0;
    let filled = 0;
    let dueMs = 0;
    for await (const chunk of body) {
      if (filled === 0 && isShared(chunk)) {
        yield chunk;
        continue;
      }
      for (let at = 0; at < chunk.length;) {
        const taken = chunk.subarray(at, at + batchBytes - filled);
        copy(taken, memory.subarray(start + filled));
        at += taken.length;
        filled += taken.length;
        if (filled < batchBytes && this.#clock.monotonicMs() < dueMs) continue;
        yield memory.subarray(start, start + filled);
        [start, filled] = [batchBytes - start, 0];
        dueMs = this.#clock.monotonicMs() + batchMs;
      }
    }
    if (filled > 0) yield memory.subarray(start, start + filled);
  }
}
