/** Fixes which files of a local directory become a version, and in which state, before any of them is uploaded. */

import { HeadpondError, isMissingFile } from "../../base/errors.ts";
import {
  type FileRole,
  isDecisiveRole,
  isInLogFolder,
  isLogFile,
  isNeeded,
  rolesOf,
} from "../../base/models/file-roles.ts";
import { Inspection } from "../../base/models/inspection.ts";
import { belongsToModel, isConfiguration, isModelWeights, unfinishedFile } from "../../base/models/model-files.ts";
import { isCredentialFile, wrongDirectory } from "../../base/models/publish-rules.ts";
import { normalizeSelection, selectFiles } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { trainingStateAmong } from "../../base/models/training-state.ts";
import { essentialAmong, missingFile } from "../../base/models/uploads.ts";
import { parsePath, rootPath } from "../../base/path.ts";
import { explainSystemError } from "../../base/system-errors.ts";
import { realDirectory, SourceFile, shortDigest, sourceChanged } from "../../io/disk/source-file.ts";
import { localTree } from "../../io/disk/walk-tree.ts";
import { requireManifestFits } from "../../io/hash/version-manifest.ts";

/** Chooses the files to publish. Patterns are those of a `FileSelection`. */
export type ManifestOptions = {
  /** Publish only matching files. A credential file is published only if a pattern is exactly its path. */
  readonly include?: readonly string[];
  /** Never publish matching files. */
  readonly exclude?: readonly string[];
  /** Publish even if the directory is not one complete model, and skip broken links. */
  readonly force?: boolean;
};

/** A name in the directory that is not published, although no pattern excludes it. */
export type SkippedFile = { readonly name: string; readonly reason: string };

/** @internal */
export type LocalFile = {
  /** Relative to the directory. */
  readonly name: string;
  readonly source: SourceFile;
  /** See `isDecisiveRole`. */
  readonly isDecisive: boolean;
  /** Empty unless the file is decisive. */
  readonly sample: string;
  readonly isTrainingState: boolean;
};

/** @internal */
export type LocalVersion = {
  /** Without links, so that a link such as `latest` may move during the upload. */
  readonly directory: string;
  readonly options: ManifestOptions;
  readonly files: readonly LocalFile[];
  readonly skipped: readonly SkippedFile[];
  /** Covers the names, sizes and samples of the decisive files, so a copy of the directory has the same. */
  readonly fingerprint: string;
};

/**
 * Throws unless all of the model's files can be uploaded, because a version never changes afterwards.
 * @internal
 */
export async function readLocalVersion(
  path: string,
  options: ManifestOptions,
  signal: AbortSignal,
): Promise<LocalVersion> {
  const directory = await realDirectory(path);
  const { sources, skipped } = await listFiles(directory, options);
  if (sources.size === 0) throw new HeadpondError("invalid", `${path} has no files to publish`);
  if (options.force !== true) await requireModel(path, sources, signal);
  const trainingState = new Set(trainingStateAmong([...sources.keys()]));
  requireManifestFits(Array.from(sources, ([name, { sizeBytes }]) => ({ name, sizeBytes })));
  const roles = rolesIn(sources);
  const files: LocalFile[] = [];
  for (const [name, source] of sources) {
    signal.throwIfAborted();
    const isDecisive = isDecisiveRole(roles.get(name));
    files.push({
      name,
      source,
      isDecisive,
      sample: isDecisive ? await source.sample() : "",
      isTrainingState: trainingState.has(name),
    });
  }
  const fingerprint = shortDigest(
    JSON.stringify(
      files.filter(({ isDecisive }) => isDecisive).map(({ name, source, sample }) => [name, source.sizeBytes, sample]),
    ),
  );
  return { directory, options, files, skipped, fingerprint };
}

/**
 * Also covers files that have been sent, and new ones: the directory may have been listed in the middle of a save.
 * @internal
 */
