/**
 * Relates the retained commits of a directory to what its store has now: which of them an alias stays on, which differ
 * only by housekeeping, and what is left of one in the store and the caches. It reads only the namespace and the block
 * map, so every master gives the same answer.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { Alias, ModelVersion } from "../../base/models/aliases.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { seriesOf } from "../../base/models/model-roots.ts";
import { essentialAmong, missingShard } from "../../base/models/uploads.ts";
import { commitsOfVersion } from "../../base/models/version-identity.ts";
import { chooseWeights } from "../../base/models/weight-formats.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { revisionFilesMax } from "../../namespace/command.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import { keepsCommits } from "./commits.ts";
import { committedFile } from "./committed-files.ts";
import { addedNames, listedContents, neededFiles, type VersionFiles, without } from "./needed-files.ts";
import type { TreeFiles } from "./tree-files.ts";

type Retained = ReturnType<Leadership["namespace"]["revisions"]>[number];

type Dependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "mountOf">;
  readonly files: Pick<TreeFiles, "describe" | "isCached">;
  readonly changes: Pick<ChangedPaths, "index" | "isUnchanged">;
  readonly hubRoot: Path | undefined;
};

/** An earlier commit as it can still be served. */
export type Remains = {
  /** Without those that no engine needs, and that neither the store nor a worker has. */
  readonly files: readonly FileDescriptor[];
  /** Whether any worker can get all of `files`. */
  readonly isLoadable: boolean;
};

export type CommitMetadata = {
  readonly equivalents?: readonly string[];
  /** Release 0.11.0 recorded them only for a copy. */
  readonly contents?: string;
  /** The files of an unknown kind that were added beside these or earlier contents. They do not count. */
  readonly added?: readonly string[];
};

/** The digest of the needed files by retained commit, the contents by that digest, and both of the present files. */
type Recorded = {
  index: number;
  listed: Map<string, string>;
  contents: Map<string, string>;
  present?: Present;
  /** The last result of `#inherited`. */
  inherited?: { readonly listed: string; readonly contents: string | undefined };
};

/** Empty if the directory has no files, or more than a retained commit can have. */
type Present = { readonly listed?: string; readonly contents?: string };

const directoriesMax = 20_000;
const pageRows = 500;
/** A commit remembers the first of its equivalents, and this many of the latest. */
const equivalentsMax = 100;

export class EarlierCommits {
  readonly #deps: Dependencies;
  readonly #isGone = (path: Path): boolean => this.#deps.leadership.namespace.find(path) === undefined;
  readonly #recorded = new BoundedMap<Path, Recorded>({ entriesMax: directoriesMax, isObsolete: this.#isGone });

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** The commit that an alias serves. Undefined if that is whatever its directory has now. */
  servedBy({ path: name, target }: Pick<Alias, "path" | "target">): string | undefined {
    return name.startsWith(`${target.path}@`) ? target.commit : this.overwritten(target);
  }

  /** The latest commit with these contents, if their directory has others now. */
  overwritten({ path, contents }: Alias["target"]): string | undefined {
    if (contents === undefined || (this.contentsOf(path) ?? contents) === contents) return undefined;
    return this.latestWith(path, contents);
  }

