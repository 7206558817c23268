/** The optional package `@node-rs/crc32`, which computes CRCs with the CPU's instructions. */

import { createRequire } from "node:module";
import { crc32 } from "node:zlib";

/** Continues the CRC `previous`, which is 0 at the start. */
export type CrcFunction = (bytes: Uint8Array, previous: number) => number;
type NativeCrc = { readonly crc32: CrcFunction; readonly crc32c: CrcFunction };

let loaded: { readonly functions?: NativeCrc } | undefined;

/** Undefined if it is not installed. Loads it on first use, which most commands never reach. */
export function nativeCrc(): NativeCrc | undefined {
  try {
    loaded ??= { functions: createRequire(import.meta.url)("@node-rs/crc32") as NativeCrc };
  } catch {
    loaded = {};
  }
  return loaded.functions;
}

/** CRC-32 as in zlib, for inputs of megabytes. */
export function bulkCrc32(bytes: Uint8Array): number {
  return (nativeCrc()?.crc32 ?? crc32)(bytes, 0);
}
