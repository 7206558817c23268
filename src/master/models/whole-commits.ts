/**
 * Compares the shards of a directory with its last whole commits: those that a policy has published, and the last one
 * that was checked since it had a policy or a manifest. A sync replaces shards one by one, and `aws s3 sync --delete`
 * removes the manifest first. No time makes such a set whole, because a sync can stop for good.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { ModelVersion } from "../../base/models/aliases.ts";
import type { Inspection } from "../../base/models/inspection.ts";
import { belongsToModel, frozenMarker, isModelWeights } from "../../base/models/model-files.ts";
import { describeMixed, isFrozenBy, wholeAttribute } from "../../base/models/published-files.ts";
import { missingShard, shardsOf } from "../../base/models/uploads.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { showsTags } from "../../base/repository-mounts.ts";
import { KiB } from "../../base/units.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { revisionFilesMax } from "../../namespace/command.ts";
import { etagOf } from "../../under-store/cluster/contents.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import { keepsCommits } from "./commits.ts";
import { committedFile } from "./committed-files.ts";
import { compareEvidence } from "./content-evidence.ts";
import type { EarlierCommits } from "./earlier-commits.ts";
import type { FileReader } from "./file-reader.ts";
import { neededFiles, type VersionFiles } from "./needed-files.ts";
import type { TreeFiles } from "./tree-files.ts";

export type WholeCommitsDependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "mountOf" | "proposer" | "leads" | "clock">;
  readonly files: Pick<TreeFiles, "known" | "collect" | "isCached">;
  readonly earlier: Pick<EarlierCommits, "latestWith">;
  readonly changes: Pick<ChangedPaths, "index" | "isUnchanged">;
  readonly inspection: Pick<Inspection, "shardSets" | "defectOf">;
  readonly reader: Pick<FileReader, "readCached" | "readReplica">;
  /** What policies have published of a directory, oldest first. */
  readonly publishedIn: (path: Path) => readonly ModelVersion[];
  /** At a site: whether the directory is a registry's tag at home. */
  readonly isTagAtHome: (path: Path) => boolean;
  readonly closing: AbortSignal;
};

/** A manifest that has shown no defect. */
type Manifest = {
  /** Whether the store's metadata show that all weights are its own. */
  readonly isProven: boolean;
  /** Whether the present file of this name seems to be its own. */
  readonly has: (name: string) => Promise<boolean>;
};
type Weights = ReadonlyMap<string, FileDescriptor>;
type Shards = { readonly weights: Weights; readonly marker: FileDescriptor | undefined };
type Pair = { readonly name: string; readonly old: FileDescriptor; readonly file: FileDescriptor };
/** A set of which only some shards differ from a whole commit. */
type Rewrite = { readonly replaced: readonly Pair[]; readonly defect: string };

const entriesMax = 20_000;
const sampleBytes = 16 * KiB;
const samplesPerFile = 4;
const quietMs = 1000;

export class WholeCommits {
  readonly #deps: WholeCommitsDependencies;
  /** The log index at which each directory was last found whole. */
  readonly #sound = new BoundedMap<Path, number>({ entriesMax });
  /** By `keyOf`. */
  readonly #defects = new BoundedMap<string, string>({ entriesMax });
  /** By the ids of a pair. */
  readonly #samples = new BoundedMap<string, boolean>({ entriesMax });

  constructor(dependencies: WholeCommitsDependencies) {
    this.#deps = dependencies;
  }

