/** The versions of a model, as one policy sees them. */

import { defined } from "../../base/defined.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { ModelVersion } from "../../base/models/aliases.ts";
import type { Spread } from "../../base/models/placement.ts";
import type { StoredPolicy, VersionStage } from "../../base/models/policies.ts";
import type { Rejection } from "../../base/models/rollouts.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import type { PathPattern } from "../../base/path-pattern.ts";

/** A policy with its patterns and placement parsed. */
export type Rule = {
  readonly policy: StoredPolicy;
  readonly patterns: readonly PathPattern[];
  readonly spread: Spread | undefined;
};

export type Governing = {
  readonly rule: Rule;
  /** Other policies with equally specific patterns. */
  readonly rivals: readonly string[];
};

export type Version = {
  readonly series: Path;
  readonly path: Path;
  readonly commit: string;
  /** See `ModelVersion`. */
  readonly contents?: string;
  readonly files: readonly FileDescriptor[];
  /** The files that its policy selects. Absent: all. */
  readonly selected?: readonly FileDescriptor[];
  /** The rule that gives `selected`: that of the policy, or else the one that skips training state. */
  readonly selection?: FileSelection;
  /** The name of its policy, if that has an owner. Each such policy has its own `readyMs` and its own demands. */
  readonly ownedPolicy?: string;
  /** False if its path was overwritten. */
  readonly isCurrent: boolean;
  /** Set if it can be loaded by its commit after its path is overwritten. */
  readonly isImmutable?: boolean;
  readonly publishedMs?: number | undefined;
  /** When it first reached all of its policy's targets. */
  readonly readyMs?: number | undefined;
  /** The reason why this partly uploaded version is not published yet. */
  readonly waits?: string | undefined;
  /** Set if it has no place in the order of versions, so that policies leave it alone. `waits` has the reason. */
  readonly ignored?: "stray" | "ambiguous" | "off-main" | "duplicate" | undefined;
  /** Whether it is the commit of `main` in a Hub repository, and so the newest. */
  readonly isMain?: boolean;
  readonly isAliased: boolean;
  /** Whether the next rollback of an alias returns to it. */
  readonly isRollback?: boolean;
  /** Set if it was rolled back. */
  readonly rejection?: Rejection;
  /** When an alias last switched away from it. */
  readonly leftMs?: number | undefined;
};

/** The versions of one model that one policy governs, newest last. */
export type ModelVersions = {
  readonly series: Path;
  /** Undefined if only aliases refer to them. */
  readonly governing: Governing | undefined;
  readonly versions: readonly Version[];
  /** The versions that an automatic abort would return to. */
  readonly good?: readonly ModelVersion[];
  /** The version of the policy's running rollout. */
  readonly next?: ModelVersion | undefined;
};

/** The files of a version that are loaded and retained, and that make it READY. */
export function wantedFiles({ files, selected }: Pick<Version, "files" | "selected">): readonly FileDescriptor[] {
  return selected ?? files;
}

/** Whether it can be loaded. */
export function isInStore({ isCurrent, isImmutable }: Version): boolean {
  return isCurrent || isImmutable === true;
}

export function stageOf({ ignored, rejection, waits, publishedMs, readyMs }: Version): VersionStage {
  if (ignored !== undefined) return "ignored";
  if (rejection !== undefined) return "rejected";
  if (waits !== undefined) return "uploading";
  if (publishedMs === undefined) return "checking";
  return readyMs === undefined ? "published" : "ready";
}

/** Whether it may be rolled out. */
export function isSound(version: Version | undefined): boolean {
  const stage = version && stageOf(version);
  return stage === "published" || stage === "ready";
}

/** Undefined unless it is published. */
export function published(version: Version | undefined): ModelVersion | undefined {
  return version?.publishedMs === undefined
    ? undefined
    : { path: version.path, commit: version.commit, ...defined({ contents: version.contents }) };
}
