/**
 * Decodes files that users edit: configuration, tokens, keys and certificates. Editors and shells on Windows add a byte
 * order mark, write UTF-16 or end lines with CRLF, and none of that is part of the content.
 */

import { getBOMEncoding } from "@exodus/bytes/encoding-lite.js";
import { HeadpondError } from "./errors.ts";

/**
 * Returns the text without byte order marks, with `\n` as the line ending. Accepts UTF-8, and UTF-16 that has a
 * mark. Throws `invalid` for anything else; the message starts with `name` and never quotes the content.
 */
export function decodeTextFile(bytes: Uint8Array, name: string): string {
  try {
    const text = new TextDecoder(getBOMEncoding(bytes) ?? "utf-8", { fatal: true }).decode(bytes);
    // Concatenated files have a mark at the start of each part. Zeros are those of UTF-16 without a mark.
    if (!text.includes("\0")) return text.replace(/\r\n?/g, "\n").replace(/^\uFEFF+/gm, "");
  } catch {
    // The decoder's error says no more than this one.
  }
  throw new HeadpondError("invalid", `${name}: it is not UTF-8 text: save it as UTF-8 in your editor`);
}

/** Indentation copied from a web page may contain non-breaking spaces, which YAML rejects. */
export function withPlainIndentation(text: string): string {
  return text.replace(/^[ \u00a0\u2007\u202f]+/gm, (spaces) => " ".repeat(spaces.length));
}
