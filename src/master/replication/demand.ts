/** The input of the copy planner (copies.ts). Drains, replica targets, `workers://` files and policies produce it. */

import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import type { Place } from "../../base/place.ts";
import { type BaseModel, type LoadedCommit } from "../state/job-document.ts";
import type { PollOptions } from "../sync/store-polling.ts";

export const rollbackPriority = 9;
export const drainPriority = 7;
export const healPriority = 3;

/** A request that `copies` workers each have all of `files`, which are at or below `path`. */
export type Demand = {
  readonly path: Path;
  readonly files: readonly FileDescriptor[];
  /** Load `path` even for one missing file, so that the version holds its shared files on the receiver too. */
  readonly isWholeVersion?: true;
  readonly copies: number;
  readonly priority: number;
  /** The team of its policy, whose turns its loads take. */
  readonly team?: string | undefined;
  /** The eligible workers. Default: all live workers. */
  readonly within?: ReadonlySet<WorkerId>;
  /** Prefer workers near this location. */
  readonly near?: Place | undefined;
  /** Identifies a policy's demand across passes and leaders. Job documents store it as `wish`. */
  readonly name?: string;
  /** The selection that picks `files` from `path`, if they are not all of its files. */
  readonly selection?: FileSelection | undefined;
  /** An earlier version, against which the files may be sent as deltas. */
  readonly base?: BaseModel | undefined;
  /** The commit that has `files`, if its store keeps it. */
  readonly version?: LoadedCommit | undefined;
};

export function fileDemand(file: FileDescriptor, copies: number, priority: number, near?: Place): Demand {
  return { path: file.path, files: [file], copies, priority, near };
}

export function isForDrain({ priority, name }: Demand): boolean {
  return priority === drainPriority && name === undefined;
}

/** After the loss of a worker, a demand waits for it to return, unless one of these flags is set. */
export type PolicyDemand = Demand &
  Required<Pick<Demand, "name" | "within">> & {
    /** The version is not READY yet. */
    readonly isNew: boolean;
    /** A name serves it, and is not moving to the newest version. */
    readonly isServed?: boolean;
    /** A name waits for it in order to leave a rejected version. */
    readonly isRollback?: boolean;
    /** Every matching worker needs a copy, whichever others return. */
    readonly isEverywhere?: boolean;
  };

export type DemandList = {
  /** Whether no policy or alias has a demand of this name. Its load is then cancelled. */
  readonly hasEnded: (name: string) => boolean;
  /** The unmet demands, most important first. */
  readonly open: readonly PolicyDemand[];
};

/** Policies and aliases, as the replication manager sees them. Their own loop decides what they demand. */
export interface PolicyDemands {
  /** The same object until a demand is unmet, met or ended. */
  readonly list: DemandList;
  /** Sets the only listener, which is called after models were evaluated. */
  onEvaluated(listener: () => void): void;
  /** Directories to poll for new versions. */
  readonly roots: ReadonlySet<Path>;
  poll(root: Path, options: PollOptions, signal: AbortSignal): Promise<void>;
  /** Receives the tasks that currently have too few workers with space. */
  onShortage(tasks: readonly CopyTask[]): void;
  onLoadEnded(name: string, job: JobStatus): void;
}

/** The planner's output: one load of a model or a file onto `workers`. */
export type CopyTask = {
  readonly demand: Demand;
  readonly path: Path;
  /** Key for retry delays on each worker. It changes when other content is missing at the same path. */
  readonly key: string;
  readonly bytes: number;
  readonly workers: readonly WorkerId[];
  /** Copies for which no worker was found. */
  readonly lacking: number;
};
