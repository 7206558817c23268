/** Public schemas of models: where they are cached and exported, and their revisions. */

import type { Static } from "typebox";
import { FileDescriptor } from "../file.ts";
import { Count, oneOf, PathSchema, PlaceSchema, TimeMs, Type, WorkerIdSchema } from "../schema.ts";
import { LeaseStatus } from "./leases.ts";
import { FileSelection } from "./selection-schema.ts";

/** `READY`: every file of the model, or of a selection that it was loaded with, is complete and verified. */
export const ReadyState = oneOf("READY", "FILLING", "ABSENT");
export type ReadyState = Static<typeof ReadyState>;

/** A model commit that a worker exports as ordinary files. */
export const ShownModel = Type.Object({
  path: PathSchema,
  commit: Type.String(),
  /** On the worker's machine. */
  directory: Type.String(),
  /** A local program has its files open or has hard-linked them, so they are not evicted. */
  inUse: Type.Optional(oneOf("open", "linked")),
  /** `SelectionStatus.subset`, if the directory has only the files of a selection. */
  subset: Type.Optional(Type.String()),
});
export type ShownModel = Static<typeof ShownModel>;

/** A selection of a model's files that is complete on one worker. */
export const SelectionStatus = Type.Object({
  selection: FileSelection,
  /** Identifies the selected files within the commit. */
  subset: Type.String(),
  files: Count,
  bytes: Count,
  /** The directory in which the worker exports exactly these files, if it does. */
  directory: Type.Optional(Type.String()),
  inUse: ShownModel.properties.inUse,
});
export type SelectionStatus = Static<typeof SelectionStatus>;

/** `replica`: of a `workers://` file. `open`: a local program has the files open or has hard-linked them. */
export const ProtectedBy = oneOf("pin", "policy", "alias", "replica", "lease", "open");
export type ProtectedBy = Static<typeof ProtectedBy>;

/** The use of a worker's copy of a model. */
export const ModelUse = Type.Object({
  /** The last load, lease or read, by which eviction is ordered. Workers of 0.13.0 report only a present use. */
  lastUsedMs: Type.Optional(TimeMs),
  /** What keeps it from eviction; empty if nothing does. Absent if there is no leader to tell. */
  protection: Type.Optional(Type.Array(ProtectedBy)),
  /** `protection` covers only some of the cached weights. */
  isPartlyProtected: Type.Optional(Type.Boolean()),
});
export type ModelUse = Static<typeof ModelUse>;

/** The use of a model on several workers: the latest, and every protection. That is partial if some copy lacks it. */
export function combinedUse(copies: readonly ModelUse[]): ModelUse {
  const times = copies.flatMap(({ lastUsedMs }) => lastUsedMs ?? []);
  const known = copies.filter(({ protection }) => protection !== undefined);
  const protection = [...new Set(known.flatMap((each) => each.protection ?? []))];
  const isPartial = known.some((each) => each.isPartlyProtected === true || each.protection?.length === 0);
  return {
    ...(times.length > 0 && { lastUsedMs: Math.max(...times) }),
    ...(known.length > 0 && { protection }),
    ...(protection.length > 0 && isPartial && { isPartlyProtected: true }),
  };
}

export function describeProtection({ protection, isPartlyProtected }: ModelUse): string {
  return protection === undefined ? "-" : `${protection.join(", ") || "none"}${isPartlyProtected ? " (in part)" : ""}`;
}

/** A repository with weights, or the topmost directory that contains some (base/models/model-roots.ts). */
export const ModelStatus = Type.Object({
  path: PathSchema,
  /** The commit of its content: 40 hexadecimal digits. */
  version: Type.String(),
  bytes: Count,
  files: Count,
  places: Type.Array(
    Type.Object({
      worker: WorkerIdSchema,
      place: PlaceSchema,
      state: ReadyState,
      bytes: Count,
      /** The directory in which the worker exports this commit (`worker.files`), if it does. */
      directory: Type.Optional(Type.String()),
      inUse: ShownModel.properties.inUse,
      /** The leases on this model there, including those on its earlier commits. Absent if there are none. */
      leases: Type.Optional(Type.Array(LeaseStatus)),
      /** The complete selections. With these alone the state is READY, but `directory` is absent. */
      selections: Type.Optional(Type.Array(SelectionStatus)),
      /** The progress of a verification that starts there wait for, e.g. `3 of 900 blocks`. */
      verifying: Type.Optional(Type.String()),
      /** It becomes READY without a load: the worker is replacing files that it shared with another team. */
      isSeparating: Type.Optional(Type.Boolean()),
      /** With `withUse`, where some bytes are cached. */
      ...ModelUse.properties,
    }),
  ),
  /** Names of the aliases that point here, if any. */
  aliases: Type.Optional(Type.Array(Type.String())),
  /** The policy that governs it, if any. */
  policy: Type.Optional(Type.String()),
  /** `SelectionStatus.subset`, if the request's selection leaves out some of the files. */
  subset: Type.Optional(Type.String()),
  /**
   * For workers, with access control: whether the model may be exported under the name that its path suggests, and
   * whether other `trusted` ones may have the same directory.
   */
  naming: Type.Optional(oneOf("trusted", "own", "none")),
  /** For workers: changes when the files get other ids. */
  idsDigest: Type.Optional(Type.String()),
  /** Only masters of 0.13.0 set it. */
  warning: Type.Optional(Type.String()),
});
export type ModelStatus = Static<typeof ModelStatus>;

/** Whether an export of a model's path has exactly these files. That of a Hub snapshot has the commit in the path. */
export function isExportOf(shown: ShownModel, version: string, subset: string | undefined): boolean {
  return shown.subset === subset && (shown.commit === version || shown.path.endsWith(shown.commit));
}

/** All files of a directory tree at one moment, like a commit on the Hub. */
export const Revision = Type.Object({
  path: PathSchema,
  /** 40 hexadecimal digits, derived from the files' relative paths, sizes and etags. */
  commit: Type.String(),
  /** Whether it is the directory's current content. */
  current: Type.Boolean(),
  /** `path` is relative to the directory. */
  files: Type.Array(Type.Object({ path: Type.String(), file: FileDescriptor })),
});
export type Revision = Static<typeof Revision> & {
  /** It is not current, but it can still be loaded: from its store, or from the workers that cache it. */
  isInStore?: boolean;
  /** The directory's commits that differ from it only in files that no engine needs, oldest first and including itself. */
  equivalents?: string[];
  /** Why no engine may have the version that a name leads to. */
  defect?: string;
  /** For the user: files have changed since they were published, or a newer version was passed over. */
  warning?: string;
  /** Like `defect`, but it concerns only the selected files: another selection may be whole. */
  incomplete?: string;
  /** The directory is being overwritten, and this is its last whole commit, which workers cache. */
  isLastWhole?: boolean;
};
