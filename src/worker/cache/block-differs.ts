/** The error for a block that was fetched again, and does not have its known checksum (`CachedFile.knownChecksum`). */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { BlockIndex } from "../../base/ids.ts";

export class BlockDiffers extends HeadpondError {
  constructor({ descriptor: { path, id } }: { readonly descriptor: FileDescriptor }, block: BlockIndex) {
    super(
      "corrupt",
      `${path} (${id}): block ${block} was fetched again, and differs from the one that matched the file's digest: if this persists, upload the file again`,
    );
  }
}
