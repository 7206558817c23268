/**
 * Recovers a cache directory at startup. Only blocks with intact index records are trusted. Everything else is reported
 * as a finding and dropped: a torn or corrupt record and all after it, an index of another version, data without an
 * index, an index without data, and blocks past the end of a truncated data file. Damage inside a data file is detected
 * when the block is first read (`CachedFile.readBlock`).
 */

import { blockRange } from "../../base/blocks.ts";
import { HeadpondError } from "../../base/errors.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { type FileVersionId, parseFileVersionId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { type Disk, unlinkIfThere } from "../../io/disk/disk.ts";
import { decodeIndex, emptyIndexState, type IndexState, isOtherFormat } from "./block-index.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import { IndexFile, type IndexFilePosition } from "./index-file.ts";
import type { PackPlace } from "./packs.ts";
import { spoolSuffix } from "./spool.ts";

/** A larger index is corrupt: this allows 12 bytes for each of `blocksPerFileMax` blocks twice, plus a margin. */
const indexBytesMax = 64 * MiB;
/** Files recovered concurrently. */
const parallelMax = 16;

export type RecoveredFile = {
  readonly state: IndexState;
  /** The append position; undefined if the index must be rewritten. */
  readonly indexEnd: IndexFilePosition | undefined;
  /** The blocks of `state` may be only in the page cache. */
  readonly isUnsynced?: boolean;
  /** Set for a packed file. */
  readonly place?: PackPlace;
};

export type Recovery = {
  readonly files: readonly RecoveredFile[];
  /** One sentence per defect, with the file's name. */
  readonly findings: readonly string[];
};

/** Throws the disk's error if the directory cannot be listed. Spool files of a running worker stay. */
export async function recoverDirectory(directory: CacheDirectory, isRunning = false): Promise<Recovery> {
  const { disk } = directory;
  const names = [...(await disk.list(directory.versionsPath))].sort();
  const findings: string[] = [];
  const files: RecoveredFile[] = [];
  const indexes = new Set<string>();
  const datas = new Set<string>();
  const unsynced = new Set<string>();
  for (const name of names) {
    if (isRunning && name.endsWith(spoolSuffix)) continue;
    const [stem = ""] = name.split(".");
    const match = /^(.*)\.(index|data)$/.exec(name);
    const id = match?.[1];
    const path = `${directory.versionsPath}/${name}`;
    const unsyncedPath = isVersionId(stem) ? directory.unsyncedIndexPath(stem as FileVersionId) : "";
    if (id !== undefined && isVersionId(id)) (match?.[2] === "index" ? indexes : datas).add(id);
    else if (path === unsyncedPath) unsynced.add(stem);
    else if (path === `${unsyncedPath}.new` && !unsynced.has(stem)) {
      // The process ended between removing the previous copy and renaming this one.
      await disk.rename(path, unsyncedPath);
      unsynced.add(stem);
    } else if (/\.(index\.new|unsynced(\.new)?)$/.test(name) || name.endsWith(spoolSuffix))
      await unlinkIfThere(disk, path);
    else findings.push(`${name}: not a name of this cache; left alone`);
  }
  for (const id of unsynced) {
    const state = await recoverUnsynced(directory, id as FileVersionId);
    if (state === undefined) continue;
    files.push({ state, indexEnd: undefined, isUnsynced: true });
    indexes.delete(id);
    datas.delete(id);
  }
  await forEachConcurrently([...indexes].reverse(), parallelMax, async (id) => {
    const found = await recoverFile(directory, id as FileVersionId, datas.has(id), findings);
    if (found !== undefined) files.push(found);
  });
  for (const id of datas) {
    if (indexes.has(id)) continue;
    // Left by a fill that was interrupted before its first mark: not damage, but not trusted either.
    findings.push(`${id}.data: no index vouches for it; dropped`);
    await unlinkIfThere(disk, directory.dataPath(id as FileVersionId));
  }
  const packed = await directory.packs.recover();
  for (const { descriptor, checksum, marks, place } of packed.files) {
    const state = emptyIndexState(descriptor);
    state.durable.add(0 as BlockIndex);
    state.checksums.set(checksum);
    const { digestVerified, pinned, stale } = marks;
    files.push({ state: Object.assign(state, { digestVerified, pinned, stale }), indexEnd: undefined, place });
  }
  return { files, findings: [...findings, ...packed.findings] };
}

/** An unsynced index of this boot supersedes the index. One with any defect is removed. */
async function recoverUnsynced(directory: CacheDirectory, id: FileVersionId): Promise<IndexState | undefined> {
  const { disk } = directory;
  const path = directory.unsyncedIndexPath(id);
  const { state, finding } = decodeIndex(await readIndex(disk, path).catch(() => new Uint8Array(0)));
  const data = await disk.stat(directory.dataPath(id)).catch(() => undefined);
  if (
    finding !== undefined ||
    state?.descriptor.id !== id ||
    data?.sizeBytes !== state.descriptor.sizeBytes ||
    state.durable.count === 0
  ) {
    await unlinkIfThere(disk, path);
    return undefined;
  }
  if (!state.durable.isFull) await freeUntrusted(disk, directory.dataPath(id), state).catch(() => {});
  return state;
}

