/** Raw deflate (RFC 1951), for data that is built once and sent to thousands of receivers. */

import { deflateRawSync, inflateRawSync } from "node:zlib";
import { HeadpondError } from "../base/errors.ts";

export function deflate(bytes: Uint8Array): Uint8Array {
  return deflateRawSync(bytes, { level: 3 });
}

/** Throws `invalid` if the input is corrupt or inflates to more than `bytesMax`. */
export function inflate(bytes: Uint8Array, bytesMax: number): Uint8Array {
  try {
    return inflateRawSync(bytes, { maxOutputLength: bytesMax });
  } catch (error) {
    throw new HeadpondError("invalid", `deflated bytes cannot be read: ${(error as Error).message}`, { cause: error });
  }
}
