/**
 * Installs an artifact set on this machine: downloads it to a staging directory, verifies the digests, and renames it
 * into place. A partial set is never visible or mixed with old files, and a crash leaves the old directory unchanged.
 */

import { createHash } from "node:crypto";
import { closeSync, fchmodSync, fchownSync, futimesSync, lstatSync, openSync, write, writeSync } from "node:fs";
import {
  chmod,
  chown,
  lstat,
  mkdir,
  mkdtemp,
  readdir,
  readFile,
  realpath,
  rename,
  rm,
  symlink,
  writeFile,
} from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { promisify } from "node:util";
import { errnoOf, HeadpondError } from "../base/errors.ts";
import { forEachConcurrently } from "../base/for-each-concurrently.ts";
import { KiB, MiB } from "../base/units.ts";
import type { HeadpondFile } from "../client/connect.ts";
import {
  type ArtifactEntry,
  type ArtifactFile,
  type ArtifactManifest,
  type ArtifactTree,
  filesOf,
} from "./manifest.ts";
import { markName } from "./tree.ts";

export type InstallOptions = {
  readonly manifest: ArtifactManifest;
  /** Opens the set's data. Called only if it is needed. */
  readonly content: () => Promise<HeadpondFile>;
  /** One for each tree of the set, in their order. */
  readonly directories: readonly string[];
  /** Also replace directories that contain unrelated files. */
  readonly replace: boolean;
  /** For a directory that only one pod can reach: all its users may change the files, and `uid` owns them. */
  readonly sharing?: { readonly uid: number | undefined };
  readonly signal: AbortSignal;
  readonly onBytes?: (bytes: number) => void;
};

/** Consecutive files that are read as one range. */
const batchBytesMin = 8 * MiB;
const batchFilesMax = 200;
const batchesAtOnce = 8;
/** Age at which the staging directory of a crashed installation is removed. */
const abandonedMs = 24 * 3600_000;
/** The files are executable code, so only the owner may write to them. */
const modeMask = 0o755;

type Batch = { readonly position: number; readonly files: { readonly path: string; readonly file: ArtifactFile }[] };

/** Returns `there` if the set is already installed. Throws `already-exists`, `denied` or `corrupt`. */
export async function install(options: InstallOptions): Promise<"installed" | "there"> {
  const { manifest, directories, signal } = options;
  if (directories.length !== manifest.trees.length) {
    const saved = manifest.trees.map(({ savedFrom }) => savedFrom).join(" ");
    throw new HeadpondError(
      "invalid",
      `the set was saved from ${manifest.trees.length} directories (${saved}): name as many`,
    );
  }
  const targets = await Promise.all(directories.map((directory, i) => targetOf(directory, i, options)));
  if (targets.every(({ isThere }) => isThere)) return "there";
  const stages: string[] = [];
  try {
    for (const { directory } of targets) {
      const parent = dirname(directory);
      await mkdir(parent, { recursive: true });
      await removeAbandoned(directory);
      stages.push(await mkdtemp(join(parent, stagePrefix(directory))));
    }
    await using content = await options.content();
    if (content.sizeBytes !== manifest.sizeBytes) {
      throw new HeadpondError(
        "corrupt",
        `${content.descriptor.path} has ${content.sizeBytes} bytes, not ${manifest.sizeBytes}`,
      );
    }
    await makeDirectories(options, stages);
    await forEachConcurrently(batchesOf(manifest, stages), batchesAtOnce, async (batch) => {
      signal.throwIfAborted();
      await fetchBatch(content, batch, options);
    });
    await finish(options, stages);
    for (const [i, { directory, mark }] of targets.entries()) {
      // Another process on this machine installed it first, and may already be using it.
      const isTaken = async () => mark !== markOf(manifest) && (await markAt(directory)) === markOf(manifest);
      await swap(stages[i] as string, directory, isTaken);
    }
    return "installed";
  } finally {
    await Promise.all(stages.map((stage) => rm(stage, { recursive: true, force: true })));
  }
}

type Target = { readonly directory: string; readonly isThere: boolean; readonly mark?: string | undefined };

/** Inspects a target directory and checks that it may be replaced. */
async function targetOf(named: string, index: number, { manifest, replace }: InstallOptions): Promise<Target> {
  const directory = await realpath(named).catch(() => named);
  const stats = await lstat(directory).catch(() => undefined);
  if (stats === undefined) return { directory, isThere: false };
  if (!stats.isDirectory()) throw new HeadpondError("not-a-directory", `${named} is not a directory`);
  const user = process.getuid?.();
  if (user !== undefined && stats.uid !== user) {
    throw new HeadpondError(
      "denied",
      `${named} belongs to another user, who could change what will run here: name one of your own`,
    );
  }
  const names = await readdir(directory);
  if (names.length === 0) return { directory, isThere: false };
  const mark = await markAt(directory);
  if (mark === undefined && !replace) {
    throw new HeadpondError("already-exists", `${named} contains unrelated files: add --replace to overwrite them`);
  }
  const { entries } = manifest.trees[index] as ArtifactTree;
  return { directory, mark, isThere: mark === markOf(manifest) && hasBytes(directory, entries) };
}

/** A machine crash can leave empty files, whose names reached the disk but whose data did not. */
function hasBytes(directory: string, entries: readonly ArtifactEntry[]): boolean {
  for (const entry of entries) {
    if (entry.kind !== "file" || entry.sizeBytes === 0) continue;
    if (lstatSync(join(directory, entry.path), { throwIfNoEntry: false })?.size === 0) return false;
  }
  return true;
}

function markAt(directory: string): Promise<string | undefined> {
  return readFile(join(directory, markName), "utf8").catch(() => undefined);
}

function markOf({ model, commit, key, id }: ArtifactManifest): string {
  return `${JSON.stringify({ model, commit, key, id })}\n`;
}

