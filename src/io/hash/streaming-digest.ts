/**
 * Streaming versions of the digests that under stores provide. Per core, SHA-256 runs at about 2 GB/s, and the
 * CRCs are faster.
 */

import type { ContentDigest } from "../../base/file.ts";
import { Crc32c } from "./crc32c.ts";
import { Crc64Nvme } from "./crc64.ts";
import { Digest } from "./hash.ts";
import { bulkCrc32 } from "./native-crc.ts";

export type StreamingDigest = {
  update(bytes: Uint8Array): void;
  /** The digest so far, in lower case. */
  hex(): string;
};

export function streamingDigest(algorithm: ContentDigest["algorithm"]): StreamingDigest {
  switch (algorithm) {
    case "crc32c":
      return new Crc32c();
    case "crc64nvme":
      return new Crc64Nvme();
    case "crc32": {
      let crc = 0;
      return {
        update: (bytes) => {
          crc = bulkCrc32(bytes, crc);
        },
        hex: () => crc.toString(16).padStart(8, "0"),
      };
    }
    case "sha256": {
      const digest = new Digest("sha256");
      return { update: (bytes) => void digest.update(bytes), hex: () => digest.hex() };
    }
    default:
      return algorithm satisfies never;
  }
}
