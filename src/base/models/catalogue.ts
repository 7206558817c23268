/** The facts that a worker needs from the masters to export models. client/models/catalogue.ts implements it. */

import type { FileVersionId } from "../ids.ts";
import type { Path } from "../path.ts";
import type { ModelVersion } from "./aliases.ts";
import type { ModelStatus, SelectionStatus } from "./model-status.ts";
import type { FileSelection } from "./selection-schema.ts";

/** A model that is READY on this worker, with its current commit. */
export type ReadyModel = {
  readonly path: Path;
  readonly version: string;
  readonly naming?: ModelStatus["naming"];
  readonly idsDigest?: string;
  /** Only `selections` are complete here. */
  readonly isPartial?: boolean;
  readonly selections?: readonly Pick<SelectionStatus, "selection" | "subset">[];
};

/**
 * The leader's tag for all aliases and Hub refs. With `models`, only their aliases have changed since the tag `since`. The
 * root among them means that the rejected versions have changed.
 */
export type AliasNews = {
  readonly tag: string;
  readonly since?: string | undefined;
  readonly models?: readonly Path[] | undefined;
};

/** `commit` is set if the target at `path` has since been overwritten. */
export type NamedVersion = { readonly name: Path; readonly path: Path; readonly commit?: string };

/** The masters' view of models. */
export type ModelCatalogue = {
  /** The masters find them from the files that this worker holds: all of them, or those of one repository. */
  ready(repository?: Path): Promise<readonly ReadyModel[]>;
  /** The files of a commit: all, or the selected ones. Throws unless they are whole, which a start has checked itself. */
  files(
    path: Path,
    version: string,
    selection?: FileSelection,
    isForStart?: boolean,
  ): Promise<readonly (readonly [path: string, id: FileVersionId])[]>;
  /** All aliases. `onRejected` gets the versions that were rolled back, in the same form. */
  aliases(onRejected: (versions: readonly ModelVersion[]) => Promise<void>): Promise<readonly NamedVersion[]>;
  /** The aliases of one model. */
  aliasesOf?(model: Path): Promise<readonly NamedVersion[]>;
  rejected?(): Promise<readonly ModelVersion[]>;
  /** The commit of `main` in the Hub repository whose snapshot is at `path`, if known. */
  main(path: Path): Promise<string | undefined>;
  /** That repository's other branches and tags that clients have requested, with their commits. */
  refs?(path: Path): Promise<ReadonlyMap<string, string>>;
};