  /** The latest ones, which must stay retained. */
  latest(path: Path): string[] {
    return [this.#recorded(path)?.commit ?? [], this.#deps.publishedIn(path).at(-1)?.commit ?? []].flat();
  }

  /** What has been found so far, for an earlier commit or while the store is slow. Reads nothing. */
  knownIn(version: VersionFiles): string | undefined {
    return this.#defects.size === 0 ? undefined : this.#defects.get(keyOf(version.path, shardsIn(version).weights));
  }

  /** Throws if the store fails. */
  async defectOf(path: Path, manifest: Manifest | undefined, signal: AbortSignal): Promise<string | undefined> {
    const { leadership, files, changes, inspection } = this.#deps;
    if ((manifest === undefined && this.latest(path).length === 0) || this.#movesAtomically(path)) return undefined;
    const { index } = changes;
    const soundIndex = this.#sound.get(path);
    if (soundIndex !== undefined && changes.isUnchanged(path, soundIndex)) return undefined;
    const version = { path, files: await files.known(path, Number.POSITIVE_INFINITY, signal, belongsToModel) };
    const now = shardsIn(version);
    const names = [...now.weights.keys()];
    const missing = manifest === undefined ? missingShard(names) : undefined;
    if (missing !== undefined) return missing;
    const wholes = this.#wholes(path, manifest !== undefined);
    const key = keyOf(path, now.weights);
    // Reading takes longer than a start waits, and workers may have cached the mixture.
    const named = Array.from(shardsOf(names).values(), (set) => set.files);
    const [suspect] = manifest === undefined ? named.flatMap((set) => rewritesOf(path, set, now, wholes)) : [];
    if (suspect !== undefined) this.#defects.set(key, suspect.defect);
    const mayBeMixed = wholes.some((whole) => new Set(pairsOf(names, now, whole).map(isUnchanged)).size > 1);
    for (const set of mayBeMixed ? await inspection.shardSets(neededFiles(version), signal) : []) {
      const defect = await this.#judge(rewritesOf(path, [...set], now, wholes), manifest, signal);
      if (defect === undefined) continue;
      this.#defects.set(key, defect);
      return defect;
    }
    this.#defects.delete(key);
    if (!leadership.leads) return undefined;
    this.#sound.set(path, index);
    if (names.length > 1) this.#record(version, manifest).catch(() => this.#sound.delete(path));
    return undefined;
  }

  /** Shards that were only written again, as by a repair or re-encryption, leave their set whole. */
  async #judge(
    rewrites: readonly Rewrite[],
    manifest: Manifest | undefined,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    const isHarmless = async ({ replaced }: Rewrite): Promise<boolean> => {
      for (const pair of replaced)
        if ((await manifest?.has(pair.name)) !== true && !(await this.#seemsRestored(pair, signal))) return false;
      return true;
    };
    for (const rewrite of rewrites) if (await isHarmless(rewrite)) return undefined;
    return rewrites.at(-1)?.defect;
  }

  /** By checksums, or else by samples of the copy that workers have cached. False without one. */
  async #seemsRestored({ old, file }: Pair, signal: AbortSignal): Promise<boolean> {
    const { reader } = this.#deps;
    if (old.sizeBytes !== file.sizeBytes) return false;
    const key = `${old.id} ${file.id}`;
    let isSame = this.#samples.get(key) ?? compareEvidence({ file: old, entry: undefined }, { file, entry: undefined });
    for (let sample = 1; isSame === undefined; sample++) {
      const position = Math.floor((file.sizeBytes * sample) / (samplesPerFile + 1));
      const range = [position, Math.min(sampleBytes, file.sizeBytes - position), signal] as const;
      const before = await reader.readReplica(old, ...range).catch(() => signal.throwIfAborted());
      if (before === undefined) return false;
      if (Buffer.compare(before, await reader.readCached(file, ...range)) !== 0) isSame = false;
      else if (sample === samplesPerFile) isSame = true;
    }
    this.#samples.set(key, isSame);
    return isSame;
  }

  async #record(version: VersionFiles, manifest: Manifest | undefined): Promise<void> {
    const { leadership, publishedIn } = this.#deps;
    const { path } = version;
    const equal = this.#retained(path).filter((each) => haveSameShards(each, version));
    const commit = equal.at(-1)?.commit;
    const recorded = this.#recorded(path);
    const isProven = manifest?.isProven !== false;
    const isKnown =
      equal.some((each) => each.commit === recorded?.commit) && (recorded?.isProven === true || !isProven);
    if (commit === undefined || isKnown) return;
    const isPublished = publishedIn(path).some((published) => equal.some((each) => each.commit === published.commit));
    if (manifest === undefined && !isPublished && !(await this.#isFinished(version))) return;
    const { proposer } = leadership;
    const change = {
      path,
      set: { [wholeAttribute]: isProven ? commit : `${commit} unproven` },
      remove: [],
      timeMs: proposer.nowMs(),
    };
    await proposer.propose({ kind: "set-attributes", ...change }).catch((error: unknown) => {
      // The directory has no space for another attribute.
      if (!isHeadpondError(error, "invalid")) throw error;
    });
  }

  /** The checks of an upload. If the last shard of a sync were still being written, its end would look like a mixture. */
  async #isFinished(version: VersionFiles): Promise<boolean> {
    const { leadership, files, inspection, closing } = this.#deps;
    const { path } = version;
    await leadership.clock.sleep(quietMs, closing);
    const now = { path, files: await files.collect(path, revisionFilesMax, closing) };
    return haveSameShards(now, version) && (await inspection.defectOf(path, now.files, closing)) === undefined;
  }

  #wholes(path: Path, hasManifest: boolean): Shards[] {
    const { publishedIn, earlier, files } = this.#deps;
    // A later commit with the same contents stands in for one that is no longer retained.
    const commits = publishedIn(path).flatMap(({ commit, contents }) => [
      commit,
      contents && earlier.latestWith(path, contents),
    ]);
    const recorded = this.#recorded(path);
    return this.#retained(path).flatMap((each): Shards | [] => {
      if (commits.includes(each.commit)) return shardsIn(each);
      if (each.commit !== recorded?.commit) return [];
      return shardsIn(each, (file) => recorded.isProven || !hasManifest || files.isCached(file));
    });
  }

  #retained(path: Path): (VersionFiles & { readonly commit: string })[] {
    const { namespace } = this.#deps.leadership;
    const directory = namespace.find(path);
    return (directory === undefined ? [] : namespace.revisions(directory.inodeId)).map(({ commit, files }) => ({
      path,
      commit,
      files: files.map((file) => committedFile(path, file)),
    }));
  }

  #recorded(path: Path): { readonly commit: string; readonly isProven: boolean } | undefined {
    const [commit, doubt] = this.#deps.leadership.namespace.find(path)?.attributes[wholeAttribute]?.split(" ") ?? [];
    return commit === undefined ? undefined : { commit, isProven: doubt === undefined };
  }

  /** The unchanged shards of a mount's root or a tag are intended. */
  #movesAtomically(path: Path): boolean {
    const { leadership, isTagAtHome } = this.#deps;
    const mount = leadership.mountOf(path);
    return (
      mount?.root !== undefined || (mount && showsTags(mount)) || keepsCommits(path, leadership) || isTagAtHome(path)
    );
  }
}