async function recoverFile(
  directory: CacheDirectory,
  id: FileVersionId,
  hasData: boolean,
  findings: string[],
): Promise<RecoveredFile | undefined> {
  const { disk } = directory;
  const drop = async (why: string): Promise<undefined> => {
    findings.push(`${id}.index: ${why}; the version was dropped`);
    await unlinkIfThere(disk, directory.indexPath(id));
    await unlinkIfThere(disk, directory.dataPath(id));
    return undefined;
  };
  let bytes: Uint8Array;
  try {
    bytes = await readIndex(disk, directory.indexPath(id));
  } catch (error) {
    if (error instanceof HeadpondError) return drop(error.message);
    findings.push(`${id}.index: cannot be read (${String(error)}); left out of service`);
    return undefined;
  }
  if (isOtherFormat(bytes)) {
    findings.push(`${id}.index: another release of Headpond wrote it; left alone, and out of service`);
    return undefined;
  }
  const { state, validBytes, chain, finding } = decodeIndex(bytes);
  if (state === undefined) return drop(finding ?? "it is empty");
  if (state.descriptor.id !== id) return drop(`it is the index of ${state.descriptor.id}`);
  if (finding !== undefined) {
    findings.push(`${id}.index: ${finding}; ${state.durable.count} of ${state.durable.length} blocks are trusted`);
  }
  if (!hasData && state.durable.length > 0) return drop("its data file is missing");
  let damaged = finding !== undefined;
  if (hasData) {
    const { sizeBytes } = await disk.stat(directory.dataPath(id));
    if (sizeBytes !== state.descriptor.sizeBytes) {
      const lost = dropBehind(state, sizeBytes);
      findings.push(
        `${id}.data: ${sizeBytes} bytes, not ${state.descriptor.sizeBytes}; ${lost} blocks behind its end were dropped`,
      );
      damaged = true;
      // Without write permission, the version turns out unusable when a block is missing.
      // An emptied file stays empty: through its other links, its new length would read as zeros.
      if (sizeBytes === 0) await unlinkIfThere(disk, directory.dataPath(id));
      else await cut(disk, directory.dataPath(id), state.descriptor.sizeBytes).catch(() => {});
    }
  }
  if (state.durable.count === 0 && state.durable.length > 0 && !state.pinned) return drop("no block of it is trusted");
  if (!state.durable.isFull) {
    state.digestVerified = false;
    await freeUntrusted(disk, directory.dataPath(id), state).catch(() => {});
  }
  return { state, indexEnd: damaged ? await rewritten(directory, state) : { bytes: validBytes, chain } };
}

/** Rewrites a damaged index: without an intact one the version could not be complete, even with all its blocks. */
async function rewritten(directory: CacheDirectory, state: IndexState): Promise<IndexFilePosition | undefined> {
  const { disk } = directory;
  const path = directory.indexPath(state.descriptor.id);
  const index = new IndexFile({ disk, path, end: undefined, syncNames: () => directory.syncNames() });
  // On a full disk the next change writes it.
  await index.change(state, async () => [{ kind: "complete" }]).catch(() => {});
  return index.end;
}

/** Blocks that were written but never became durable would use disk space that no reservation covers. */
async function freeUntrusted(disk: Disk, path: string, { descriptor, durable }: IndexState): Promise<void> {
  const { blockSizeBytes } = descriptor;
  const file = await disk.open(path, "write", { punches: true });
  try {
    for (let first = 0; first < durable.length; first++) {
      let end = first;
      while (end < durable.length && !durable.has(end as BlockIndex)) end++;
      if (end > first) await file.punch?.(first * blockSizeBytes, (end - first) * blockSizeBytes);
      first = end;
    }
  } finally {
    await file.close();
  }
}

async function cut(disk: Disk, path: string, sizeBytes: number): Promise<void> {
  const file = await disk.open(path, "write");
  try {
    await file.truncate(sizeBytes);
  } finally {
    await file.close();
  }
}

function dropBehind(state: IndexState, dataBytes: number): number {
  const { sizeBytes, blockSizeBytes } = state.descriptor;
  let lost = 0;
  for (let block = 0 as BlockIndex; block < state.durable.length; block++) {
    const { position, length } = blockRange(block, sizeBytes, blockSizeBytes);
    if (position + length > dataBytes && state.durable.delete(block)) lost++;
  }
  return lost;
}

async function readIndex(disk: Disk, path: string): Promise<Uint8Array> {
  const file = await disk.open(path, "read");
  try {
    const { sizeBytes } = await file.stat();
    if (sizeBytes > indexBytesMax) throw new HeadpondError("corrupt", `${sizeBytes} bytes is too large for an index`);
    const bytes = new Uint8Array(sizeBytes);
    for (let at = 0; at < sizeBytes;) {
      const count = await file.read(bytes.subarray(at), at);
      if (count === 0) return bytes.subarray(0, at);
      at += count;
    }
    return bytes;
  } finally {
    await file.close();
  }
}

function isVersionId(text: string): boolean {
  try {
    parseFileVersionId(text);
    return true;
  } catch {
    return false;
  }
}
