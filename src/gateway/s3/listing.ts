/**
 * ListObjects, ListObjectsV2 and ListObjectVersions. A page resumes after the last key of the previous page, so any
 * worker can serve it.
 */

import type { FileStatus } from "../../base/file.ts";
import type { Path } from "../../base/path.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { type KeyRow, keysInOrder } from "./key-order.ts";
import { objectEtag, xmlTime } from "./object-facts.ts";
import { readCount } from "./query-numbers.ts";
import { S3Error } from "./s3-error.ts";
import { encodeUriPath } from "./uri-encoding.ts";
import { xmlDocument, xmlElement, xmlText } from "./xml-writing.ts";

const pageKeysMax = 1000;

type Page = {
  readonly objects: readonly KeyRow[];
  readonly commonPrefixes: readonly string[];
  readonly isTruncated: boolean;
  /** The last key or common prefix of the page. */
  readonly last: string;
};

export type BucketListing = {
  readonly client: GatewayClient;
  readonly bucket: string;
  readonly path: Path;
  readonly query: URLSearchParams;
  readonly signal: AbortSignal;
};

/** Builds the response to `GET /bucket`. Throws `InvalidArgument`, or `not-found` if the bucket is gone. */
export async function listObjects(listing: BucketListing): Promise<string> {
  const { query } = listing;
  const isV2 = query.get("list-type") === "2";
  const prefix = query.get("prefix") ?? "";
  const delimiter = query.get("delimiter") ?? "";
  const maxKeys = readCount(query, "max-keys", pageKeysMax, pageKeysMax);
  const encode = keyEncoder(query);
  const token = query.get("continuation-token");
  const startAfter = query.get(isV2 ? "start-after" : "marker") ?? "";
  const after = isV2 && token !== null && token !== "" ? decodeToken(token) : startAfter;
  const page = await readPage(listing, { prefix, delimiter, after, maxKeys });
  const hasOwner = !isV2 || query.get("fetch-owner") === "true";
  const head = [
    xmlText("Name", listing.bucket),
    xmlText("Prefix", encode(prefix)),
    delimiter === "" ? "" : xmlText("Delimiter", encode(delimiter)),
    xmlText("MaxKeys", maxKeys),
    xmlText("EncodingType", query.get("encoding-type") ?? undefined),
    xmlText("IsTruncated", page.isTruncated),
  ];
  const rows = [
    ...page.objects.map(({ key, status }) =>
      xmlElement(
        "Contents",
        xmlText("Key", encode(key)),
        ...objectElements(status),
        hasOwner ? ownerElement : "",
        xmlText("StorageClass", "STANDARD"),
      ),
    ),
    ...commonPrefixElements(page, encode),
  ];
  const position = isV2
    ? [
        xmlText("KeyCount", rows.length),
        startAfter === "" ? "" : xmlText("StartAfter", encode(startAfter)),
        token === null ? "" : xmlText("ContinuationToken", token),
        page.isTruncated ? xmlText("NextContinuationToken", encodeToken(page.last)) : "",
      ]
    : [xmlText("Marker", encode(startAfter)), page.isTruncated ? xmlText("NextMarker", encode(page.last)) : ""];
  return xmlDocument("ListBucketResult", ...head, ...position, ...rows);
}

/** Builds the response to `GET /bucket?versions`. Each object has one version, `null`. */
export async function listVersions(listing: BucketListing): Promise<string> {
  const { query } = listing;
  const prefix = query.get("prefix") ?? "";
  const delimiter = query.get("delimiter") ?? "";
  const marker = query.get("key-marker") ?? "";
  const maxKeys = readCount(query, "max-keys", pageKeysMax, pageKeysMax);
  const encode = keyEncoder(query);
  const page = await readPage(listing, { prefix, delimiter, after: marker, maxKeys });
  return xmlDocument(
    "ListVersionsResult",
    xmlText("Name", listing.bucket),
    xmlText("Prefix", encode(prefix)),
    xmlText("KeyMarker", encode(marker)),
    xmlText("VersionIdMarker", query.get("version-id-marker") ?? ""),
    delimiter === "" ? "" : xmlText("Delimiter", encode(delimiter)),
    xmlText("MaxKeys", maxKeys),
    xmlText("EncodingType", query.get("encoding-type") ?? undefined),
    xmlText("IsTruncated", page.isTruncated),
    page.isTruncated ? xmlText("NextKeyMarker", encode(page.last)) + xmlText("NextVersionIdMarker", "null") : "",
    ...page.objects.map(({ key, status }) =>
      xmlElement(
        "Version",
        xmlText("Key", encode(key)),
        xmlText("VersionId", "null"),
        xmlText("IsLatest", true),
        ...objectElements(status),
        ownerElement,
        xmlText("StorageClass", "STANDARD"),
      ),
    ),
    ...commonPrefixElements(page, encode),
  );
}

/** Returns the encoder for keys, since XML cannot represent all of them. Throws `InvalidArgument`. */
function keyEncoder(query: URLSearchParams): (text: string) => string {
  const encoding = query.get("encoding-type");
  if (encoding === null) return (text) => text;
  if (encoding === "url") return encodeUriPath;
  throw new S3Error("InvalidArgument", "Invalid Encoding Method specified in Request");
}

function objectElements(status: FileStatus): readonly string[] {
  return [
    xmlText("LastModified", xmlTime(status.modifiedMs)),
    xmlText("ETag", objectEtag(status)),
    xmlText("Size", status.sizeBytes),
  ];
}

function commonPrefixElements({ commonPrefixes }: Page, encode: (text: string) => string): readonly string[] {
  return commonPrefixes.map((each) => xmlElement("CommonPrefixes", xmlText("Prefix", encode(each))));
}

export const ownerElement = xmlElement("Owner", xmlText("ID", "headpond"), xmlText("DisplayName", "headpond"));

type PageQuery = {
  readonly prefix: string;
  readonly delimiter: string;
  readonly after: string;
  readonly maxKeys: number;
};

async function readPage({ client, path, signal }: BucketListing, query: PageQuery): Promise<Page> {
  const { prefix, delimiter, after, maxKeys } = query;
  const objects: KeyRow[] = [];
  const commonPrefixes: string[] = [];
  let last = "";
  if (maxKeys === 0) return { objects, commonPrefixes, isTruncated: false, last };
  // Skip the contents of a directory that is reported only as a common prefix.
  const descends = (key: string): boolean => delimiter !== "/" || key.length <= prefix.length;
  for await (const row of keysInOrder(client, path, { prefix, after, descends, signal })) {
    const at = delimiter === "" ? -1 : row.key.indexOf(delimiter, prefix.length);
    const common = at === -1 ? undefined : row.key.slice(0, at + delimiter.length);
    if (common !== undefined && (common === commonPrefixes.at(-1) || after.startsWith(common))) continue;
    if (objects.length + commonPrefixes.length === maxKeys) return { objects, commonPrefixes, isTruncated: true, last };
    if (common === undefined) objects.push(row);
    else commonPrefixes.push(common);
    last = common ?? row.key;
  }
  return { objects, commonPrefixes, isTruncated: false, last };
}

/** Encodes the key so that clients treat the token as opaque. */
function encodeToken(key: string): string {
  return Buffer.from(key).toString("base64url");
}

function decodeToken(token: string): string {
  const key = Buffer.from(token, "base64url").toString("utf8");
  if (token !== "" && encodeToken(key) === token) return key;
  throw new S3Error("InvalidArgument", "The continuation token provided is incorrect.");
}
