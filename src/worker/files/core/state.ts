/** The exported trees of a worker: their stages, transitions and invariants. Only step.ts changes them. */

import { assert } from "../../../base/assert.ts";
import type { FileVersionId } from "../../../base/ids.ts";
import type { ShownModel } from "../../../base/models/model-status.ts";
import type { Path } from "../../../base/path.ts";
import { type Files, keyOf, type TreeRecord } from "../model-tree.ts";

/** The stages, and those that may follow each. A tree in any stage is forgotten when its drive fails. */
export const transitions = {
  /** It has no directory yet: its files are not verified, or not synced while no start waits. */
  planned: ["unsynced", "durable", "removing"],
  /** It was found on the disk, and waits for its turn to be verified. */
  recovered: ["unsynced", "durable", "withdrawn", "stranded", "removing"],
  /** It can be leased. After a power cut it would read as zeros, so it gets no name. */
  unsynced: ["durable", "withdrawn", "removing"],
  /** It can be leased, and has its names. */
  durable: ["withdrawn", "removing"],
  /** A file is suspect, missing or on another drive now. The directory stays for the programs that use it. */
  withdrawn: ["unsynced", "durable", "stranded", "removing"],
  /** Like `withdrawn`, but its file ids are those of a former cluster. It needs a new list of files. */
  stranded: ["withdrawn", "removing"],
  /** It gets no lease. It returns if a program opens it before its names are gone. */
  removing: ["withdrawn"],
} as const;

export type Stage = keyof typeof transitions;

export type TreeData = {
  /** Unique. Two drives may have a directory of the same version. */
  readonly directory: string;
  /** The path of its cache directory. */
  readonly drive: string;
  record: TreeRecord;
  /** The cluster in which the record's ids are valid. */
  clusterId: string | undefined;
  stage: Stage;
  /** The cached files that it links to. The core never looks into them. */
  held: Files;
  /** Its namespace paths: several mounts may have the same commit. */
  roots: readonly Path[];
  /** The names that should lead to it, and those that may do so on the disk. */
  names: readonly string[];
  links: readonly string[];
  /** It is reported to the masters. */
  isListed: boolean;
  use: ShownModel["inUse"];
  /** When a start last asked for it, and since when the masters no longer call it READY. */
  startedMs: number;
  replacedMs: number | undefined;
  /** The cache has asked for its space while it was in use. */
  isUnwanted: boolean;
};
export type Tree = Readonly<TreeData>;

export class State {
  /** By directory. */
  readonly trees = new Map<string, Tree>();
  /** By `keyOf`: the tree that starts get. Any other tree of that version only serves the programs that have it. */
  readonly current = new Map<string, Tree>();
  /** By name: the tree that it should lead to. An alias or a Hub tag is absent rather than outdated. */
  readonly targets = new Map<string, { readonly tree: Tree; readonly isAlias: boolean }>();
  /** By the key of a whole commit: the selection that Hub clients see in its absence. */
  readonly selections = new Map<string, Tree>();
  readonly byLink = new Map<string, Set<Tree>>();
  readonly byFile = new Map<FileVersionId, Set<Tree>>();
  readonly byRoot = new Map<Path, Set<Tree>>();

  has(tree: Tree): boolean {
    return this.trees.get(tree.directory) === tree;
  }

  isCurrent(tree: Tree): boolean {
    return this.current.get(keyOf(tree.record)) === tree;
  }

  isOffered(tree: Tree): boolean {
    return (tree.stage === "unsynced" || tree.stage === "durable") && this.isCurrent(tree);
  }

  assertInvariants(tree: Tree): void {
    const { stage, names, links, held, directory } = tree;
    assert(names.length === 0 || this.isCurrent(tree), `${directory}: names are meant for the current tree`);
    assert(stage !== "planned" || links.length + held.size === 0, `${directory}: a planned tree is not on the disk`);
    assert(!tree.isListed || stage === "removing" || this.isOffered(tree), `${directory}: a listed tree is offered`);
    for (const name of names) assert(this.targets.get(name)?.tree === tree, `${name} has one target`);
  }
}
