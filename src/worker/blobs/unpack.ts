/** One pass over a blob: verifies and decompresses it, cuts it into segments, and indexes it on request. */

import { type ArchiveIndex, type IndexOrder, type StoredBlob, unpackedBytesMaxOf } from "../../base/blobs.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { formatBytes } from "../../base/units.ts";
import { decompressed } from "../../io/decompress.ts";
import { Digest } from "../../io/hash/hash.ts";
import type { ArchiveSource } from "../../under-store/tar-index.ts";
import type { SegmentCutter } from "./segment-cutter.ts";

type Pass = {
  readonly blob: StoredBlob;
  readonly index: IndexOrder | undefined;
  /** Delivers the stored bytes. The caller stops it if the pass fails. */
  readonly download: (onChunk: (chunk: Uint8Array) => Promise<void>) => Promise<void>;
  /** Its last segment comes only when the blob has matched its digest. */
  readonly cutter: SegmentCutter;
  /** Called for each entry of an archive, before its contents are cut. */
  readonly onMember: (path: string, offset: number) => void;
};

/** Throws `corrupt` for wrong bytes, and `unsupported` beyond a limit. */
export async function unpack(pass: Pass): Promise<ArchiveIndex & { readonly sizeBytes: number }> {
  const { blob, index, cutter } = pass;
  const { indexTar, tarMembers } = await import("../../under-store/tar-index.ts");
  const chunks = unpackedChunks(pass);
  const digest = index !== undefined && index.directory === undefined ? new Digest("sha256") : undefined;
  const source = new StreamSource(chunks, unpackedBytesMaxOf(blob), pass, digest);
  /** Only the cutter needs the entries, and the blob may be no archive. */
  const walk = async (): Promise<ArchiveIndex> => {
    try {
      for await (const _ of tarMembers(source));
    } catch (error) {
      if (source.hasFailed || !isHeadpondError(error, "corrupt", "unsupported")) throw error;
    }
    return { entries: [], isWhole: false };
  };
  try {
    const { entries, isWhole } = await (index?.directory === undefined ? walk() : indexTar(source, index));
    const sizeBytes = await source.advance(Number.POSITIVE_INFINITY);
    await cutter.end();
    if (digest !== undefined) entries.push({ kind: "file", path: "", offset: 0, sizeBytes, sha256: digest.hex() });
    return { sizeBytes, entries, isWhole };
  } finally {
    await chunks.return();
  }
}

async function* unpackedChunks({ blob, download }: Pass): AsyncGenerator<Uint8Array, void> {
  const bytesMax = unpackedBytesMaxOf(blob);
  const digest = new Digest("sha256");
  const chunks = decompressed(blob.compression, (write) =>
    download((chunk) => {
      const written = write(chunk);
      digest.update(chunk);
      return written;
    }),
  );
  let sizeBytes = 0;
  for await (const chunk of chunks) {
    sizeBytes += chunk.length;
    if (sizeBytes > bytesMax)
      throw new HeadpondError(
        "unsupported",
        `it unpacks to more than ${formatBytes(bytesMax)}, the most for a layer of its size`,
      );
    yield chunk;
  }
  if (digest.hex() !== blob.sha256) throw new HeadpondError("corrupt", "its bytes do not match its digest");
}

class StreamSource implements ArchiveSource {
  readonly bytesMax: number;
  /** An error has come from the stream or the cutter, and not from the format. */
  hasFailed = false;
  readonly #chunks: AsyncIterator<Uint8Array, void>;
  readonly #pass: Pass;
  readonly #digest: Digest | undefined;
  #rest: Uint8Array = new Uint8Array();
  #position = 0;

  constructor(chunks: AsyncIterator<Uint8Array, void>, bytesMax: number, pass: Pass, digest: Digest | undefined) {
    this.#chunks = chunks;
    this.bytesMax = bytesMax;
    this.#pass = pass;
    this.#digest = digest;
  }

  onMember(offset: number, sizeBytes: number, path: string): void {
    this.#pass.onMember(path, offset);
    this.#pass.cutter.noteMember(offset, sizeBytes);
  }

  async read(position: number, length: number): Promise<Uint8Array> {
    const parts: Uint8Array[] = [];
    await this.advance(position);
    await this.advance(position + length, (bytes) => parts.push(new Uint8Array(bytes)));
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
    this.hasFailed = true;
    while (this.#position < to) {
      if (this.#rest.length === 0) {
        const next = await this.#chunks.next();
        if (next.done === true) break;
        this.#rest = next.value;
      }
      const part = this.#rest.subarray(0, to - this.#position);
      onBytes?.(part);
      this.#digest?.update(part);
      await this.#pass.cutter.add(part);
      this.#position += part.length;
      this.#rest = this.#rest.subarray(part.length);
    }
    this.hasFailed = false;
    return this.#position;
  }
}
