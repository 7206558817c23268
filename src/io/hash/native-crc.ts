/** The optional package `@node-rs/crc32`, which computes CRC-32 about three times as fast as Node's zlib. */

import { createRequire } from "node:module";
import { crc32 } from "node:zlib";

/** Continues the CRC `previous`, which is 0 at the start. */
export type CrcFunction = (bytes: Uint8Array, previous: number) => number;
type NativeCrc = { readonly crc32: CrcFunction };

const nativeBytesMin = 16 * 1024;

let loaded: { readonly functions?: NativeCrc } | undefined;

/** Undefined if it is not installed. Loads it on first use, which most commands never reach. */
function nativeCrc(): NativeCrc | undefined {
  try {
    loaded ??= { functions: createRequire(import.meta.url)("@node-rs/crc32") as NativeCrc };
  } catch {
    loaded = {};
  }
  return loaded.functions;
}

/** CRC-32 as in zlib. Small inputs are not worth loading the package for. */
export function bulkCrc32(bytes: Uint8Array, previous = 0): number {
  if (bytes.length === 0) return previous;
  return ((bytes.length >= nativeBytesMin ? nativeCrc()?.crc32 : undefined) ?? crc32)(bytes, previous);
}
