/**
 * Scans and reads a local compile cache directory. Skips locks and pid files, and reports the sockets, devices, other
 * users' files and escaping links that it skips. The tree's owner may change it at any moment: that can fail a scan or
 * a read, but not lead it out of the tree or block it (open-directory.ts).
 */

import { createHash } from "node:crypto";
import type { Stats } from "node:fs";
import { type FileHandle, lstat, realpath } from "node:fs/promises";
import { dirname, isAbsolute, join, relative } from "node:path";
import { errnoOf, HeadpondError } from "../base/errors.ts";
import { formatBytes, MiB } from "../base/units.ts";
import {
  type ArtifactEntry,
  type ArtifactFile,
  type ArtifactTree,
  defaultSetLimits,
  linkStaysInside,
  pathLengthMax,
  type SetLimits,
} from "./manifest.ts";
import { OpenDirectory } from "./open-directory.ts";

/** A file that has not been hashed yet. */
export type FoundFile = Omit<ArtifactFile, "sha256">;
type FoundEntry = Exclude<ArtifactEntry, ArtifactFile> | FoundFile;

export type FoundTree = {
  readonly directory: string;
  /** Depth first: each directory is followed by all its contents. */
  readonly entries: readonly FoundEntry[];
  /** Skipped paths, each with the reason. */
  readonly leftOut: readonly string[];
};

export type ScanOptions = {
  readonly limits: SetLimits;
  /** The directory's path as its engine sees it, to which absolute links refer. */
  readonly seenAt: string;
  /** Only the files of these users are included. Absent: those of all. */
  readonly owners?: ReadonlySet<number>;
  readonly signal?: AbortSignal;
};

/** Marker file that identifies the set installed in a directory. */
export const markName = ".headpond-artifacts.json";

/** Triton writes to `tmp.pid_…` before it renames; NFS keeps `.nfs…` of open files. */
const temporaryName = /(^lock$|\.lock$|\.pid$|^tmp\.pid_|^\.nfs[0-9a-f]+$)/;
/** Each level holds a descriptor. */
const depthMax = 64;
/** What a manifest adds to a scanned entry, and to all of them. */
const digestFieldBytes = 80;
const manifestHeadBytes = 16_384;
const readBytesMax = 8 * MiB;
/** Small files are batched up to this size. */
const sentBytesMin = MiB;
/** The errors of a name that was removed, replaced by another kind of file, or leased. */
const changeErrnos = ["ENOENT", "ENOTDIR", "ELOOP", "EINVAL", "ENXIO", "EAGAIN"];

/** Scans a directory of this user. Throws `not-found`, `not-a-directory`, or `invalid` if it has no files. */
export async function findTree(named: string): Promise<FoundTree> {
  const directory = await realpath(named).catch((error: Error) => {
    throw new HeadpondError("not-found", `${named}: ${error.message}`, { cause: error });
  });
  const root = await lstat(directory);
  if (!root.isDirectory()) throw new HeadpondError("not-a-directory", `${named} is not a directory`);
  const owners = new Set([root.uid, process.getuid?.() ?? root.uid]);
  const tree = await scanTree(directory, { limits: defaultSetLimits, seenAt: directory, owners });
  if (tree.entries.some(({ kind }) => kind === "file")) return tree;
  throw new HeadpondError("invalid", `${named} holds no files: save it when the engine has started`);
}

/** Throws `invalid` as soon as a limit is exceeded. Skipped names count too, and sparse files with their full size. */
export async function scanTree(directory: string, options: ScanOptions): Promise<FoundTree> {
  const { limits, seenAt, signal } = options;
  const entries: FoundEntry[] = [];
  const leftOut: string[] = [];
  const used = { names: 0, bytes: 0, manifestBytes: manifestHeadBytes };
  const refuse = (what: string): never => {
    throw new HeadpondError("invalid", `${seenAt} has ${what}: keep only compile caches in it`);
  };
  const visit = async (parent: OpenDirectory, prefix: string, depth: number): Promise<void> => {
    if (depth > depthMax) refuse(`more than ${depthMax} levels of directories`);
    // A listing can repeat a name that is renamed meanwhile.
    const names = new Set<string>();
    for await (const name of parent.names()) {
      if (++used.names > limits.entriesMax) refuse(`more than ${limits.entriesMax} files`);
      if (prefix + name !== markName && !temporaryName.test(name)) names.add(name);
    }
    for (const name of [...names].sort()) {
      signal?.throwIfAborted();
      const path = prefix + name;
      const entry = await entryOf(parent, name, path, options).catch(ignoreChange);
      if (entry === undefined) continue;
      const item = typeof entry === "string" ? `${path}: ${entry}` : entry;
      used.manifestBytes += Buffer.byteLength(JSON.stringify(item)) + digestFieldBytes;
      if (used.manifestBytes > limits.manifestBytesMax) refuse(`over ${formatBytes(limits.manifestBytesMax)} of names`);
      if (typeof item === "string") {
        leftOut.push(item);
        continue;
      }
      entries.push(item);
      if (item.kind === "file") used.bytes += item.sizeBytes;
      if (used.bytes > limits.bytesMax) refuse(`more than ${formatBytes(limits.bytesMax)}`);
      if (item.kind !== "directory") continue;
      await using child = await parent.directory(name).catch(ignoreChange);
      if (child !== undefined) await visit(child, `${path}/`, depth + 1).catch(ignoreChange);
    }
  };
  await using root = await OpenDirectory.open(directory);
  await visit(root, "", 0);
  return { directory, entries, leftOut };
}

