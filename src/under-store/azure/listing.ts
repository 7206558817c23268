/**
 * Returns List Blobs pages in key order. A directory is a prefix, a blob marked `hdi_isfolder` (by Hadoop, Azure's
 * tools or a hierarchical namespace), or both. Such a blob is listed too early: `a` comes before `a-b`, but `a/` sorts
 * after it (Azure/azure-sdk-for-go, issue 24210). So directories are held back until their position is reached; the
 * held names are prefixes of each other.
 */

import { compareCodePoints } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";
import { parseXml, type XmlNode } from "../../base/xml.ts";
import type { ObjectPage, StoredObject } from "../object/object-store.ts";
import { httpDateMs } from "../requests/http-headers.ts";

/** One response, in the store's order. */
export type BlobPage = {
  readonly files: readonly StoredObject[];
  /** With a trailing slash. */
  readonly directories: readonly string[];
  /** `""` on the last page. */
  readonly marker: string;
};

/** The continuation: the store's marker and the directories held back. */
type Position = { readonly marker: string; readonly held: readonly string[] };

/** Throws `under-store` for anything but a whole listing, which must not pass for an empty directory. */
export function parseBlobPage(xml: string): BlobPage {
  const root = parseListing(xml);
  const files: StoredObject[] = [];
  const directories: string[] = [];
  for (const entry of root.child("Blobs")?.children ?? []) {
    const name = nameOf(entry);
    const properties = entry.child("Properties");
    if (entry.name === "BlobPrefix" || name.endsWith("/")) directories.push(name);
    else if (isDirectory(entry)) directories.push(`${name}/`);
    else {
      const sizeBytes = Number(properties?.value("Content-Length") ?? "");
      const modifiedMs = httpDateMs(properties?.value("Last-Modified") ?? "");
      files.push({ objectKey: name, sizeBytes, etag: azureEtag(properties?.value("Etag"), name), modifiedMs });
    }
  }
  return { files, directories, marker: root.value("NextMarker") ?? "" };
}

/** Requests the page at `marker`, with at most `limit` names. */
export type ListBlobs = (marker: string, limit: number) => Promise<BlobPage>;

export async function listInOrder(from: string | undefined, limit: number, ask: ListBlobs): Promise<ObjectPage> {
  const position = from === undefined ? { marker: "", held: [] } : (JSON.parse(from) as Position);
  const { files, directories, marker } = await ask(position.marker, Math.max(1, limit - position.held.length));
  const all = [...new Set([...position.held, ...directories])].sort(compareCodePoints);
  const names = [...files.map(({ objectKey }) => objectKey), ...directories.map((name) => name.slice(0, -1))];
  const last = names.reduce((a, b) => (compareCodePoints(a, b) < 0 ? b : a), "");
  const due = marker === "" ? all : all.filter((name) => compareCodePoints(name, last) < 0);
  if (files.length + due.length > limit) {
    // The held directories do not fit into this page: return them first, and request the same page again.
    const first = position.held.filter((name) => due.includes(name)).slice(0, limit);
    const held = position.held.filter((name) => !first.includes(name));
    return { files: [], directories: first, next: JSON.stringify({ marker: position.marker, held }) };
  }
  const held = all.filter((name) => !due.includes(name));
  return { files, directories: due, next: marker === "" ? undefined : JSON.stringify({ marker, held }) };
}

/** Normalizes to the quoted form: ETags are quoted in headers but not in listings. */
export function azureEtag(etag: string | undefined, name: string): string {
  const plain = etag?.replace(/^W\//, "").replaceAll('"', "");
  if (plain) return `"${plain}"`;
  throw new HeadpondError("under-store", `the store gives no ETag of ${name}, so changes cannot be detected`, {
    retryable: false,
  });
}

function parseListing(xml: string): XmlNode {
  try {
    return parseXml(xml, "EnumerationResults");
  } catch (error) {
    const message = `the response is not a list of blobs (${(error as Error).message}): check the endpoint and any proxy`;
    throw new HeadpondError("under-store", message, { cause: error });
  }
}

/** Names that XML cannot represent are URL-encoded and flagged. */
function nameOf(entry: XmlNode): string {
  const { text = "", attributes } = entry.child("Name") ?? {};
  return attributes?.["Encoded"] === "true" ? decodeURIComponent(text) : text;
}

function isDirectory(blob: XmlNode): boolean {
  const marker = blob.child("Metadata")?.children.find(({ name }) => name.toLowerCase() === "hdi_isfolder");
  return (
    /^true$/i.test(marker?.text ?? "") || /^directory$/i.test(blob.child("Properties")?.value("ResourceType") ?? "")
  );
}
