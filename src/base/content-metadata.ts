/**
 * Metadata that belongs to one content of a file, such as a content type or an MD5. Each record is stored in the file
 * attribute of its name as `[contentVersion, record]`, so it stops applying when any writer or sync replaces the content.
 */

import { HeadpondError } from "./errors.ts";
import type { Attributes, FileStatus } from "./file.ts";
import type { Path } from "./path.ts";

/** Records by name, e.g. `{ "s3.headers": { "content-type": "text/csv" } }`. Each has at most 4 KiB as JSON. */
export type ContentMetadata = Readonly<Record<string, Readonly<Record<string, string>>>>;

type Described = Pick<FileStatus, "attributes" | "contentVersion">;

/** The record whose `value` is the entity tag that the writer gave the content. */
export const entityTagRecord = "content.etag";

/** Conditions of a write, which its commit evaluates. */
export type WriteCondition = {
  /** No file exists. */
  readonly exclusive?: boolean;
  /** The file has this etag or entity tag; `*` matches any file. */
  readonly ifEtag?: string;
  /** This ancestor of the path is an existing directory. */
  readonly within?: Path;
};

export function metadataAttributes(metadata: ContentMetadata, contentVersion: number): Attributes {
  return Object.fromEntries(
    Object.entries(metadata).map(([name, record]) => [name, JSON.stringify([contentVersion, record])]),
  );
}

/** The record `name` of the file's current content; empty if it has none. */
export function metadataOf({ attributes, contentVersion }: Described, name: string): Readonly<Record<string, string>> {
  const text = attributes[name];
  if (text === undefined) return {};
  try {
    const [version, record] = JSON.parse(text) as [number, Record<string, string> | null | undefined];
    return version === contentVersion ? (record ?? {}) : {};
  } catch {
    // An ordinary attribute with the same name.
    return {};
  }
}

export function entityTagOf(file: Described): string | undefined {
  return metadataOf(file, entityTagRecord)["value"];
}

/** The error for a failed `ifEtag`, or undefined if it holds. `file` is undefined if the path has no complete file. */
export function etagMismatch(
  path: string,
  file: (Described & { readonly etag?: string }) | undefined,
  ifEtag: string,
): HeadpondError | undefined {
  if (file === undefined) {
    const message = `${path}: the file does not exist, so its etag is not ${ifEtag}`;
    return new HeadpondError("version-mismatch", message, { details: { isAbsent: true } });
  }
  if (ifEtag === "*" || ifEtag === file.etag || ifEtag === entityTagOf(file)) return undefined;
  return new HeadpondError("version-mismatch", `${path}: its etag is ${file.etag || "none"}, not ${ifEtag}`);
}