/** Returns the entry, or the reason for skipping it. */
async function entryOf(
  parent: OpenDirectory,
  name: string,
  path: string,
  { seenAt, owners }: ScanOptions,
): Promise<FoundEntry | string> {
  if (Buffer.byteLength(path) > pathLengthMax / 2) return "its path is too long to be restored elsewhere";
  const stats = await parent.lstat(name);
  if (owners?.has(stats.uid) === false) return "it belongs to another user";
  const mode = stats.mode & 0o777;
  if (stats.isDirectory()) return { kind: "directory", path, mode };
  if (stats.isFile()) return { kind: "file", path, mode, sizeBytes: stats.size, modifiedMs: modifiedMsOf(stats) };
  if (!stats.isSymbolicLink()) return "it is neither a file, a directory nor a link";
  const written = await parent.readLink(name);
  const target = isAbsolute(written) ? relative(dirname(join(seenAt, path)), written) || "." : written;
  return linkStaysInside(path, target)
    ? { kind: "link", path, target }
    : `it is a link out of the directory, to ${written}`;
}

/** Within the range that a manifest allows. */
function modifiedMsOf({ mtimeMs }: Stats): number {
  return Math.min(Math.max(0, Math.floor(mtimeMs)), Number.MAX_SAFE_INTEGER);
}

function ignoreChange(error: unknown): undefined {
  if (!changeErrnos.includes(errnoOf(error) ?? "")) throw error;
}

/**
 * Yields the bytes of all files in order. Each SHA-256 is stored in `digests` before the file's last chunk, because the
 * consumer may stop there. Throws `version-mismatch` if a file has changed since the scan.
 */
export async function* bytesOf(
  trees: readonly FoundTree[],
  digests: Map<FoundFile, string>,
): AsyncGenerator<Uint8Array, void, undefined> {
  let small: Uint8Array[] = [];
  let smallBytes = 0;
  for (const tree of trees) {
    for await (const bytes of bytesOfTree(tree, digests)) {
      small.push(bytes);
      smallBytes += bytes.length;
      if (smallBytes < sentBytesMin) continue;
      yield small.length === 1 ? bytes : Buffer.concat(small);
      small = [];
      smallBytes = 0;
    }
  }
  if (smallBytes > 0) yield Buffer.concat(small);
}

async function* bytesOfTree(
  { directory, entries }: FoundTree,
  digests: Map<FoundFile, string>,
): AsyncGenerator<Uint8Array, void, undefined> {
  let next = 0;
  async function* below(parent: OpenDirectory, prefix: string): AsyncGenerator<Uint8Array, void, undefined> {
    while (entries[next]?.path.startsWith(prefix)) {
      const entry = entries[next++] as FoundEntry;
      const name = entry.path.slice(prefix.length);
      if (entry.kind === "directory") {
        await using child = (await parent.directory(name).catch(ignoreChange)) ?? changed(entry);
        yield* below(child, `${entry.path}/`);
      } else if (entry.kind === "file" && entry.sizeBytes > 0) {
        await using handle = (await parent.file(name).catch(ignoreChange)) ?? changed(entry);
        yield* bytesOfFile(handle, entry, digests);
      }
    }
  }
  await using root = await OpenDirectory.open(directory);
  yield* below(root, "");
}

async function* bytesOfFile(
  handle: FileHandle,
  file: FoundFile,
  digests: Map<FoundFile, string>,
): AsyncGenerator<Uint8Array, void, undefined> {
  const requireUnchanged = async (): Promise<void> => {
    const stats = await handle.stat();
    if (!stats.isFile() || stats.size !== file.sizeBytes || modifiedMsOf(stats) !== file.modifiedMs) changed(file);
  };
  await requireUnchanged();
  const hash = createHash("sha256");
  for (let left = file.sizeBytes; left > 0;) {
    const { buffer, bytesRead } = await handle.read(Buffer.allocUnsafe(Math.min(left, readBytesMax)));
    if (bytesRead === 0) changed(file);
    const bytes = buffer.subarray(0, bytesRead);
    hash.update(bytes);
    left -= bytesRead;
    if (left === 0) {
      await requireUnchanged();
      digests.set(file, hash.digest("hex"));
    }
    yield bytes;
  }
}

function changed({ path }: FoundEntry): never {
  throw new HeadpondError("version-mismatch", `${path} changed while it was read`);
}

const digestOfNothing = createHash("sha256").digest("hex");

/** Combines a scanned tree with the digests from `bytesOf`. */
export function savedTree({ directory, entries }: FoundTree, digests: ReadonlyMap<FoundFile, string>): ArtifactTree {
  return {
    savedFrom: directory,
    entries: entries.map((entry) =>
      entry.kind === "file" ? { ...entry, sha256: digests.get(entry) ?? digestOfNothing } : entry,
    ),
  };
}
