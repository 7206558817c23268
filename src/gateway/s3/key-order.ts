/**
 * Lists a bucket's keys in S3's byte order, which differs from a tree walk because `a-b` sorts before `a/b`. A
 * directory sorts as its name plus a slash, and is itself a key if it is empty or has a marker. A listing can start
 * at any key without scanning the earlier ones.
 */

import { compareCodePoints } from "../../base/compare.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { baseName, type Path } from "../../base/path.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { hasMarker } from "./directory-markers.ts";
import { statOrNothing } from "./object-lookup.ts";
import { objectPath } from "./object-names.ts";

export type KeyRow = {
  /** A directory's key ends with a slash. */
  readonly key: string;
  readonly status: FileStatus;
};

export type KeyQuery = {
  /** Only keys with this prefix. */
  readonly prefix: string;
  /** Only keys after this one; "" for all. */
  readonly after: string;
  /** Whether to list a directory's contents or only the directory. Called once for each possibly non-empty one. */
  readonly descends: (directoryKey: string) => boolean;
  readonly signal: AbortSignal;
};

/** Throws `not-found` only if the bucket is gone. */
export async function* keysInOrder(
  client: GatewayClient,
  bucket: Path,
  query: KeyQuery,
): AsyncGenerator<KeyRow, void, undefined> {
  const slash = query.prefix.lastIndexOf("/");
  const base = query.prefix.slice(0, slash + 1);
  if (base === "") {
    yield* keysBelow(client, bucket, "", query);
    return;
  }
  const directory = objectPath(bucket, base);
  if (directory === undefined) return;
  const status = await statOrNothing(client, directory, { signal: query.signal });
  if (status?.kind === "directory") yield* keysWithin(client, { key: base, status }, query);
}

/** Yields a directory's contents, and the directory itself if it is a key. */
async function* keysWithin(
  client: GatewayClient,
  directory: KeyRow,
  query: KeyQuery,
): AsyncGenerator<KeyRow, void, undefined> {
  const { key, status } = directory;
  const isWanted = key.startsWith(query.prefix) && compareCodePoints(key, query.after) > 0;
  const isMarked = hasMarker(status);
  if (isWanted && isMarked) yield directory;
  let isEmpty = true;
  try {
    for await (const row of keysBelow(client, status.path, key, query)) {
      isEmpty = false;
      yield row;
    }
  } catch (error) {
    // The directory was removed during the listing.
    if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
    return;
  }
  if (isEmpty && isWanted && !isMarked && !(await hasChildren(client, status.path, query.signal))) yield directory;
}

async function* keysBelow(
  client: GatewayClient,
  directory: Path,
  base: string,
  query: KeyQuery,
): AsyncGenerator<KeyRow, void, undefined> {
  const { after, signal } = query;
  if (!after.startsWith(base) && compareCodePoints(after, base) > 0) return;
  const prefix = query.prefix.slice(base.length);
  const from = compareCodePoints(after, base) > 0 ? after.slice(base.length) : "";
  const bound = compareCodePoints(from, prefix) > 0 ? from : prefix;
  const boundName = bound.split("/", 1)[0] ?? "";
  const isWanted = ({ key }: KeyRow): boolean =>
    key.startsWith(query.prefix) && (compareCodePoints(key, after) > 0 || (key.endsWith("/") && after.startsWith(key)));
  const open = async function* (row: KeyRow): AsyncGenerator<KeyRow, void, undefined> {
    if (row.status.kind === "directory" && query.descends(row.key)) yield* keysWithin(client, row, query);
    else if (compareCodePoints(row.key, after) > 0) yield row;
  };
  /** Directories deferred until the names that sort before their slash have been listed, in order. */
  let waiting = (await rowsBefore(client, directory, base, boundName, signal)).filter(isWanted);
  const afterName = boundName === "" ? {} : { afterName: boundName };
  for await (const status of client.list(directory, { ...afterName, signal })) {
    // Listing a file yields only that file.
    if (status.path === directory) return;
    const row = rowOf(base, status);
    if (row === undefined) continue;
    const name = base + baseName(status.path as Path);
    if (!name.startsWith(query.prefix) && compareCodePoints(name, query.prefix) > 0) break;
    while (waiting[0] !== undefined && compareCodePoints(waiting[0].key, name) < 0)
      yield* open(waiting.shift() as KeyRow);
    if (!isWanted(row)) continue;
    if (status.kind === "file") yield row;
    else waiting = [...waiting, row].sort((a, b) => compareCodePoints(a.key, b.key));
  }
  for (const row of waiting) yield* open(row);
}

/**
 * Returns the rows that a listing after `name` skips although their keys do not sort before it: `name` itself, and
 * directories whose name is a prefix of it (`a/` sorts after `a-b`).
 */
async function rowsBefore(
  client: GatewayClient,
  directory: Path,
  base: string,
  name: string,
  signal: AbortSignal,
): Promise<readonly KeyRow[]> {
  if (name === "") return [];
  const names = [name];
  for (let end = 1; end < name.length; end++) {
    if (name.charCodeAt(end) < slashCode) names.push(name.slice(0, end));
  }
  const found = await Promise.all(
    names.map(async (each) => {
      const path = objectPath(directory, each);
      const status = path === undefined ? undefined : await statOrNothing(client, path, { signal });
      return status === undefined || (each !== name && status.kind === "file") ? undefined : rowOf(base, status);
    }),
  );
  return found.filter((row) => row !== undefined).sort((a, b) => compareCodePoints(a.key, b.key));
}

const slashCode = "/".charCodeAt(0);

/** Returns undefined for a symbolic link, and for a file that has no content yet. */
function rowOf(base: string, status: FileStatus): KeyRow | undefined {
  const name = baseName(status.path as Path);
  if (status.kind === "directory") return { key: `${base}${name}/`, status };
  return status.complete && status.etag !== undefined && status.linkTarget === undefined
    ? { key: base + name, status }
    : undefined;
}

async function hasChildren(client: GatewayClient, path: Path, signal: AbortSignal): Promise<boolean> {
  for await (const _ of client.list(path, { limit: 1, signal })) return true;
  return false;
}
