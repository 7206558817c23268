/**
 * What S3 keeps beside an object's bytes: headers that came with them (`Content-Type`, `x-amz-meta-…`) and tags. They are attributes of the
 * file, and hold for the content that they came with: one that takes its place has none of them.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { contentType } from "../content-type.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { S3Error } from "./s3-error.ts";

const headersAttribute = "s3.headers";
const tagsAttribute = "s3.tags";
/** As at AWS; together they fit into one attribute. */
const metadataBytesMax = 2048;
const tagsMax = 10;
/** To keep notes while others change other things of the file. */
const attemptsMax = 10;

type Headers = Readonly<Record<string, string | undefined>>;
export type ObjectHeaders = Readonly<Record<string, string>>;
export type ObjectTags = Readonly<Record<string, string>>;

const keptNames = ["cache-control", "content-disposition", "content-language", "expires"];
/** What clients say when they know nothing. */
const vagueTypes = new Set(["binary/octet-stream", "application/octet-stream", "application/x-www-form-urlencoded"]);

/** Of a request that stores the object `key`: what is to be told with it later. Throws `MetadataTooLarge`. */
export function headersToKeep(headers: Headers, key: string): ObjectHeaders {
  const kept: Record<string, string> = {};
  let metadataBytes = 0;
  for (const name in headers) {
    const value = headers[name] ?? "";
    if (name.startsWith("x-amz-meta-")) {
      metadataBytes += name.length - "x-amz-meta-".length + Buffer.byteLength(value);
      kept[name] = value;
    } else if (keptNames.includes(name)) kept[name] = value;
  }
  const type = headers["content-type"];
  if (type !== undefined && !vagueTypes.has(type) && type !== contentType(key)) kept["content-type"] = type;
  const encoding = (headers["content-encoding"] ?? "")
    .split(",")
    .map((each) => each.trim())
    .filter((each) => each !== "" && each !== "aws-chunked" && each !== "identity");
  if (encoding.length > 0) kept["content-encoding"] = encoding.join(", ");
  if (metadataBytes <= metadataBytesMax) return kept;
  const details = { Size: String(metadataBytes), MaxSizeAllowed: String(metadataBytesMax) };
  throw new S3Error("MetadataTooLarge", "Your metadata headers exceed the maximum allowed metadata size", { details });
}

/** Throws `InvalidTag`, `BadRequest`. */
export function checkTags(tags: readonly (readonly [string, string])[]): ObjectTags {
  if (tags.length > tagsMax) throw new S3Error("BadRequest", `Object tags cannot be greater than ${tagsMax}`);
  const names = new Set<string>();
  for (const [name, value] of tags) {
    if (name === "" || name.length > 128) {
      throw new S3Error("InvalidTag", "The TagKey you have provided is invalid", { details: { TagKey: name } });
    }
    if (value.length > 256) {
      throw new S3Error("InvalidTag", "The TagValue you have provided is invalid", { details: { TagKey: name } });
    }
    if (names.has(name)) throw new S3Error("InvalidTag", "Cannot provide multiple Tags with the same key");
    names.add(name);
  }
  return Object.fromEntries(tags);
}

/** `a=1&b=2`, as the header `x-amz-tagging` has it. */
export function parseTags(text: string | undefined): ObjectTags {
  return text === undefined ? {} : checkTags([...new URLSearchParams(text)]);
}

export function headersOf(status: FileStatus): ObjectHeaders {
  return noteOf(status, headersAttribute);
}

export function tagsOf(status: FileStatus): ObjectTags {
  return noteOf(status, tagsAttribute);
}

export type ObjectNotes = { readonly headers?: ObjectHeaders; readonly tags?: ObjectTags };

/** A file as it was when its notes were decided on: `version` moves with every change of it, `contentVersion` with its bytes. */
export type NotedFile = { readonly version: number; readonly contentVersion: number };

/**
 * What is absent stays as it is, what is empty goes. If the file has another content by now, nothing is kept: that one has notes of its own.
 */
export async function keepNotes(
  client: GatewayClient,
  path: string,
  { version, contentVersion }: NotedFile,
  { headers, tags }: ObjectNotes,
): Promise<void> {
  const set: Record<string, string> = {};
  const remove: string[] = [];
  for (const [name, note] of [
    [headersAttribute, headers],
    [tagsAttribute, tags],
  ] as const) {
    if (note === undefined) continue;
    if (Object.keys(note).length === 0) remove.push(name);
    else set[name] = JSON.stringify([contentVersion, note]);
  }
  if (remove.length === 0 && Object.keys(set).length === 0) return;
  let ifVersion = version;
  for (let attempt = 1; ; attempt++) {
    try {
      await client.setAttributes(path, { set, remove }, { ifVersion });
      return;
    } catch (error) {
      if (isHeadpondError(error, "not-found")) return;
      if (!isHeadpondError(error, "version-mismatch") || attempt === attemptsMax) throw error;
    }
    const now = await client.stat(path).catch((error: unknown) => {
      if (isHeadpondError(error, "not-found", "not-a-directory")) return undefined;
      throw error;
    });
    if (now?.contentVersion !== contentVersion) return;
    ifVersion = now.version;
  }
}

function noteOf({ attributes, contentVersion }: FileStatus, name: string): Readonly<Record<string, string>> {
  const text = attributes[name];
  if (text === undefined) return {};
  try {
    const [of, note] = JSON.parse(text) as [number, Record<string, string>];
    return of === contentVersion ? note : {};
  } catch {
    // Somebody else's attribute of that name.
    return {};
  }
}
