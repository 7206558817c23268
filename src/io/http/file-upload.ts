/** An I/O thread's side of a request whose body is a local file: it reads the file, and computes what the sender must know of it. */

import { blockSizeBytesDefault } from "../../base/blocks.ts";
import { SourceFile, type SourceState } from "../disk/source-file.ts";
import { BlockChecksums } from "../hash/block-checksums.ts";
import { bulkCrc32 } from "../hash/native-crc.ts";
import type { Call, IoThread } from "../io-threads.ts";

/** `checksums`: the xxh64 of each block. */
export type FileSums = { readonly crc32: number; readonly checksums: Uint8Array };

export type FileUpload = {
  readonly source: SourceFile;
  readonly thread: IoThread;
  /** First with 0, when the server asks for the body. If it throws, the request fails. */
  readonly onProgress: (position: number) => void;
  /** The last bytes are sent only when it has resolved. */
  readonly beforeEnd: (sums: FileSums) => Promise<void>;
};

export type UploadUpdate =
  { readonly kind: "sent"; readonly position: number } | ({ readonly kind: "read" } & FileSums);

const progressMs = 200;

export async function* fileChunks(state: SourceState, call: Call<UploadUpdate, unknown>): AsyncGenerator<Uint8Array> {
  const source = new SourceFile(state);
  const blocks = new BlockChecksums(blockSizeBytesDefault);
  let crc32 = 0;
  let dueMs = performance.now();
  let last = new Uint8Array();
  call.notify({ kind: "sent", position: 0 });
  for await (const chunk of source.chunks()) {
    blocks.add(chunk);
    crc32 = bulkCrc32(chunk, crc32);
    const isLast = blocks.sizeBytes === source.sizeBytes;
    if (isLast) last = new Uint8Array(chunk);
    else yield chunk;
    if (!isLast && performance.now() < dueMs) continue;
    call.notify({ kind: "sent", position: blocks.sizeBytes });
    dueMs = performance.now() + progressMs;
  }
  await call.ask({ kind: "read", crc32, checksums: blocks.bytes() });
  yield last;
}
