/** Reads PEM files in any encoding and with any line ending that an editor may have given them. */

import { readFileSync } from "node:fs";
import { decodeTextFile } from "../../base/text-file.ts";

/** Throws Node's error, or `invalid` if the file is not text. */
export function readPemFile(path: string): string {
  return decodeTextFile(readFileSync(path), path);
}

/** Whether a TLS setting contains PEM text instead of a path. */
export function isPemText(source: string): boolean {
  return source.includes("-----BEGIN ");
}

/** Like `readPemFile`, for a setting that is a path or the text itself. */
export function readPem(source: string): string {
  return isPemText(source) ? decodeTextFile(Buffer.from(source), "PEM text") : readPemFile(source);
}
