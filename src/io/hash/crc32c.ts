/** A running CRC-32C (Castagnoli), as Google Cloud Storage and S3 use it. */

import zlib from "node:zlib";
import type { CrcFunction } from "./native-crc.ts";

/** Node has it since 26.14, but its type definitions do not list it yet. */
const { crc32c } = zlib as unknown as { readonly crc32c: CrcFunction };

export class Crc32c {
  #crc = 0;

  update(bytes: Uint8Array): void {
    this.#crc = crc32c(bytes, this.#crc);
  }

  /** 8 hexadecimal digits. Further updates are allowed. */
  hex(): string {
    return this.#crc.toString(16).padStart(8, "0");
  }
}
