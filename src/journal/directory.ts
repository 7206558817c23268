/**
 * The layout of a journal directory, and `journal.json`, which names its cluster (docs/formats/wal.md). This file and
 * the other small metadata files are JSON with a checksum, replaced atomically: write, flush, rename.
 */

import { errnoOf, HeadpondError } from "../base/errors.ts";
import type { ClusterId } from "../base/ids.ts";
import { type Disk, readFully, replaceFile } from "../io/disk/disk.ts";
import { crc32 } from "../io/hash/hash.ts";

const metaName = "journal.json";
const formatVersion = 1;
const maxFileBytes = 64 * 1024;

export type JournalMeta = {
  readonly formatVersion: number;
  readonly clusterId: ClusterId;
  readonly createdMs: number;
};

/** The parts of a journal's directory. */
export function walDirectory(directory: string): string {
  return `${directory}/wal`;
}

export function checkpointDirectory(directory: string): string {
  return `${directory}/checkpoints`;
}

/** Lists a journal subdirectory. A missing directory counts as empty; the caller decides what that means. */
export async function namesIn(disk: Disk, part: string): Promise<readonly string[]> {
  try {
    return await disk.list(part);
  } catch (error) {
    if (errnoOf(error) === "ENOENT") return [];
    throw error;
  }
}

export function lockPath(directory: string): string {
  return `${directory}/lock`;
}

/** Runs `work` on an offline journal. Throws `unavailable` while it is in use; the message names `master`. */
export async function whileAtRest<T>(
  disk: Disk,
  directory: string,
  master: string,
  work: () => Promise<T>,
): Promise<T> {
  const lock = await disk.lock(lockPath(directory));
  if (lock === undefined) {
    throw new HeadpondError("unavailable", `${directory}: in use by another process: stop ${master} first`);
  }
  try {
    return await work();
  } finally {
    await lock.release();
  }
}

export async function writeMeta(disk: Disk, directory: string, clusterId: ClusterId, createdMs: number): Promise<void> {
  await writeCheckedJson(disk, directory, metaName, { formatVersion, clusterId, createdMs });
}

/** Throws `not-found` if the directory was never formatted, `corrupt` or `unsupported`. */
export async function readMeta(disk: Disk, directory: string): Promise<JournalMeta> {
  const path = `${directory}/${metaName}`;
  const found = await readCheckedJson(disk, path);
  if (found === undefined) {
    throw new HeadpondError(
      "not-found",
      `${directory}: no journal here (${metaName} is missing): it is in "journal" of a master's directory, which "headpond format" makes`,
    );
  }
  const version = found["formatVersion"];
  const clusterId = found["clusterId"];
  const createdMs = found["createdMs"];
  if (version !== formatVersion) {
    throw new HeadpondError(
      "unsupported",
      `${path}: journal format version ${String(version)}, this program reads ${formatVersion}`,
    );
  }
  if (typeof clusterId !== "string" || typeof createdMs !== "number") {
    throw new HeadpondError("corrupt", `${path}: cluster id or time of creation is missing`);
  }
  return { formatVersion, clusterId: clusterId as ClusterId, createdMs };
}

/** Replaces `directory/name` atomically and durably. */
export async function writeCheckedJson(
  disk: Disk,
  directory: string,
  name: string,
  value: Readonly<Record<string, unknown>>,
): Promise<void> {
  await replaceFile(disk, `${directory}/${name}`, checkedJson(value));
}

/** Encodes a value as checksummed JSON. */
export function checkedJson(value: Readonly<Record<string, unknown>>): Buffer {
  const sum = crc32(JSON.stringify(value)).toString(16).padStart(8, "0");
  return Buffer.from(`${JSON.stringify({ crc32: sum, value })}\n`, "utf8");
}

/** `undefined` if there is no such file. Throws `corrupt`. */
export async function readCheckedJson(
  disk: Disk,
  path: string,
): Promise<Readonly<Record<string, unknown>> | undefined> {
  const text = await readText(disk, path);
  if (text === undefined) return undefined;
  try {
    const document = JSON.parse(text) as { crc32?: unknown; value?: unknown };
    const value = document.value as Record<string, unknown>;
    const expected = crc32(JSON.stringify(value)).toString(16).padStart(8, "0");
    // Re-encoding must give identical bytes, which also detects changes that JSON parsing ignores.
    if (document.crc32 === expected && text === `${JSON.stringify({ crc32: expected, value })}\n`) return value;
  } catch {
    // Invalid JSON is reported like a wrong checksum.
  }
  throw new HeadpondError("corrupt", `${path}: offset 0: damaged (its checksum does not match)`, {
    details: { file: path, offset: 0 },
  });
}

/** A small file, or the beginning of a larger one; `undefined` if there is none. */
export async function readText(disk: Disk, path: string, bytesMax = maxFileBytes): Promise<string | undefined> {
  let file: Awaited<ReturnType<Disk["open"]>>;
  try {
    file = await disk.open(path, "read");
  } catch (error) {
    if (errnoOf(error) === "ENOENT") return undefined;
    throw error;
  }
  try {
    // Ignores the size from stat, which is 0 for kernel files.
    const bytes = Buffer.alloc(bytesMax);
    return bytes.toString("utf8", 0, await readFully(file, bytes, 0));
  } finally {
    await file.close();
  }
}

/** The running kernel's boot id; `undefined` if there is none (not Linux, or an in-memory disk). */
export async function readBootId(disk: Disk): Promise<string | undefined> {
  try {
    const text = await readText(disk, "/proc/sys/kernel/random/boot_id");
    return text === undefined || text.trim() === "" ? undefined : text.trim();
  } catch {
    return undefined;
  }
}
