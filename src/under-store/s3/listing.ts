/**
 * Pages of ListObjectsV2. Only names are believed, not the count of them: `KeyCount` leaves out common prefixes on some servers.
 * An answer may be empty and not the last. A server that knows only the first version of the operation ignores `list-type=2` and gives no token: the
 * listing goes on behind the last name.
 */

import type { ListObjectsV2CommandOutput } from "@aws-sdk/client-s3";
import { HeadpondError } from "../../base/errors.ts";
import { type ObjectPage, pageOfKeys } from "../object/object-store.ts";
import { timeEtag } from "../requests/http-headers.ts";
import { compareCodePoints } from "../under-store.ts";
import { s3Etag } from "./upload.ts";

/** Where a listing goes on: a token of the store, or the last name that it gave. */
export type ListPosition = { readonly token: string } | { readonly marker: string };

/** `from`: where the page began. Throws `under-store` when the store does not say where the listing goes on. */
export function s3Page(output: ListObjectsV2CommandOutput, from: ListPosition | undefined): ObjectPage {
  const decode = decoder(output);
  const keys = (output.Contents ?? []).map(({ Key, Size, ETag, LastModified }) => {
    // Some servers list milliseconds where the head of an object knows only seconds: one content, one time.
    const modifiedMs = Math.floor((LastModified?.getTime() ?? 0) / 1000) * 1000;
    const sizeBytes = Size ?? 0;
    return { objectKey: decode(Key ?? ""), sizeBytes, etag: contentIdentity(ETag, modifiedMs, sizeBytes), modifiedMs };
  });
  const prefixes = (output.CommonPrefixes ?? []).map(({ Prefix }) => decode(Prefix ?? ""));
  const next = nextPosition(output, [...keys.map(({ objectKey }) => objectKey), ...prefixes], from);
  return pageOfKeys(keys, prefixes, next === undefined ? undefined : JSON.stringify(next));
}

/** Undefined: the page was the last. */
function nextPosition(
  { IsTruncated, NextContinuationToken: token }: ListObjectsV2CommandOutput,
  names: readonly string[],
  from: ListPosition | undefined,
): ListPosition | undefined {
  if (IsTruncated === false || (IsTruncated === undefined && !token)) return undefined;
  const marker = names.reduce((a, b) => (compareCodePoints(a, b) < 0 ? b : a), "");
  const next = token ? { token } : { marker };
  if ((token || marker !== "") && JSON.stringify(next) !== JSON.stringify(from)) return next;
  const message = "the store cuts a listing off and does not say where it goes on";
  throw new HeadpondError("under-store", message, { retryable: false });
}

/** What names a content: the ETag, or time and size where a store gives none. */
export function contentIdentity(etag: string | undefined, modifiedMs: number, sizeBytes: number): string | undefined {
  return s3Etag(etag) ?? (modifiedMs === 0 ? undefined : timeEtag(modifiedMs, sizeBytes));
}

/** Keys may hold characters that XML cannot; servers that know `encoding-type=url` say so in the answer. */
function decoder(output: ListObjectsV2CommandOutput): (text: string) => string {
  if (output.EncodingType !== "url") return (text) => text;
  return (text) => {
    try {
      return decodeURIComponent(text.replaceAll("+", "%20"));
    } catch {
      // Not UTF-8: it becomes a name that is not possible, and is skipped.
      return text.replaceAll("%", "\0");
    }
  };
}
