/**
 * Applies changes to jobs, revisions, settings and the feature level. The state stores these documents without reading
 * them.
 */

import { type InodeId, type JobId } from "../../base/ids.ts";
import { quote } from "../../base/quote.ts";
import { type CommandOf, type ResultOf, revisionFilesMax, revisionsKeptMax } from "../command.ts";
import { fail } from "../failure.ts";
import { featureLevelLimit } from "../feature-level.ts";
import {
  jobPrefix,
  jobProgressPrefix,
  keptVersionPrefix,
  revisionPrefix,
  rowKey,
  settingPrefix,
  textKey,
} from "../keys.ts";
import type { Tree } from "../tree.ts";
import { beginCounting } from "./contents.ts";
import { noteEarlierMerges } from "./separation.ts";

export const documentBytesMax = 1024 * 1024;
export const jobsMax = 10_000;
/** Row keys have 48 bits for an id or a content version. */
const idFloorMax = 2 ** 47;
const settingKeyBytesMax = 255;
const revisionBytesMax = 8 * 1024 * 1024;

export function applyPutJob(tree: Tree, command: CommandOf<"put-job">): ResultOf<"put-job"> {
  const { rows, header } = tree.state;
  const problem = documentProblem(command.document);
  if (problem !== undefined) return fail("invalid", `job: ${problem}`);
  let { jobId } = command;
  if (jobId === undefined) {
    if (header.jobCount >= jobsMax) return fail("overloaded", `there are ${jobsMax} jobs already: remove old ones`);
    jobId = header.nextJobId++ as JobId;
    header.jobCount++;
  } else if (rows.get(rowKey(jobPrefix, jobId)) === undefined) {
    return fail("not-found", `no job ${jobId}`);
  }
  rows.set(rowKey(jobPrefix, jobId), Buffer.from(command.document));
  return { ok: true, jobId };
}

export function applyJobProgress(tree: Tree, command: CommandOf<"job-progress">): ResultOf<"job-progress"> {
  const { rows } = tree.state;
  const { jobId, progress } = command;
  const problem = documentProblem(progress);
  if (problem !== undefined) return fail("invalid", `progress of job ${jobId}: ${problem}`);
  if (rows.get(rowKey(jobPrefix, jobId)) === undefined) return fail("not-found", `no job ${jobId}`);
  rows.set(rowKey(jobProgressPrefix, jobId), Buffer.from(progress));
  return { ok: true };
}

export function applyRemoveJob(tree: Tree, command: CommandOf<"remove-job">): ResultOf<"remove-job"> {
  const { rows, header } = tree.state;
  const { jobId } = command;
  if (rows.get(rowKey(jobPrefix, jobId)) === undefined) return fail("not-found", `no job ${jobId}`);
  rows.set(rowKey(jobPrefix, jobId), undefined);
  rows.set(rowKey(jobProgressPrefix, jobId), undefined);
  header.jobCount--;
  return { ok: true };
}

export function applyRecordRevision(tree: Tree, command: CommandOf<"record-revision">): ResultOf<"record-revision"> {
  const { rows, header, inodes } = tree.state;
  const { commit, metadata } = command;
  const directory = inodes.get(command.directoryInodeId);
  // The caller may record it after its mount has moved to another root.
  const isThere = directory !== undefined && (tree.pathOf(directory) ?? tree.placeOf(directory)) !== undefined;
  if (directory?.isDirectory !== true || !isThere) {
    return fail("not-found", `inode ${command.directoryInodeId} is no directory any more`);
  }
  const directoryInodeId = tree.registry.revisionsId(directory.id);
  if (!/^[0-9a-f]{40}$/.test(commit)) return fail("invalid", `commit ${quote(commit)} is not 40 hexadecimal digits`);
  if (command.files.length > revisionFilesMax)
    return fail("invalid", `${command.files.length} files in a revision, more than ${revisionFilesMax}`);
  let nextInodeId = header.nextInodeId;
  // Inode 0 stands for a content that no file of this cluster has had.
  const files = command.files.map((file) =>
    file.inodeId === 0
      ? { ...file, inodeId: nextInodeId++ as InodeId, contentVersion: tree.state.nextContentVersion() }
      : file,
  );
  const row = Buffer.from(JSON.stringify({ commit, recordedMs: header.nowMs, metadata, files }));
  if (row.length > revisionBytesMax)
    return fail("invalid", `a revision of ${row.length} bytes, more than ${revisionBytesMax}`);
  header.nextInodeId = nextInodeId;
  rows.set(rowKey(revisionPrefix, directoryInodeId, header.version), row);
  for (const file of files) {
    const key = rowKey(keptVersionPrefix, file.inodeId, file.contentVersion, directoryInodeId, header.version);
    rows.set(key, Buffer.from(JSON.stringify(file)));
    tree.contents.recorded(file, directory);
  }
  tree.dropRevisions(directoryInodeId, revisionsKeptMax);
  return { ok: true };
}

export function applySetSetting(tree: Tree, command: CommandOf<"set-setting">): ResultOf<"set-setting"> {
  const { key, value } = command;
  const bytes = Buffer.byteLength(key);
  if (bytes === 0 || bytes > settingKeyBytesMax)
    return fail("invalid", `setting ${quote(key)}: its name has ${bytes} bytes, not 1 to 255`);
  if (value !== null && Buffer.byteLength(value) > documentBytesMax) {
    return fail("invalid", `setting ${quote(key)} has more than ${documentBytesMax} bytes`);
  }
  tree.state.rows.set(textKey(settingPrefix, key), value === null ? undefined : Buffer.from(value));
  return { ok: true };
}

export function applySkipIds(tree: Tree, { clusterId, floor }: CommandOf<"skip-ids">): ResultOf<"skip-ids"> {
  const { header } = tree.state;
  if (!Number.isInteger(floor) || floor > idFloorMax) return fail("invalid", `${floor} cannot be an id`);
  header.restore = { clusterId, versionFloor: Math.max(floor, (header.restore?.versionFloor ?? 0) + 1) };
  for (const counter of ["nextInodeId", "nextMountId", "nextJobId"] as const)
    header[counter] = Math.max(header[counter], floor + 1);
  return { ok: true };
}

export function applySetFeatureLevel(
  tree: Tree,
  command: CommandOf<"set-feature-level">,
): ResultOf<"set-feature-level"> {
  const { header } = tree.state;
  const { level } = command;
  if (!Number.isSafeInteger(level) || level < header.featureLevel || level > featureLevelLimit) {
    return fail(
      "invalid",
      `feature level ${level} is not within ${header.featureLevel} (the current one) to ${featureLevelLimit}`,
    );
  }
  const before = header.featureLevel;
  header.featureLevel = level;
  beginCounting(tree, before);
  noteEarlierMerges(tree, before);
  return { ok: true, level };
}

function documentProblem(document: string): string | undefined {
  if (typeof document !== "string") return "it is no text";
  const bytes = Buffer.byteLength(document);
  return bytes > documentBytesMax ? `it has ${bytes} bytes, more than ${documentBytesMax}` : undefined;
}
