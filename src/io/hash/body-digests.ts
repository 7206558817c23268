/** Computes the digests of a body as it passes: on an I/O thread if its first chunk is in shared memory, and else inline. */

import { present } from "../../base/assert.ts";
import type { ContentDigest } from "../../base/file.ts";
import type { IoThreads, Operation } from "../io-threads.ts";
import { type BytesRef, bytesAt, isShared, refOf } from "../system/shared-buffers.ts";
import { Digest } from "./hash.ts";
import { type StreamingDigest, streamingDigest } from "./streaming-digest.ts";

export type BodyAlgorithm = ContentDigest["algorithm"] | "md5" | "sha1";

/** The second digest finds a piece of this size in the CPU's cache. */
const pieceBytes = 256 * 1024;

/** Asks for one chunk after another, until it gets none. Each request releases the chunk before. */
export const hashBody: Operation<readonly BodyAlgorithm[], string[], void, BytesRef | undefined> = {
  name: "hash-body",
  async run(algorithms, call) {
    const digests = algorithms.map(bodyDigest);
    for (let ref = await call.ask(); ref !== undefined; ref = await call.ask()) updateAll(digests, bytesAt(ref));
    return digests.map((digest) => digest.hex());
  },
};

export function bodyDigest(algorithm: BodyAlgorithm): StreamingDigest {
  return algorithm === "md5" || algorithm === "sha1" ? new Digest(algorithm) : streamingDigest(algorithm);
}

export class BodyDigests {
  readonly #algorithms: readonly BodyAlgorithm[];
  readonly #threads: IoThreads | undefined;
  #results: readonly string[] = [];

  constructor(algorithms: Iterable<BodyAlgorithm>, threads?: IoThreads) {
    this.#algorithms = [...new Set(algorithms)];
    this.#threads = this.#algorithms.length > 0 ? threads : undefined;
  }

  /** Yields each chunk while it is hashed. `outlastsNext`: the chunk stays valid until the second next is requested. */
  async *through(
    body: AsyncIterable<Uint8Array>,
    outlastsNext: (chunk: Uint8Array) => boolean = () => false,
  ): AsyncGenerator<Uint8Array, void, undefined> {
    const inline = this.#algorithms.map(bodyDigest);
    let hasher: ThreadHasher | undefined;
    let isFirst = true;
    try {
      for await (const chunk of body) {
        if (isFirst && this.#threads !== undefined && isShared(chunk))
          hasher = new ThreadHasher(this.#threads, this.#algorithms);
        isFirst = false;
        if (hasher === undefined) updateAll(inline, chunk);
        else await hasher.add(chunk);
        yield chunk;
        if (hasher !== undefined && !outlastsNext(chunk)) await hasher.idle;
      }
      this.#results = (await hasher?.end()) ?? inline.map((digest) => digest.hex());
    } finally {
      await hasher?.close();
    }
  }

  /** Call after the last chunk. */
  hex(algorithm: BodyAlgorithm): string {
    return present(this.#results[this.#algorithms.indexOf(algorithm)], `the ${algorithm} of the body`);
  }
}

function updateAll(digests: readonly StreamingDigest[], bytes: Uint8Array): void {
  for (let at = 0; at < bytes.length; at += pieceBytes) {
    for (const digest of digests) digest.update(bytes.subarray(at, at + pieceBytes));
  }
}

/** The main thread's side of `hashBody`. */
class ThreadHasher {
  readonly #closing = new AbortController();
  readonly #result: Promise<string[]>;
  /** Resolves when the thread asks for a chunk, with the function that replies, or when it has failed. */
  #asked = Promise.withResolvers<(ref: BytesRef | undefined) => void>();
  #hasFailed = false;

  constructor(threads: IoThreads, algorithms: readonly BodyAlgorithm[]) {
    const onUpdate = () => new Promise<BytesRef | undefined>((reply) => this.#asked.resolve(reply));
    this.#result = threads.run(hashBody, algorithms, { signal: this.#closing.signal, onUpdate });
    this.#result.catch(() => {
      this.#hasFailed = true;
      this.#asked.resolve(() => {});
    });
  }

  get idle(): Promise<unknown> {
    return this.#asked.promise;
  }

  /** Resolves when the thread has finished with the chunk before. */
  async add(chunk: Uint8Array | undefined): Promise<void> {
    const reply = await this.#asked.promise;
    if (this.#hasFailed) await this.#result;
    this.#asked = Promise.withResolvers();
    reply(chunk && refOf(chunk));
  }

  async end(): Promise<string[]> {
    await this.add(undefined);
    return this.#result;
  }

  /** Resolves when the thread no longer reads any chunk. */
  async close(): Promise<void> {
    this.#closing.abort();
    await this.#result.catch(() => {});
  }
}
