/**
 * Reads `x-amz-…` headers as S3 does.
 *
 * The user of a presigned URL sends only a body, so SDKs move these headers to the query, and S3 treats them as
 * headers. Checksums are the exception: SDKs presign those of an empty body, and S3 ignores them (aws-sdk-js-v3, issue
 * 6994).
 */

import type { HttpRequest } from "../../io/http/request.ts";

/** Parameters of the signature itself. */
const ofSignature = new Set([
  ...["x-amz-algorithm", "x-amz-content-sha256", "x-amz-credential", "x-amz-date", "x-amz-expires"],
  ...["x-amz-security-token", "x-amz-signature", "x-amz-signedheaders"],
]);
const ignored = /^x-amz-(?:checksum-(?!mode$)|sdk-checksum-)/;

/** Returns the headers given in the query, with lower-case names, or undefined if there are none. */
export function queryHeaders(request: HttpRequest): Readonly<Record<string, string>> | undefined {
  if (!request.hasQuery || !/[?&]x-amz-/i.test(request.target)) return undefined;
  const headers: Record<string, string> = {};
  for (const [given, value] of request.query) {
    const name = given.toLowerCase();
    if (name.startsWith("x-amz-") && !ofSignature.has(name) && !ignored.test(name)) headers[name] = value;
  }
  return headers;
}

/** Joins the values of a repeated header with bare commas, the form in which they are signed and stored. */
export function joinRepeated(request: HttpRequest): void {
  if (request.repeated === undefined) return;
  for (const [name, values] of request.repeated) {
    if (name.startsWith("x-amz-")) request.headers = { ...request.headers, [name]: values.join(",") };
  }
}
