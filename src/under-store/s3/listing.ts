/**
 * Converts ListObjectsV2 responses to pages. Ignores `KeyCount`, which omits common prefixes on some servers. An empty
 * page need not be the last. A server that supports only ListObjects ignores `list-type=2` and returns no token; the
 * listing then continues after the last name.
 */

import type { ListObjectsV2CommandOutput } from "@aws-sdk/client-s3";
import { compareCodePoints } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type ObjectPage, pageOfKeys } from "../object/object-store.ts";
import { timeEtag } from "../requests/http-headers.ts";
import { s3Etag } from "./upload.ts";

/** The continuation: the store's token, or the last name listed. */
export type ListPosition = { readonly token: string } | { readonly marker: string };

/** `from` is where the page began. Throws `under-store` for a truncated page without a usable continuation. */
export function s3Page(output: ListObjectsV2CommandOutput, from: ListPosition | undefined): ObjectPage {
  const decode = decoder(output);
  const keys = (output.Contents ?? []).map(({ Key, Size, ETag, LastModified }) => {
    // Some servers list milliseconds but HEAD reports seconds. Truncate so that both agree.
    const modifiedMs = Math.floor((LastModified?.getTime() ?? 0) / 1000) * 1000;
    const sizeBytes = Size ?? 0;
    return { objectKey: decode(Key ?? ""), sizeBytes, etag: contentIdentity(ETag, modifiedMs, sizeBytes), modifiedMs };
  });
  const prefixes = (output.CommonPrefixes ?? []).map(({ Prefix }) => decode(Prefix ?? ""));
  const next = nextPosition(output, [...keys.map(({ objectKey }) => objectKey), ...prefixes], from);
  return pageOfKeys(keys, prefixes, next === undefined ? undefined : JSON.stringify(next));
}

/** Undefined after the last page. */
function nextPosition(
  { IsTruncated, NextContinuationToken: token }: ListObjectsV2CommandOutput,
  names: readonly string[],
  from: ListPosition | undefined,
): ListPosition | undefined {
  if (IsTruncated === false || (IsTruncated === undefined && !token)) return undefined;
  const marker = names.reduce((a, b) => (compareCodePoints(a, b) < 0 ? b : a), "");
  const next = token ? { token } : { marker };
  if ((token || marker !== "") && JSON.stringify(next) !== JSON.stringify(from)) return next;
  const message = "the store truncated a listing without a usable continuation";
  throw new HeadpondError("under-store", message, { retryable: false });
}

/** The etag of an object: its ETag, or else its time and size. */
export function contentIdentity(etag: string | undefined, modifiedMs: number, sizeBytes: number): string | undefined {
  return s3Etag(etag) ?? (modifiedMs === 0 ? undefined : timeEtag(modifiedMs, sizeBytes));
}

/** Keys may contain characters that XML cannot. Servers that support `encoding-type=url` echo it in the response. */
function decoder(output: ListObjectsV2CommandOutput): (text: string) => string {
  if (output.EncodingType !== "url") return (text) => text;
  return (text) => {
    try {
      return decodeURIComponent(text.replaceAll("+", "%20"));
    } catch {
      // Not UTF-8: make it an invalid name, so that it is skipped.
      return text.replaceAll("%", "\0");
    }
  };
}
