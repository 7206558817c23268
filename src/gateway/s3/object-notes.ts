/**
 * Stores S3 object metadata (`Content-Type`, `x-amz-meta-…`) and tags as file attributes. They are bound to one content
 * version, so new content does not inherit them.
 */

import { type ContentMetadata, metadataOf } from "../../base/content-metadata.ts";
import { ignoring, isHeadpondError } from "../../base/errors.ts";
import { contentType } from "../content-type.ts";
import type { GatewayClient } from "../gateway-client.ts";
import type { StoredObject } from "./object-facts.ts";
import { S3Error } from "./s3-error.ts";

const headersAttribute = "s3.headers";
const tagsAttribute = "s3.tags";
/** The limits of AWS. Each fits into one attribute. */
const metadataBytesMax = 2048;
const tagsMax = 10;
/** Attempts to store metadata while the file is being changed concurrently. */
const attemptsMax = 10;

type Headers = Readonly<Record<string, string | undefined>>;
export type ObjectHeaders = Readonly<Record<string, string>>;
export type ObjectTags = Readonly<Record<string, string>>;

const storedHeaders = ["cache-control", "content-disposition", "content-language", "expires"];
/** Default types that clients send when they do not know the real one. */
const vagueTypes = new Set(["binary/octet-stream", "application/octet-stream", "application/x-www-form-urlencoded"]);

/** Selects the request headers to store with the object `key`. Throws `MetadataTooLarge`. */
export function headersToKeep(headers: Headers, key: string): ObjectHeaders {
  const stored: Record<string, string> = {};
  let metadataBytes = 0;
  for (const name in headers) {
    const value = headers[name] ?? "";
    if (name.startsWith("x-amz-meta-")) {
      metadataBytes += name.length - "x-amz-meta-".length + Buffer.byteLength(value);
      stored[name] = value;
    } else if (storedHeaders.includes(name)) stored[name] = value;
  }
  const type = headers["content-type"];
  if (type !== undefined && !vagueTypes.has(type) && type !== contentType(key)) stored["content-type"] = type;
  const encoding = (headers["content-encoding"] ?? "")
    .split(",")
    .map((each) => each.trim())
    .filter((each) => each !== "" && each !== "aws-chunked" && each !== "identity");
  if (encoding.length > 0) stored["content-encoding"] = encoding.join(", ");
  if (metadataBytes <= metadataBytesMax) return stored;
  const details = { Size: String(metadataBytes), MaxSizeAllowed: String(metadataBytesMax) };
  throw new S3Error("MetadataTooLarge", "Your metadata headers exceed the maximum allowed metadata size", { details });
}

/** Throws `InvalidTag`, `BadRequest`. */
export function checkTags(tags: readonly (readonly [string, string])[], max = tagsMax): ObjectTags {
  if (tags.length > max) throw new S3Error("BadRequest", `Object tags cannot be greater than ${max}`);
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

/** Parses the `x-amz-tagging` header (`a=1&b=2`). */
export function parseTags(text: string | undefined): ObjectTags {
  return text === undefined ? {} : checkTags([...new URLSearchParams(text)]);
}

export function headersOf(status: StoredObject): ObjectHeaders {
  return metadataOf(status, headersAttribute);
}

export function tagsOf(status: StoredObject): ObjectTags {
  return metadataOf(status, tagsAttribute);
}

export type ObjectNotes = { readonly headers?: ObjectHeaders; readonly tags?: ObjectTags };

/** For the commit of a write. */
export function notesAsMetadata({ headers = {}, tags = {} }: ObjectNotes): ContentMetadata {
  return { [headersAttribute]: headers, [tagsAttribute]: tags };
}

/** The file state that metadata refers to. `version` increases on any change, `contentVersion` on new content. */
export type NotedFile = { readonly version: number; readonly contentVersion: number };

/**
 * Stores headers and tags. Omitted ones are unchanged and empty ones are removed. Does nothing if the content has been
 * replaced in the meantime.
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
    const now = await client.stat(path).catch(ignoring("not-found", "not-a-directory"));
    if (now?.contentVersion !== contentVersion) return;
    ifVersion = now.version;
  }
}
