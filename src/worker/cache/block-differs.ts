/** The error for a block that does not have its known checksum (`CachedFile.knownChecksum`). */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";
import type { PublishedFile } from "../../base/models/published-files.ts";

type File = { readonly descriptor: FileDescriptor; readonly published?: PublishedFile | undefined };

export class BlockDiffers extends HeadpondError {
  constructor({ descriptor: { path, id }, published }: File, block: BlockIndex) {
    const what =
      published === undefined
        ? "was fetched again, and differs from the one that matched the file's digest: if this persists, upload the file again"
        : "was damaged in transfer: if this persists, check the network and any proxy";
    super("corrupt", `${path} (${id}): block ${block} ${what}`);
  }
}
