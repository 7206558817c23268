/** The digests that under stores vouch for, of bytes as they pass. Of one core: SHA-256 some 2 GB/s, CRC-32 more, CRC-32C and CRC-64/NVME some 1 GB/s. */

import type { ContentDigest } from "../../base/file.ts";
import { Crc32c } from "./crc32c.ts";
import { Crc64Nvme } from "./crc64.ts";
import { crc32, Digest } from "./hash.ts";

export type StreamingDigest = {
  update(bytes: Uint8Array): void;
  /** Of everything so far, lower case. */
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
          crc = crc32(bytes, crc);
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