export async function requireUnchanged({ directory, options, files }: LocalVersion): Promise<void> {
  for (const { source, isDecisive } of files) if (isDecisive) await source.requireUnchanged();
  const known = new Set(files.map(({ name }) => name));
  const { sources } = await listFiles(directory, { ...options, force: true });
  const added = [...rolesIn(sources)].find(
    ([name, role]) => !known.has(name) && isNeeded(role) && (isModelWeights(name) || isConfiguration(name)),
  );
  if (added !== undefined) throw sourceChanged(`${directory}/${added[0]} has been added`);
}

function rolesIn(sources: ReadonlyMap<string, SourceFile>): Map<string, FileRole> {
  return rolesOf(new Map(Array.from(sources, ([name, { sizeBytes }]) => [name, sizeBytes])), "upload");
}

/**
 * Undefined if the file has been removed, as a rotated log is.
 * @internal
 */
export function sourceIfPresent(path: string, mayGrow: boolean): Promise<SourceFile | undefined> {
  return SourceFile.at(path, { mayGrow }).catch((error: unknown) =>
    isMissingFile(error) ? undefined : Promise.reject(error),
  );
}

async function listFiles(directory: string, { include = [], exclude = [], force = false }: ManifestOptions) {
  const selection = normalizeSelection({ include: [...include], exclude: [...exclude] }) ?? {};
  const selects = (name: string, rule: FileSelection = selection): boolean => selectFiles([name], rule).length > 0;
  const enters = (folder: string): boolean =>
    folder !== "lost+found" &&
    belongsToModel(`${folder}/`) &&
    selects(`${folder}/`, { exclude: selection.exclude ?? [] });
  const sources = new Map<string, SourceFile>();
  const skipped: SkippedFile[] = [];
  const unfinished = new Map<string, string>();
  try {
    for await (const entry of localTree(directory, enters)) {
      const { name, path } = entry;
      const target = unfinishedFile(name);
      if (target !== undefined && selects(target)) unfinished.set(target, path);
      if (entry.kind === "directory" || !belongsToModel(name) || !selects(name)) continue;
      if (isCredentialFile(name) && !selection.include?.includes(name))
        skipped.push({ name, reason: "it may hold credentials" });
      else if (entry.kind === "file") {
        const source = await sourceIfPresent(path, isLogFile(name));
        if (source !== undefined) sources.set(name, source);
      } else if (force || isInLogFolder(name)) skipped.push({ name, reason: `it is ${entry.why}` });
      else throw new HeadpondError("invalid", `${path} is ${entry.why}: remove it, or leave it out with --exclude`);
    }
  } catch (error) {
    throw explainSystemError(error, directory) ?? error;
  }
  for (const [target, temporary] of unfinished) {
    if (sources.has(target) || !essentialAmong([...sources.keys(), target]).includes(target)) continue;
    throw new HeadpondError("invalid", `${temporary} is an unfinished download or copy: wait for it, or remove it`);
  }
  return { sources, skipped };
}

/** The checks that a policy makes before a rollout, since `main` moves without one. Code and tokenizers need no weights. */
async function requireModel(
  directory: string,
  sources: ReadonlyMap<string, SourceFile>,
  signal: AbortSignal,
): Promise<void> {
  const names = [...sources.keys()];
  const ref = await sources.get("refs/main")?.read(0, 100);
  const wrong = wrongDirectory(names, ref && Buffer.from(ref).toString().trim());
  if (wrong !== undefined) {
    throw new HeadpondError(
      "invalid",
      `${directory} ${wrong.what}: publish ${directory}/${wrong.folder}, or add --force`,
    );
  }
  const inspected = [...sources].map(([name, source]) => ({
    path: parsePath(`/${name}`),
    id: source.location,
    sizeBytes: source.sizeBytes,
    source,
  }));
  const inspection = new Inspection<(typeof inspected)[number]>({
    read: ({ source }, position, length) => source.read(position, length),
  });
  const missing = essentialAmong(names).some(isModelWeights) ? missingFile(names) : undefined;
  const defect = missing ?? (await inspection.defectOf(rootPath, inspected, signal));
  if (defect === undefined) return;
  throw new HeadpondError("invalid", `${directory} is not a complete model: ${defect}. Repair it, or add --force`);
}
