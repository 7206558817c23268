/**
 * Hashes the body of a write as it passes. A large body is gathered into batches in shared memory, which is the main
 * thread's only copy. An I/O thread hashes one batch while the next is gathered, and others can copy from it.
 */

import { present } from "../../base/assert.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { BodyHasher, type BodySums, copy, hashBody } from "../../io/hash/upload-operations.ts";
import type { IoThreads } from "../../io/io-threads.ts";
import { BufferPool } from "../../io/system/aligned-buffer.ts";
import { type BytesRef, refOf } from "../../io/system/shared-buffers.ts";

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
    let sums: BodySums | undefined;
    const hashed = this.#hash(body, sizeBytes);
    const chunks = async function* (): AsyncGenerator<Uint8Array> {
      sums = yield* hashed;
    };
    return { chunks: chunks(), sums: () => present(sums, "the end of the body") };
  }

  async *#hash(body: AsyncIterable<Uint8Array>, sizeBytes = Infinity): AsyncGenerator<Uint8Array, BodySums> {
    const memory = this.threads.count > 0 && sizeBytes > MiB ? this.#pool.tryTake() : undefined;
    if (memory === undefined) return yield* hashInline(body);
    const hasher = new ThreadHasher(this.threads);
    try {
      for await (const batch of this.#batches(body, memory)) {
        await hasher.add(batch);
        yield batch;
      }
      return await hasher.end();
    } finally {
      await hasher.close();
      this.#pool.give(memory);
    }
  }

  /** Uses the two halves of `memory` in turn. */
  async *#batches(body: AsyncIterable<Uint8Array>, memory: Uint8Array): AsyncGenerator<Uint8Array> {
    let start = 0;
    let filled = 0;
    let dueMs = 0;
    for await (const chunk of body) {
      for (let at = 0; at < chunk.length; ) {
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

async function* hashInline(body: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array, BodySums> {
  const hasher = new BodyHasher();
  for await (const chunk of body) {
    hasher.update(chunk);
    yield chunk;
  }
  return hasher.result();
}

/** The main thread's side of `hashBody`. */
class ThreadHasher {
  readonly #closing = new AbortController();
  readonly #result: Promise<BodySums>;
  /** Resolves when the thread asks for a batch, with the function that replies, or when it has failed. */
  #asked = Promise.withResolvers<(ref: BytesRef | undefined) => void>();
  #hasFailed = false;

  constructor(threads: IoThreads) {
    const onUpdate = () => new Promise<BytesRef | undefined>((reply) => this.#asked.resolve(reply));
    this.#result = threads.run(hashBody, undefined, { signal: this.#closing.signal, onUpdate });
    this.#result.catch(() => {
      this.#hasFailed = true;
      this.#asked.resolve(() => {});
    });
  }

  /** Resolves when the thread has finished with the batch before. */
  async add(batch: Uint8Array | undefined): Promise<void> {
    const reply = await this.#asked.promise;
    if (this.#hasFailed) await this.#result;
    this.#asked = Promise.withResolvers();
    reply(batch && refOf(batch));
  }

  async end(): Promise<BodySums> {
    await this.add(undefined);
    return this.#result;
  }

  /** Resolves when the thread no longer reads any batch. */
  async close(): Promise<void> {
    this.#closing.abort();
    await this.#result.catch(() => {});
  }
}
