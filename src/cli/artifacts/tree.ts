/**
 * Scans and reads a local compile cache directory. Skips locks and pid files, and reports the sockets, devices, other
 * users' files and escaping links that it skips.
 */

import { createHash } from "node:crypto";
import {
  closeSync,
  fstatSync,
  lstatSync,
  openSync,
  read,
  readdirSync,
  readlinkSync,
  readSync,
  type Stats,
} from "node:fs";
import { lstat, realpath } from "node:fs/promises";
import { dirname, isAbsolute, join, relative } from "node:path";
import { promisify } from "node:util";
import { HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { type ArtifactEntry, type ArtifactFile, type ArtifactTree, entriesMax, linkStaysInside } from "./manifest.ts";

/** A file that has not been hashed yet. */
export type FoundFile = Omit<ArtifactFile, "sha256">;
type FoundEntry = Exclude<ArtifactEntry, ArtifactFile> | FoundFile;

export type FoundTree = {
  readonly directory: string;
  readonly entries: readonly FoundEntry[];
  /** Skipped paths, each with the reason. */
  readonly leftOut: readonly string[];
};

/** Marker file that identifies the set installed in a directory. */
export const markName = ".headpond-artifacts.json";

/** Triton writes to `tmp.pid_…` before it renames; NFS keeps `.nfs…` of open files. */
const temporaryName = /(^lock$|\.lock$|\.pid$|^tmp\.pid_|^\.nfs[0-9a-f]+$)/;
const readBytesMax = 8 * MiB;
/** Small files are batched up to this size. */
const sentBytesMin = MiB;

/** Throws `not-found`, `not-a-directory`, or `invalid` if the directory has no files. */
export async function findTree(named: string): Promise<FoundTree> {
  const directory = await realpath(named).catch((error: Error) => {
    throw new HeadpondError("not-found", `${named}: ${error.message}`, { cause: error });
  });
  const root = await lstat(directory);
  if (!root.isDirectory()) throw new HeadpondError("not-a-directory", `${named} is not a directory`);
  const found: { entries: FoundEntry[]; leftOut: string[] } = { entries: [], leftOut: [] };
  const owners = new Set([root.uid, process.getuid?.() ?? root.uid]);
  // Synchronous: caches have thousands of files, and the thread pool would cost more than each call.
  const visit = (prefix: string): void => {
    for (const name of readdirSync(join(directory, prefix)).sort()) {
      const path = prefix === "" ? name : `${prefix}/${name}`;
      if (path === markName || temporaryName.test(name)) continue;
      const stats = lstatSync(join(directory, path), { throwIfNoEntry: false });
      // A temporary file that has been removed since the listing.
      if (stats === undefined) continue;
      const entry = owners.has(stats.uid) ? entryOf(directory, path, stats) : "it belongs to another user";
      if (typeof entry === "string") found.leftOut.push(`${path}: ${entry}`);
      else found.entries.push(entry);
      if (found.entries.length > entriesMax) {
        throw new HeadpondError("invalid", `${named} has more than ${entriesMax} files: is it a cache of an engine?`);
      }
      if (typeof entry !== "string" && entry.kind === "directory") visit(path);
    }
  };
  visit("");
  if (found.entries.some(({ kind }) => kind === "file")) return { directory, ...found };
  throw new HeadpondError("invalid", `${named} holds no files: save it when the engine has started`);
}

/** Returns the entry, or the reason for skipping it. */
function entryOf(directory: string, path: string, stats: Stats): FoundEntry | string {
  if (stats.isDirectory()) return { kind: "directory", path, mode: stats.mode & 0o777 };
  if (stats.isFile()) {
    const { size: sizeBytes, mtimeMs } = stats;
    return { kind: "file", path, mode: stats.mode & 0o777, sizeBytes, modifiedMs: Math.floor(mtimeMs) };
  }
  if (!stats.isSymbolicLink()) return "it is neither a file, a directory nor a link";
  const written = readlinkSync(join(directory, path));
  const target = isAbsolute(written) ? relative(dirname(join(directory, path)), written) || "." : written;
  return linkStaysInside(path, target)
    ? { kind: "link", path, target }
    : `it is a link out of the directory, to ${written}`;
}

/**
 * Yields the bytes of all files in order. Each SHA-256 is stored in `digests` before the file's last chunk, because the
 * consumer may stop there. Throws `version-mismatch` if a file changes while it is read.
 */
export async function* bytesOf(
  trees: readonly FoundTree[],
  digests: Map<FoundFile, string>,
): AsyncGenerator<Uint8Array, void, undefined> {
  let small: Uint8Array[] = [];
  let smallBytes = 0;
  for (const { directory, entries } of trees) {
    for (const file of entries) {
      if (file.kind !== "file" || file.sizeBytes === 0) continue;
      for await (const bytes of bytesOfFile(join(directory, file.path), file, digests)) {
        small.push(bytes);
        smallBytes += bytes.length;
        if (smallBytes < sentBytesMin) continue;
        yield small.length === 1 ? bytes : Buffer.concat(small);
        small = [];
        smallBytes = 0;
      }
    }
  }
  if (smallBytes > 0) yield Buffer.concat(small);
}

async function* bytesOfFile(
  path: string,
  file: FoundFile,
  digests: Map<FoundFile, string>,
): AsyncGenerator<Uint8Array, void, undefined> {
  const hash = createHash("sha256");
  const descriptor = openSync(path, "r");
  try {
    for (let left = file.sizeBytes; left > 0; ) {
      const buffer = Buffer.allocUnsafe(Math.min(left, readBytesMax));
      const length =
        buffer.length < sentBytesMin
          ? readSync(descriptor, buffer)
          : (await readAsync(descriptor, { buffer })).bytesRead;
      const bytes = buffer.subarray(0, length);
      hash.update(bytes);
      left -= length;
      if (left === 0 || length === 0) {
        const { size, mtimeMs } = fstatSync(descriptor);
        if (left > 0 || size !== file.sizeBytes || Math.floor(mtimeMs) !== file.modifiedMs) {
          throw new HeadpondError("version-mismatch", `${path} changed while it was read`);
        }
        digests.set(file, hash.digest("hex"));
      }
      yield bytes;
    }
  } finally {
    closeSync(descriptor);
  }
}

const readAsync = promisify(read);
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