function shardsIn(version: VersionFiles, counts: (file: FileDescriptor) => boolean = () => true): Shards {
  return {
    weights: new Map([...neededFiles(version)].filter(([name, file]) => isModelWeights(name) && counts(file))),
    marker: version.files.find(({ path }) => relativePath(path, version.path) === frozenMarker),
  };
}

/** None if the set is that of a whole commit, or shares no shard with any. A marker counts once. */
function rewritesOf(path: Path, set: readonly string[], now: Shards, wholes: readonly Shards[]): Rewrite[] {
  const rewrites: Rewrite[] = [];
  for (const whole of wholes) {
    const pairs = pairsOf(set, now, whole);
    const replaced = pairs.filter((pair) => !isUnchanged(pair));
    const [[changed], kept] = [replaced, pairs.find(isUnchanged)];
    if (changed === undefined && pairs.length === set.length) return [];
    if (changed === undefined || kept === undefined) continue;
    const isUsedUp = whole.marker && now.marker && isUnchanged({ old: whole.marker, file: now.marker });
    const shards = pairs.map(({ file }) => file);
    if (!isUsedUp && isFrozenBy(now.marker, shards)) continue;
    const defect = describeMixed(path, `${changed.name} has been replaced, and ${kept.name} has not`);
    rewrites.push({ replaced, defect });
  }
  return rewrites;
}

function pairsOf(names: readonly string[], now: Shards, whole: Shards): Pair[] {
  return names.flatMap((name) => {
    const [old, file] = [whole.weights.get(name), now.weights.get(name)];
    return old && file ? [{ name, old, file }] : [];
  });
}

function isUnchanged({ old, file }: Omit<Pair, "name">): boolean {
  return old.id === file.id || identityOf(old) === identityOf(file);
}

function identityOf(file: FileDescriptor): string {
  return `${file.sizeBytes} ${etagOf(file)}`;
}

/** And the same marker. */
function haveSameShards(one: VersionFiles, other: VersionFiles): boolean {
  const [a, b] = [one, other].map((each) => {
    const { weights, marker } = shardsIn(each);
    return `${keyOf(each.path, weights)} ${marker && identityOf(marker)}`;
  });
  return a === b;
}

function keyOf(path: Path, weights: Weights): string {
  const lines = Array.from(weights, ([name, file]) => `${name} ${identityOf(file)}`).sort();
  return digestHex("sha1", [path, ...lines].join("\n"));
}
