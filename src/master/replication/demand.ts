/** What upkeep is asked to bring onto workers and keep there, beside replica targets: by policies and aliases. */

import type { JobStatus } from "../../base/cluster.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";

/** Whole copies of one version of a model. */
export type Wish = {
  /** The same for as long as the same is wished. */
  readonly name: string;
  readonly path: Path;
  readonly files: readonly FileDescriptor[];
  /** They go to some of these. */
  readonly within: ReadonlySet<WorkerId>;
  readonly copies: number;
  readonly priority: number;
  /** It has not been there yet. What was there and is gone may come back with its worker, and is waited for. */
  readonly isNew: boolean;
};

export type Wished = {
  /** All that is wished now: loads for anything else are cancelled. */
  readonly names: ReadonlySet<string>;
  /** What is not all there, the most important first. */
  readonly open: readonly Wish[];
  /** How long it took to find out, save what was waited for. */
  readonly costMs: number;
};

/** What is missing of a wish for want of room. */
export type Lacking = {
  readonly wish?: string;
  readonly path: Path;
  readonly bytes: number;
  /** Copies for which no worker was found. */
  readonly lacking: number;
};

export interface Wishes {
  /** This master leads from now on. */
  begin(): void;
  /** It leads no more. */
  end(): void;
  look(signal: AbortSignal): Promise<Wished>;
  /** It has to look again soon, though nothing has changed. */
  readonly isWaiting: boolean;
  /** Directories whose stores are to be looked at, also when nobody reads there. */
  readonly roots: readonly Path[];
  /** Wishes for which there is not enough room, as of now. */
  lacking(tasks: readonly Lacking[]): void;
  /** A load for a wish has ended. */
  ended(wish: string, job: JobStatus): void;
}
