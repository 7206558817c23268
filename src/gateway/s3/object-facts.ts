/** S3 object metadata: ETag, checksums and dates. The values are the same on every worker for the same content. */

import { entityTagOf, metadataOf } from "../../base/content-metadata.ts";
import type { FileStatus } from "../../base/file.ts";
import { quoteEtag } from "../../io/http/conditions.ts";
import { type Checksum, isChecksumAlgorithm } from "./checksums.ts";
import { xmlText } from "./xml-writing.ts";

/** One content of a file, with the attributes that it had. */
export type StoredObject = Pick<
  FileStatus,
  "attributes" | "contentVersion" | "etag" | "digest" | "sizeBytes" | "modifiedMs"
>;

/** MD5 of empty input, used for a directory that appears as a key. */
export const emptyEtag = "d41d8cd98f00b204e9800998ecf8427e";
/** The metadata record with the checksum that the client sent. */
export const checksumRecord = "s3.checksum";

const md5 = /^"[0-9a-f]{32}"$/;

/**
 * Returns the quoted ETag: the one that the gateway committed with the content, or else the under store's. `-0` is
 * appended if it is not an MD5 and has no hyphen, because s3cmd and older Java SDKs compare any ETag without a hyphen
 * to the content's MD5, and would report corruption.
 */
export function objectEtag(object: StoredObject): string {
  const quoted = quoteEtag(entityTagOf(object) ?? object.etag ?? emptyEtag);
  return md5.test(quoted) || quoted.includes("-") ? quoted : `${quoted.slice(0, -1)}-0"`;
}

/** The checksum that the writer of the object sent, if any. */
export function clientChecksumOf(object: StoredObject): Checksum | undefined {
  const { algorithm, type, value } = metadataOf(object, checksumRecord);
  if (!isChecksumAlgorithm(algorithm) || value === undefined) return undefined;
  return { algorithm, type: type === "COMPOSITE" ? type : "FULL_OBJECT", value };
}

/** The client's checksum and the cluster's own digest. They have one type, because a response can state only one. */
export function checksumsOf(object: StoredObject): readonly Checksum[] {
  const { digest } = object;
  const sent = clientChecksumOf(object);
  const checksums = sent === undefined ? [] : [sent];
  if (digest === undefined || sent?.type === "COMPOSITE" || sent?.algorithm === digest.algorithm) return checksums;
  const value = Buffer.from(digest.value, "hex").toString("base64");
  return [...checksums, { algorithm: digest.algorithm, type: "FULL_OBJECT", value }];
}

export function checksumHeaders(checksums: readonly Checksum[]): Readonly<Record<string, string>> {
  const headers: Record<string, string> = {};
  for (const { algorithm, type, value } of checksums) {
    headers[`x-amz-checksum-${algorithm}`] = value;
    headers["x-amz-checksum-type"] = type;
  }
  return headers;
}

export function checksumElements(checksums: readonly Checksum[]): string {
  const values = checksums.map(({ algorithm, value }) => checksumElement(algorithm, value));
  return values.join("") + xmlText("ChecksumType", checksums[0]?.type);
}

/** Empty unless both are given. */
export function checksumElement(algorithm: string | undefined, value: string | undefined): string {
  return algorithm === undefined ? "" : xmlText(`Checksum${algorithm.toUpperCase()}`, value);
}

/** Formats a time for XML: `2026-01-31T12:00:00.000Z`. */
export function xmlTime(timeMs: number): string {
  return new Date(timeMs).toISOString();
}
