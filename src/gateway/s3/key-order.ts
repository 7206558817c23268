/**
 * The keys of a bucket in S3's order, which is that of their bytes: a tree walked by names has another, because `a-b` comes before `a/b`.
 * A directory counts as its name with a slash; one without anything in it is a key itself. Starts anywhere without looking at what comes
 * before.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { baseName, type Path } from "../../base/path.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { objectPath } from "./object-names.ts";

export type KeyRow = {
  /** Of a directory with a slash at its end. */
  readonly key: string;
  readonly status: FileStatus;
};

export type KeyQuery = {
  /** Only keys that begin with it. */
  readonly prefix: string;
  /** Only keys behind it; "" for all. */
  readonly after: string;
  /** Whether what is in a directory is wanted, or the directory alone: asked once for each that is not empty, as far as is known. */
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
  const status = await statOrNothing(client, directory, query.signal);
  if (status?.kind === "directory") yield* keysWithin(client, { key: base, status }, query);
}

/** What is in a directory, or the directory if that is nothing. */
async function* keysWithin(
  client: GatewayClient,
  directory: KeyRow,
  query: KeyQuery,
): AsyncGenerator<KeyRow, void, undefined> {
  const { key, status } = directory;
  let isEmpty = true;
  try {
    for await (const row of keysBelow(client, status.path, key, query)) {
      isEmpty = false;
      yield row;
    }
  } catch (error) {
    // It was removed while the bucket was read.
    if (!isHeadpondError(error, "not-found", "not-a-directory")) throw error;
    return;
  }
  const isWanted = key.startsWith(query.prefix) && compareKeys(key, query.after) > 0;
  if (isEmpty && isWanted && !(await hasChildren(client, status.path, query.signal))) yield directory;
}

async function* keysBelow(
  client: GatewayClient,
  directory: Path,
  base: string,
  query: KeyQuery,
): AsyncGenerator<KeyRow, void, undefined> {
  const { after, signal } = query;
  if (!after.startsWith(base) && compareKeys(after, base) > 0) return;
  const prefix = query.prefix.slice(base.length);
  const from = compareKeys(after, base) > 0 ? after.slice(base.length) : "";
  const bound = compareKeys(from, prefix) > 0 ? from : prefix;
  const boundName = bound.split("/", 1)[0] ?? "";
  const isWanted = ({ key }: KeyRow): boolean =>
    key.startsWith(query.prefix) && (compareKeys(key, after) > 0 || (key.endsWith("/") && after.startsWith(key)));
  const open = async function* (row: KeyRow): AsyncGenerator<KeyRow, void, undefined> {
    if (row.status.kind === "directory" && query.descends(row.key)) yield* keysWithin(client, row, query);
    else if (compareKeys(row.key, after) > 0) yield row;
  };
  /** Directories whose turn comes after names that begin with theirs, in order. */
  let waiting = (await rowsBefore(client, directory, base, boundName, signal)).filter(isWanted);
  const afterName = boundName === "" ? {} : { afterName: boundName };
  for await (const status of client.list(directory, { ...afterName, signal })) {
    // A file is its own listing.
    if (status.path === directory) return;
    const row = rowOf(base, status);
    if (row === undefined) continue;
    const name = base + baseName(status.path as Path);
    if (!name.startsWith(query.prefix) && compareKeys(name, query.prefix) > 0) break;
    while (waiting[0] !== undefined && compareKeys(waiting[0].key, name) < 0) yield* open(waiting.shift() as KeyRow);
    if (!isWanted(row)) continue;
    if (status.kind === "file") yield row;
    else waiting = [...waiting, row].sort((a, b) => compareKeys(a.key, b.key));
  }
  for (const row of waiting) yield* open(row);
}

/**
 * What a listing behind `name` leaves out though its key comes behind it, or is it: `name` itself, and directories that it begins with:
 * `a/` comes behind `a-b`.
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
      const status = path === undefined ? undefined : await statOrNothing(client, path, signal);
      return status === undefined || (each !== name && status.kind === "file") ? undefined : rowOf(base, status);
    }),
  );
  return found.filter((row) => row !== undefined).sort((a, b) => compareKeys(a.key, b.key));
}

const slashCode = "/".charCodeAt(0);

/** Undefined: a file that has no content yet. */
function rowOf(base: string, status: FileStatus): KeyRow | undefined {
  const name = baseName(status.path as Path);
  if (status.kind === "directory") return { key: `${base}${name}/`, status };
  return status.complete && status.etag !== undefined ? { key: base + name, status } : undefined;
}

async function statOrNothing(client: GatewayClient, path: Path, signal: AbortSignal): Promise<FileStatus | undefined> {
  try {
    return await client.stat(path, { signal });
  } catch (error) {
    if (isHeadpondError(error, "not-found", "not-a-directory")) return undefined;
    throw error;
  }
}

async function hasChildren(client: GatewayClient, path: Path, signal: AbortSignal): Promise<boolean> {
  for await (const _ of client.list(path, { limit: 1, signal })) return true;
  return false;
}

/** By the bytes of UTF-8. As text in memory, what lies beyond the first plane comes before the last characters of it. */
export function compareKeys(a: string, b: string): number {
  const length = Math.min(a.length, b.length);
  for (let i = 0; i < length; i++) {
    const left = a.charCodeAt(i);
    const right = b.charCodeAt(i);
    if (left !== right) return rank(left) - rank(right);
  }
  return a.length - b.length;
}

function rank(code: number): number {
  if (code < 0xd800) return code;
  return code < 0xe000 ? code + 0x2000 : code - 0x800;
}
