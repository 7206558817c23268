/** Streaming gzip and zstd, on the thread pool and with constant memory. */

import { PassThrough, type Transform } from "node:stream";
import { finished } from "node:stream/promises";
import { createGunzip, createZstdDecompress, type Zlib } from "node:zlib";
import type { StoredBlob } from "../base/blobs.ts";
import { HeadpondError } from "../base/errors.ts";
import { MiB } from "../base/units.ts";

const options = { chunkSize: MiB };
/** Lets the decoder work while the consumer does. */
const chunksAhead = 8;

/** `produce` passes the stored bytes to `write`, and may reuse a chunk once that has resolved. */
type Produce = (write: (chunk: Uint8Array) => Promise<void>) => Promise<void>;

/**
 * Ends only after `produce` has, and throws its error. Throws `corrupt` for bytes that cannot be decompressed. A chunk
 * is valid until the next one is requested.
 */
export async function* decompressed(
  compression: StoredBlob["compression"],
  produce: Produce,
): AsyncGenerator<Uint8Array, void> {
  const output = new PassThrough({ objectMode: true, highWaterMark: chunksAhead / 2 });
  const decoder = compression === "none" ? undefined : new Decoder(compression, output);
  const write = (chunk: Uint8Array): Promise<void> => decoder?.write(chunk) ?? written(output, new Uint8Array(chunk));
  produce(write)
    .then(() => decoder?.end())
    .then(
      () => void output.end(),
      (error: Error) => void output.destroy(error),
    );
  for await (const chunk of output as AsyncIterable<Uint8Array<ArrayBuffer>>) {
    yield chunk;
    // The decoder has left a buffer that it has filled. Unless they are freed at once, these cause full garbage collections.
    const { buffer, byteOffset, length } = chunk;
    if (buffer.byteLength === options.chunkSize && byteOffset + length === buffer.byteLength) buffer.transfer(0);
  }
}

/** Node's decoder may stop after a frame, but a layer in the format `zstd:chunked` has some for each file. */
class Decoder {
  readonly #compression: "gzip" | "zstd";
  readonly #output: PassThrough;
  #stream: Transform & Zlib;
  /** The rest of the input is padding. */
  #isOver = false;

  constructor(compression: "gzip" | "zstd", output: PassThrough) {
    this.#compression = compression;
    this.#output = output;
    this.#stream = this.#open();
    output.once("close", () => this.#stream.destroy());
  }

  async write(chunk: Uint8Array): Promise<void> {
    for (let rest = chunk; !this.#isOver && !this.#output.destroyed; this.#stream = this.#open()) {
      const before = this.#stream.bytesWritten;
      await written(this.#stream, rest);
      rest = rest.subarray(this.#stream.bytesWritten - before);
      if (rest.length === 0) return;
      await this.end();
      this.#isOver = this.#compression === "gzip" || this.#stream.bytesWritten === 0;
      if (this.#isOver) return;
    }
  }

  /** Its errors reach the output. */
  async end(): Promise<void> {
    if (!this.#isOver) await finished(this.#stream.end(), { writable: false }).catch(() => {});
  }

  #open(): Transform & Zlib {
    const stream = this.#compression === "gzip" ? createGunzip(options) : createZstdDecompress(options);
    stream.on("error", (cause) =>
      this.#output.destroy(
        new HeadpondError("corrupt", `it is not valid ${this.#compression}: ${cause.message}`, { cause }),
      ),
    );
    stream.pipe(this.#output, { end: false });
    return stream;
  }
}

/** Also resolves if the stream is destroyed. */
function written(stream: Transform, chunk: Uint8Array): Promise<void> {
  return new Promise((resolve) => {
    stream.once("close", resolve).write(chunk, () => {
      stream.off("close", resolve);
      resolve();
    });
  });
}
