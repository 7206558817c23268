/** S3 object metadata: ETag, checksums and dates. The values are the same on every worker for the same content. */

import type { ContentDigest } from "../../base/file.ts";
import { quoteEtag } from "../../io/http/conditions.ts";
import { xmlText } from "./xml-writing.ts";

/** MD5 of empty input, used for a directory that appears as a key. */
export const emptyEtag = "d41d8cd98f00b204e9800998ecf8427e";

const md5 = /^"[0-9a-f]{32}"$/;

/**
 * Returns the under store's ETag, with `-0` appended if it is not an MD5 and has no hyphen. s3cmd and older Java SDKs
 * compare any ETag without a hyphen to the content's MD5, and would report corruption.
 */
export function objectEtag(etag: string): string {
  const quoted = quoteEtag(etag);
  return md5.test(quoted) || quoted.includes("-") ? quoted : `${quoted.slice(0, -1)}-0"`;
}

/** Only for responses with the whole content, because clients verify what they receive against it. */
export function checksumHeaders(digest: ContentDigest | undefined): Readonly<Record<string, string>> {
  if (digest === undefined) return {};
  const value = Buffer.from(digest.value, "hex").toString("base64");
  return { [`x-amz-checksum-${digest.algorithm}`]: value, "x-amz-checksum-type": "FULL_OBJECT" };
}

/** The checksum as XML elements. */
export function checksumElements({ algorithm, value }: ContentDigest): readonly string[] {
  const name = `Checksum${algorithm.toUpperCase()}`;
  return [xmlText(name, Buffer.from(value, "hex").toString("base64")), xmlText("ChecksumType", "FULL_OBJECT")];
}

/** Formats a time for XML: `2026-01-31T12:00:00.000Z`. */
export function xmlTime(timeMs: number): string {
  return new Date(timeMs).toISOString();
}
