/** The core's view of a cluster. Each member only looks something up: none does I/O, and none decides. */

import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { ModelVersion } from "../../base/models/aliases.ts";
import type { StartReport } from "../../base/models/engine-report.ts";
import type { HomeModel } from "../../base/models/home-state.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import type { Area, PlacedWorker } from "../../base/models/placement.ts";
import type { SiteRollout, StoredPolicy } from "../../base/models/policies.ts";
import type { RolloutRow } from "../../base/models/rollouts.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { WorkloadRow } from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import type { ProblemCode } from "../../base/status/problem-codes.ts";
import type { NameState } from "./state.ts";
import type { Rule, Version } from "./versions.ts";

export type LoadProblem = {
  readonly cause: "room" | "load" | "budget";
  readonly reason: string;
  /** Narrows a lack of room. */
  readonly code?: ProblemCode;
};

export type MeasuredLoad = {
  readonly version: Version;
  readonly files: readonly FileDescriptor[];
  readonly areas: readonly Area[];
};

/** Summed over the target workers. `idleMs` is the time since a byte arrived. */
export type Progress = { readonly bytesDone: number; readonly bytesTotal: number; readonly idleMs: number };

/** One command line under plain `run`, on one worker. */
export type EngineStarts = Pick<StartReport, "worker" | "stage"> & {
  readonly team: string | undefined;
  /** The version on which it has reached `stage`. */
  readonly good: ModelVersion;
  /** Its later starts in a row that have ended before that stage, and the time of the last. */
  readonly exits?: { readonly version: ModelVersion; readonly count: number; readonly timeMs: number } | undefined;
};

/** What a site last said of one name. */
export type SiteReport = {
  readonly site: string;
  /** Set if the report is old. */
  readonly silence: string | undefined;
  readonly workers: number;
  readonly serving: ModelVersion | undefined;
  /** The site's own row, if it had something to say. */
  readonly row: RolloutRow | undefined;
  /** The name may have workloads for which the report had no room. */
  readonly isIncomplete: boolean;
};

/** Home's knowledge of its sites. */
export type SiteFacts = {
  /** The names of the joined sites that share a model. */
  sharing(series: Path): string[];
  rolloutsOf(version: ModelVersion, policy: StoredPolicy): SiteRollout[];
  reportOf(site: string, name: NameState): SiteReport;
};

/** A site's copy of its home's state. Empty in other clusters. */
export type HomeFacts = {
  /** Whether the site reads this path from home. */
  covers(path: Path): boolean;
  model(series: Path): HomeModel | undefined;
};

export type RolloutFacts = {
  readonly nowMs: number;
  /** Those that may match a path. */
  readonly rulesAbove: (path: Path) => readonly Rule[];
  /** Present while a restore holds names. `sinceMs` is in cluster time. */
  readonly restore: { readonly epoch: string; readonly sinceMs: number; readonly sinceWallMs: number } | undefined;
  readonly sites: SiteFacts;
  readonly home: HomeFacts;

  /** The number of entries in a directory; undefined if it does not exist. */
  readonly entriesIn: (path: Path) => number | undefined;
  /** Whether a missing directory may only be unmounted, or not listed since a mount that followed `sinceMs`. */
  readonly mayReappear?: (path: Path, sinceMs: number) => boolean;
  /** A directory that may have new versions of the model, and cannot be listed. Only the status depends on it. */
  readonly unpolledOf?: (series: Path) => { readonly directory: Path } | undefined;
  /** Undefined if the commit is no longer stored. */
  readonly filesOf: (path: Path, commit: string) => readonly FileDescriptor[] | undefined;
  readonly publishedOf: (series: Path) => readonly ModelVersion[];
  /** Whether the contents of an unpublished version have been read, and with what error if they could not be. */
  readonly checkOf: (version: Version) => {
    readonly isInspected: boolean;
    readonly failure: string | undefined;
  };
  /** The files that are known to differ from the manifest of their version. */
  readonly changesOf?: (version: Version) => readonly string[];
  /** The commits that differ from a version only by housekeeping. */
  readonly equivalentsOf?: (version: ModelVersion) => readonly string[];
  /** Of a retained commit, for records without `contents`. */
  readonly contentsOf?: (version: ModelVersion) => string | undefined;
  /** The selections with which a version has been loaded. */
  readonly selectionsOf: (path: Path) => readonly FileSelection[];

  /** Those that are live. */
  readonly workers: () => readonly PlacedWorker[];
  /** Whether a worker is known, and none of the known ones is down. */
  readonly areAllWorkersLive: () => boolean;
  readonly readyOn: (version: Pick<Version, "files" | "selected">) => readonly WorkerId[];
  readonly isLoading: (version: Version) => boolean;
  readonly progressOf: (loads: readonly MeasuredLoad[]) => Progress;
  readonly loadProblemOf: (version: Version) => LoadProblem | undefined;
  /** Whether freeing other versions would let it load. */
  readonly lacksSpace: (version: Version) => boolean;
  /** Whether it was freed so recently that the workers may not have reported the space yet. */
  readonly wasJustFreed: (version: Version) => boolean;

  /** On the model's versions. */
  readonly leasesOf: (series: Path) => readonly LeaseStatus[];
  /** `ageMs`: since the controller confirmed the row, or since this leader began to wait for that. */
  readonly workloadsOf: (series: Path) => readonly (WorkloadRow & { readonly ageMs: number })[];
  readonly startsOf?: (name: Path) => readonly EngineStarts[];
  /** Why the last transition of a name could not be journaled. */
  readonly errorOf: (name: Path) => string | undefined;
  /** For how long a name has waited with this reason. */
  readonly waitedMs: (name: Path, reason: string) => number;
};
