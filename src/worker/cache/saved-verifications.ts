/**
 * Carries the verification of complete files over a clean restart (docs/formats/block-cache.md). The record is removed
 * when it is read, so a crash forgets everything. Losing it only costs a pass over the files.
 */

import { Compile } from "typebox/schema";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { Type } from "../../base/schema.ts";
import type { Clock } from "../../io/clock.ts";
import { type FileStat, readTextFile, replaceFile } from "../../io/disk/disk.ts";
import type { CacheDirectory } from "./cache-directory.ts";
import type { CachedFile } from "./cached-file.ts";

const checkRecord = Compile(
  Type.Object({
    format: Type.Literal(1),
    files: Type.Array(Type.Object({ id: Type.String(), checkedMs: Type.Number(), attributes: Type.String() })),
  }),
);

/** The largest files are saved. */
const filesMax = 100_000;
/** Files that are compared with the record at once. */
const parallelMax = 16;

/** `files` are those of the directory. Throws disk errors. */
export async function saveVerifications(
  directory: CacheDirectory,
  files: readonly CachedFile[],
  clock: Clock,
): Promise<void> {
  const toWallMs = clock.wallMs() - clock.monotonicMs();
  const saved = files
    .toSorted((a, b) => b.descriptor.sizeBytes - a.descriptor.sizeBytes)
    .flatMap(({ id, verification }) => {
      // Any program can restore the other attributes.
      if (verification?.stat.changedMs === undefined) return [];
      return { id, checkedMs: Math.floor(verification.atMs + toWallMs), attributes: attributesOf(verification.stat) };
    });
  if (saved.length === 0) return;
  const text = JSON.stringify({ format: 1, files: saved.slice(0, filesMax) });
  await replaceFile(directory.disk, pathOf(directory), Buffer.from(text));
}

/** Call after the directory's recovery. Throws if there is no readable record. */
export async function restoreVerifications(
  directory: CacheDirectory,
  files: ReadonlyMap<string, CachedFile>,
  clock: Clock,
): Promise<void> {
  const { disk } = directory;
  const text = await readTextFile(disk, pathOf(directory));
  await disk.unlink(pathOf(directory));
  await disk.syncDirectory(directory.path);
  const record: unknown = JSON.parse(text);
  if (!checkRecord.Check(record)) return;
  await forEachConcurrently(record.files, parallelMax, async ({ id, checkedMs, attributes }) => {
    const file = files.get(id);
    const ageMs = clock.wallMs() - checkedMs;
    const atMs = clock.monotonicMs() - ageMs;
    if (file?.directory !== directory || !file.isComplete || !file.hasDataFile || ageMs < 0) return;
    const stat = await disk.stat(file.dataPath).catch(() => undefined);
    if (stat !== undefined && attributesOf(stat) === attributes) file.restoreVerification({ atMs, stat });
  });
}

function attributesOf({ inode, sizeBytes, modifiedMs, changedMs }: FileStat): string {
  return `${inode} ${sizeBytes} ${modifiedMs} ${changedMs}`;
}

function pathOf({ path }: CacheDirectory): string {
  return `${path}/verified.json`;
}
