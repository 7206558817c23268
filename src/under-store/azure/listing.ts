/**
 * Returns List Blobs pages in key order. A directory is a prefix, a blob marked `hdi_isfolder` (by Hadoop, Azure's
 * tools or a hierarchical namespace), or both. Such a blob is listed too early: `a` comes before `a-b`, but `a/` sorts
 * after it (Azure/azure-sdk-for-go, issue 24210). So directories are held back until their position is reached; the
 * held names are prefixes of each other.
 */

import { compareCodePoints } from "../../base/compare.ts";
import { HeadpondError } from "../../base/errors.ts";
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

export function parseBlobPage(xml: string): BlobPage {
  const files: StoredObject[] = [];
  const directories: string[] = [];
  for (const [, kind, content = ""] of xml.matchAll(/<(Blob|BlobPrefix)>(.*?)<\/\1>/gs)) {
    const name = nameIn(content);
    if (kind === "BlobPrefix" || name.endsWith("/")) directories.push(name);
    else if (/<hdi_isfolder>true</i.test(content) || /<ResourceType>directory</i.test(content))
      directories.push(`${name}/`);
    else {
      const etag = textIn(content, "Etag");
      const sizeBytes = Number(textIn(content, "Content-Length"));
      const modifiedMs = httpDateMs(textIn(content, "Last-Modified"));
      files.push({ objectKey: name, sizeBytes, etag: azureEtag(etag, name), modifiedMs });
    }
  }
  return { files, directories, marker: textIn(xml, "NextMarker") };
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

/** Names that XML cannot represent are URL-encoded and flagged. */
function nameIn(content: string): string {
  const [, encoded, name = ""] = /<Name( Encoded="true")?>(.*?)<\/Name>/s.exec(content) ?? [];
  const text = unescapeXml(name);
  return encoded === undefined ? text : decodeURIComponent(text);
}

function textIn(xml: string, name: string): string {
  return unescapeXml(new RegExp(`<${name}>([^<]*)</${name}>`).exec(xml)?.[1] ?? "");
}

const entities: Readonly<Record<string, string>> = { amp: "&", lt: "<", gt: ">", quot: '"', apos: "'" };

function unescapeXml(text: string): string {
  return text.replace(
    /&(?:#x([0-9a-f]{1,6})|#(\d{1,7})|(\w+));/gi,
    (whole, hex?: string, decimal?: string, name?: string) => {
      if (name !== undefined) return entities[name] ?? whole;
      return String.fromCodePoint(hex === undefined ? Number(decimal) : Number.parseInt(hex, 16));
    },
  );
}
