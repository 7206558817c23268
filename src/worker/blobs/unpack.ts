/** One pass over a blob: verifies and decompresses it, cuts it into segments, and indexes it on request. */

import { type ArchiveIndex, type IndexOrder, type StoredBlob, unpackedBytesMaxOf } from "../../base/blobs.ts";
import { HeadpondError } from "../../base/errors.ts";
import { formatBytes } from "../../base/units.ts";
import { decompressed } from "../../io/decompress.ts";
import { Digest } from "../../io/hash/hash.ts";
import type { ArchiveSource } from "../../under-store/tar-index.ts";
import { segmentBytes } from "./segments.ts";

type Pass = {
  readonly blob: StoredBlob;
  readonly index: IndexOrder | undefined;
  /** Delivers the stored bytes. The caller stops it if the pass fails. */
  readonly download: (onChunk: (chunk: Uint8Array) => Promise<void>) => Promise<void>;
  /** `bytes` are reused afterwards. The last segment comes only when the blob has matched its digest. */
  readonly onSegment: (index: number, bytes: Uint8Array) => Promise<void>;
};

/** Throws `corrupt` for wrong bytes, and `unsupported` beyond a limit. */
export async function unpack(pass: Pass): Promise<ArchiveIndex & { readonly sizeBytes: number }> {
  const { blob, index } = pass;
  const chunks = unpackedChunks(pass);
  const source = new StreamSource(chunks, unpackedBytesMaxOf(blob));
  try {
    const { directory } = index ?? {};
    const { entries, isWhole }: ArchiveIndex =
      index?.directory === undefined
        ? { entries: [], isWhole: false }
        : await (await import("../../under-store/tar-index.ts")).indexTar(source, index);
    const digest = index !== undefined && directory === undefined ? new Digest("sha256") : undefined;
    const sizeBytes = await source.advance(Number.POSITIVE_INFINITY, (bytes) => digest?.update(bytes));
    if (digest !== undefined) entries.push({ kind: "file", path: "", offset: 0, sizeBytes, sha256: digest.hex() });
    return { sizeBytes, entries, isWhole };
  } finally {
    await chunks.return();
  }
}

async function* unpackedChunks({ blob, download, onSegment }: Pass): AsyncGenerator<Uint8Array, void> {
  const bytesMax = unpackedBytesMaxOf(blob);
  const digest = new Digest("sha256");
  const chunks = decompressed(blob.compression, (write) =>
    download((chunk) => {
      const written = write(chunk);
      digest.update(chunk);
      return written;
    }),
  );
  const segment = Buffer.allocUnsafeSlow(Math.min(segmentBytes, bytesMax));
  let index = 0;
  let filled = 0;
  for await (const chunk of chunks) {
    if (index * segmentBytes + filled + chunk.length > bytesMax)
      throw new HeadpondError(
        "unsupported",
        `it unpacks to more than ${formatBytes(bytesMax)}, the most for a layer of its size`,
      );
    for (let rest = chunk; rest.length > 0; ) {
      if (filled === segmentBytes) {
        await onSegment(index++, segment);
        filled = 0;
      }
      const part = rest.subarray(0, segmentBytes - filled);
      segment.set(part, filled);
      filled += part.length;
      rest = rest.subarray(part.length);
    }
    yield chunk;
  }
  if (digest.hex() !== blob.sha256) throw new HeadpondError("corrupt", "its bytes do not match its digest");
  await onSegment(index, segment.subarray(0, filled));
}

class StreamSource implements ArchiveSource {
  readonly bytesMax: number;
  readonly #chunks: AsyncIterator<Uint8Array, void>;
  #rest: Uint8Array = new Uint8Array();
  #position = 0;

  constructor(chunks: AsyncIterator<Uint8Array, void>, bytesMax: number) {
    this.#chunks = chunks;
    this.bytesMax = bytesMax;
  }

  async read(position: number, length: number): Promise<Uint8Array> {
    const parts: Uint8Array[] = [];
    await this.advance(position);
    await this.advance(position + length, (bytes) => parts.push(bytes));
    return Buffer.concat(parts);
  }

  async sha256(position: number, length: number): Promise<string> {
    const digest = new Digest("sha256");
    await this.advance(position);
    const end = await this.advance(position + length, (bytes) => digest.update(bytes));
    if (end < position + length)
      throw new HeadpondError("unsupported", "it ends in the middle of a file: pack it again");
    return digest.hex();
  }

  /** Returns the new position, which is before `to` at the end of the stream. */
  async advance(to: number, onBytes?: (bytes: Uint8Array) => unknown): Promise<number> {
    while (this.#position < to) {
      if (this.#rest.length === 0) {
        const next = await this.#chunks.next();
        if (next.done === true) break;
        this.#rest = next.value;
      }
      const part = this.#rest.subarray(0, to - this.#position);
      onBytes?.(part);
      this.#position += part.length;
      this.#rest = this.#rest.subarray(part.length);
    }
    return this.#position;
  }
}