  latestWith(path: Path, contents: string): string | undefined {
    return [...this.#recordedOf(path).listed.keys()].findLast((commit) => this.contentsOf(path, commit) === contents);
  }

  /** Of a retained commit, or else of the directory's known files. */
  contentsOf(path: Path, commit?: string): string | undefined {
    const recorded = this.#recordedOf(path);
    if (commit !== undefined) return recorded.contents.get(recorded.listed.get(commit) ?? "");
    return (recorded.present ??= this.#present(path)).contents;
  }

  /** Whether the directory's needed files differ from a retained commit's. Added ones of an unknown kind count too. */
  hasChangedSince(path: Path, commit: string): boolean {
    const recorded = this.#recordedOf(path);
    const listed = recorded.listed.get(commit);
    return listed !== undefined && ((recorded.present ??= this.#present(path)).listed ?? listed) !== listed;
  }

  /**
   * `ModelVersion.contents`: those of an earlier commit with the same needed files, apart from added ones of an unknown
   * kind, or else a digest that only a copy shares.
   */
  contentsIn(version: VersionFiles): string {
    const recorded = this.#recordedOf(version.path);
    const { contents } = recorded;
    const listed = listedContents(version);
    if (!contents.has(listed) && recorded.inherited?.listed !== listed)
      recorded.inherited = { listed, contents: this.#inherited(version) };
    const known = contents.get(listed) ?? recorded.inherited?.contents;
    if (known !== undefined) return known;
    const hasCopies = this.isVersionDirectory(version.path) && version.files.length <= revisionFilesMax;
    const own = listedContents(version, hasCopies ? "copy" : "directory");
    // Release 0.11.0 may have given this digest to a commit with further files.
    return [...contents.values()].includes(own) ? digestHex("sha1", own) : own;
  }

  /** What a commit records beside its equivalents, if it has these contents. */
  metadataOf(version: VersionFiles, contents = this.contentsIn(version)): CommitMetadata {
    const { path } = version;
    const retained = this.#retained(path);
    const latest = retained.findLast((each) => this.contentsOf(path, each.commit) === contents);
    // The next checkpoint does not make the output of the last evaluation its own.
    const original = latest === undefined ? without(version, retained.flatMap(addedTo)) : originalOf(path, latest);
    const added = addedNames(original, version);
    return added.length === 0 ? { contents } : { contents, added };
  }

  /** The needed files of a commit, without the added ones. */
  neededIn(version: VersionFiles): Map<string, FileDescriptor> {
    return neededFiles(without(version, this.metadataOf(version).added ?? []));
  }

  /** Of the latest retained commit with these contents. */
  filesWith(path: Path, contents: string): FileDescriptor[] | undefined {
    const retained = this.#retained(path).findLast((each) => this.contentsOf(path, each.commit) === contents);
    return retained?.files.map((file) => committedFile(path, file));
  }

  /** From its retained commit, or one with its contents, or else its directory if that may still have them. */
  filesOf({ path, commit, contents }: ModelVersion): VersionFiles | undefined {
    const retained = this.#retained(path).findLast((each) => each.commit === commit);
    const isPresent = contents === undefined ? commit === undefined : contents === this.contentsOf(path);
    const files =
      retained?.files.map((file) => committedFile(path, file)) ??
      (isPresent ? this.#presentFiles(path) : this.filesWith(path, contents ?? ""));
    return files && { path, files };
  }

  /** The directory's commits with these contents, oldest first. A push to a registry or the Hub is no housekeeping. */
  equivalents(path: Path, contents: string): string[] {
    if (keepsCommits(path, this.#deps.leadership)) return [];
    const same = this.#retained(path).filter((each) => this.contentsOf(path, each.commit) === contents);
    // A copy is first recorded without the commits before it.
    const lists = same.map(commitsOf).sort((a, b) => b.length - a.length);
    const [first, ...rest] = new Set(lists.flat());
    return first === undefined ? [] : [first, ...rest.slice(-equivalentsMax)];
  }

  isVersionDirectory(path: Path): boolean {
    return seriesOf(path, this.#deps.hubRoot) !== path;
  }

  /** Of a model that is overwritten in place, only a commit with its present contents is loadable. */
  remainsOf(path: Path, files: readonly FileDescriptor[]): Remains {
    const { leadership } = this.#deps;
    if (keepsCommits(path, leadership)) return { files, isLoadable: true };
    if (!this.isVersionDirectory(path) && this.contentsIn({ path, files }) !== this.contentsOf(path))
      return { files, isLoadable: false };
    // Any listing can have recorded a commit, also one during an upload.
    if (missingShard(essentialAmong(files.map((file) => relativePath(file.path, path)))) !== undefined)
      return { files, isLoadable: false };
    const lost = new Set(files.filter((file) => !this.isReadable(file)));
    if (lost.size === 0) return { files, isLoadable: true };
    const needed = this.neededIn({ path, files });
    const chosen = new Set(chooseWeights([...needed.keys()], { format: "auto" }).map((name) => needed.get(name)));
    const left = files.filter((file) => chosen.has(file) || !lost.has(file));
    // The other cluster's workers may still have it.
    const isRemote = leadership.mountOf(path)?.uri.startsWith("headpond://") === true;
    return { files: left, isLoadable: isRemote || !left.some((file) => lost.has(file)) };
  }

  isReadable(file: FileDescriptor): boolean {
    const { leadership, files } = this.#deps;
    const { namespace } = leadership;
    const isStored = file.etag !== "" && namespace.find(file.path)?.etag === file.etag;
    return isStored || namespace.current(file.id) !== undefined || files.isCached(file);
  }

  #inherited(version: VersionFiles): string | undefined {
    const { path } = version;
    const found = this.#retained(path).findLast((each) => {
      const original = originalOf(path, each);
      return listedContents(without(version, addedNames(original, version))) === listedContents(original);
    });
    return found && this.contentsOf(path, found.commit);
  }

  #retained(path: Path): Retained[] {
    const { namespace } = this.#deps.leadership;
    const directory = namespace.find(path);
    return directory?.kind === "directory" ? namespace.revisions(directory.inodeId) : [];
  }

  #recordedOf(path: Path): Recorded {
    const { changes } = this.#deps;
    const { index } = changes;
    const known = this.#recorded.get(path);
    if (known !== undefined && changes.isUnchanged(path, known.index)) return Object.assign(known, { index });
    const recorded: Recorded = { index, listed: new Map(), contents: new Map() };
    for (const { commit, files, metadata } of this.#retained(path)) {
      const version = { path, files: files.map((file) => committedFile(path, file)) };
      const listed = known?.listed.get(commit) ?? listedContents(version);
      const { contents = recorded.contents.get(listed) } = JSON.parse(metadata) as CommitMetadata;
      recorded.listed.set(commit, listed);
      recorded.contents.set(listed, contents ?? listedContents(version, "0.11.0"));
    }
    this.#recorded.set(path, recorded);
    return recorded;
  }

  #present(path: Path): Present {
    const files = this.#presentFiles(path);
    return files ? { listed: listedContents({ path, files }), contents: this.contentsIn({ path, files }) } : {};
  }

  #presentFiles(path: Path): FileDescriptor[] | undefined {
    const { leadership, files } = this.#deps;
    if (leadership.namespace.find(path)?.kind !== "directory") return undefined;
    const found: FileDescriptor[] = [];
    for (const page of leadership.namespace.walk(path, pageRows)) {
      const own = page.filter((status) => belongsToModel(relativePath(status.path, path)));
      if (found.push(...own.flatMap((status) => files.describe(status) ?? [])) > revisionFilesMax) return undefined;
    }
    return found.length === 0 ? undefined : found;
  }
}

function addedTo({ metadata }: Retained): readonly string[] {
  return (JSON.parse(metadata) as CommitMetadata).added ?? [];
}

function originalOf(path: Path, retained: Retained): VersionFiles {
  return without({ path, files: retained.files.map((file) => committedFile(path, file)) }, addedTo(retained));
}

/** A retained commit, after the earlier ones with its contents. It stands in for those that are no longer retained. */
export function commitsOf({ commit, metadata }: Pick<Retained, "commit" | "metadata">): string[] {
  return commitsOfVersion({ ...(JSON.parse(metadata) as CommitMetadata), commit });
}