async function makeDirectories({ manifest, signal }: InstallOptions, stages: readonly string[]): Promise<void> {
  for (const [i, { entries }] of manifest.trees.entries()) {
    for (const entry of entries) {
      signal.throwIfAborted();
      if (entry.kind === "directory") await mkdir(join(stages[i] as string, entry.path), { mode: 0o700 });
    }
  }
}

/** Creates links and sets directory modes. Modes come last, because a read-only directory cannot be filled. */
async function finish({ manifest, sharing }: InstallOptions, stages: readonly string[]): Promise<void> {
  const handOver = async (directory: string, mode: number): Promise<void> => {
    await chmod(directory, sharing === undefined ? mode & modeMask : 0o777);
    if (sharing?.uid !== undefined) await chown(directory, sharing.uid, -1);
  };
  for (const [i, { entries }] of manifest.trees.entries()) {
    const stage = stages[i] as string;
    await writeFile(join(stage, markName), markOf(manifest), { mode: 0o644 });
    for (const entry of entries.toReversed()) {
      const path = join(stage, entry.path);
      if (entry.kind === "link") await symlink(entry.target, path);
      else if (entry.kind === "directory") await handOver(path, entry.mode);
    }
    await handOver(stage, modeMask);
  }
}

function batchesOf({ trees }: ArtifactManifest, stages: readonly string[]): readonly Batch[] {
  const batches: Batch[] = [];
  let position = 0;
  let bytes = Number.POSITIVE_INFINITY;
  for (const [i, tree] of trees.entries()) {
    for (const file of filesOf({ trees: [tree] })) {
      if (bytes >= batchBytesMin || batches.at(-1)?.files.length === batchFilesMax) {
        batches.push({ position, files: [] });
        bytes = 0;
      }
      batches.at(-1)?.files.push({ path: join(stages[i] as string, file.path), file });
      position += file.sizeBytes;
      bytes += file.sizeBytes;
    }
  }
  return batches;
}

async function fetchBatch(content: HeadpondFile, { position, files }: Batch, options: InstallOptions): Promise<void> {
  const length = files.reduce((sum, { file }) => sum + file.sizeBytes, 0);
  // Each chunk is written before the next one is requested.
  await using chunks = content.borrowedStream({ position, length, signal: options.signal });
  let rest: Uint8Array = new Uint8Array(0);
  for (const { path, file } of files) {
    const descriptor = openSync(path, "wx", file.mode & modeMask);
    try {
      const hash = createHash("sha256");
      let left = file.sizeBytes;
      while (left > 0) {
        if (rest.length === 0) {
          const next = await chunks.next();
          if (next.done === true) break;
          rest = next.value;
          options.onBytes?.(rest.length);
        }
        const part = rest.subarray(0, left);
        rest = rest.subarray(part.length);
        left -= part.length;
        hash.update(part);
        await writeAll(descriptor, part);
      }
      if (left > 0 || hash.digest("hex") !== file.sha256) {
        throw new HeadpondError("corrupt", `${file.path} is not what was saved: nothing was installed`);
      }
      // Override the umask.
      const sharedMode = (file.mode & 0o111) === 0 ? 0o666 : 0o777;
      fchmodSync(descriptor, options.sharing === undefined ? file.mode & modeMask : sharedMode);
      if (options.sharing?.uid !== undefined) fchownSync(descriptor, options.sharing.uid, -1);
      futimesSync(descriptor, file.modifiedMs / 1000, file.modifiedMs / 1000);
    } finally {
      closeSync(descriptor);
    }
  }
}

/** Writes small buffers synchronously, which is cheaper than the thread pool. */
async function writeAll(descriptor: number, bytes: Uint8Array): Promise<void> {
  try {
    for (let done = 0; done < bytes.length;) {
      const rest = bytes.subarray(done);
      done +=
        rest.length < smallBytesMax ? writeSync(descriptor, rest) : (await writeAsync(descriptor, rest)).bytesWritten;
    }
  } catch (error) {
    if (!["ENOSPC", "EDQUOT"].includes(errnoOf(error) ?? "")) throw error;
    throw new HeadpondError("no-space", "not enough disk space for the artifacts: nothing was installed", {
      cause: error,
    });
  }
}

const smallBytesMax = 256 * KiB;
const writeAsync = promisify(write);

/** Moves `stage` to `directory`, atomically if that is empty or missing. */
async function swap(stage: string, directory: string, isTaken: () => Promise<boolean>): Promise<void> {
  try {
    await rename(stage, directory);
    return;
  } catch (error) {
    const errno = errnoOf(error) ?? "";
    if (errno === "EBUSY" || errno === "EXDEV") {
      throw new HeadpondError(
        "invalid",
        `${directory} is a mount and cannot be replaced whole: name a directory in it`,
        { cause: error },
      );
    }
    if (errno !== "ENOTEMPTY" && errno !== "EEXIST") throw error;
  }
  if (await isTaken()) return;
  const old = `${stage}.old`;
  await rename(directory, old);
  try {
    await rename(stage, directory);
  } catch (error) {
    await rename(old, directory).catch(() => {});
    throw error;
  }
  await rm(old, { recursive: true, force: true });
}

function stagePrefix(directory: string): string {
  return `.${basename(directory)}.headpond-`;
}

async function removeAbandoned(directory: string): Promise<void> {
  const parent = dirname(directory);
  for (const name of await readdir(parent)) {
    if (!name.startsWith(stagePrefix(directory))) continue;
    const stats = await lstat(join(parent, name)).catch(() => undefined);
    if (stats !== undefined && Date.now() - stats.mtimeMs > abandonedMs) {
      await rm(join(parent, name), { recursive: true, force: true });
    }
  }
}
