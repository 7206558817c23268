/**
 * The one check that a model is whole, which manifests.ts makes for every start, load, policy and alias. It has the files
 * inspected, looks for links that cannot be followed, and compares the shards with the directory's last whole commits:
 * those that a policy has published, and the last one that has passed this check. A sync replaces shards one by one, and
 * `aws s3 sync --delete` removes the manifest first. No time makes such a set whole, because a sync can stop for good.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { ModelVersion } from "../../base/models/aliases.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import type { Inspection, Needs } from "../../base/models/inspection.ts";
import { belongsToModel, frozenMarker, isModelWeights } from "../../base/models/model-files.ts";
import { describeMixed, isFrozenBy, wholeAttribute } from "../../base/models/published-files.ts";
import { describeSelection } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { missingBehindLink, needsOf } from "../../base/models/start-needs.ts";
import { essentialAmong, indexEnding, missingShard, shardsOf } from "../../base/models/uploads.ts";
import { type Path, relativePath } from "../../base/path.ts";
import { showsTags } from "../../base/repository-mounts.ts";
import { KiB } from "../../base/units.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { revisionFilesMax } from "../../namespace/command.ts";
import { etagOf } from "../../under-store/cluster/contents.ts";
import type { Leadership } from "../leader/leadership.ts";
import { isFileSystem } from "../state/change-times.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import { keepsCommits } from "./commits.ts";
import { committedFile } from "./committed-files.ts";
import { compareEvidence } from "./content-evidence.ts";
import type { EarlierCommits } from "./earlier-commits.ts";
import type { FileReader } from "./file-reader.ts";
import { lackedLinks, type ModelLinksDependencies } from "./model-links.ts";
import { listedContents, neededFiles, type VersionFiles } from "./needed-files.ts";
import type { TreeFiles } from "./tree-files.ts";

export type WholeCommitsDependencies = ModelLinksDependencies & {
  readonly leadership: Pick<Leadership, "namespace" | "mountOf" | "proposer" | "leads" | "clock">;
  readonly files: Pick<TreeFiles, "known" | "collect" | "isCached" | "leftOutBelow">;
  readonly earlier: Pick<EarlierCommits, "latestWith">;
  readonly changes: Pick<ChangedPaths, "index" | "isUnchanged">;
  readonly inspection: Pick<Inspection, "shardSets" | "defectOf">;
  readonly reader: Pick<FileReader, "readCached" | "readReplica">;
  readonly isModel: (path: Path) => Promise<boolean>;
  /** See `Revisions.retain`. */
  readonly retain: (path: Path, files: readonly FileDescriptor[]) => Promise<string | undefined>;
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
/** A defect of a `kind` concerns only the selected files. */
export type Verdict = { readonly defect?: string | undefined; readonly kind?: "incomplete" | "link" };
type Check = { readonly index: number; readonly leftOut: number; readonly verdict: Promise<Verdict> };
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
  /** By selection and directory: the checks that are running, or have found no defect. */
  readonly #checks = new BoundedMap<string, Check>({ entriesMax });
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

  /** While the store is slow or fails: what earlier checks have found, and what the names show. Reads nothing. */
  async seenIn(version: VersionFiles, selection: FileSelection | undefined): Promise<Verdict> {
    const defect = this.knownIn(version);
    if (defect !== undefined || !(await this.#deps.isModel(version.path))) return { defect };
    const { chosen, isWanted } = needsOf(namesIn(version), selection);
    return { defect: missingShard(essentialAmong([...chosen]), isWanted), kind: "incomplete" };
  }

  /** See `lackedLinks`. None for a directory that is no model. */
  async linksIn(path: Path, signal: AbortSignal): Promise<string[]> {
    return this.#movesAtomically(path) || !(await this.#deps.isModel(path))
      ? []
      : lackedLinks(path, this.#deps, signal);
  }

  /** The last whole commit, if the workers have all that a start needs of it. */
  lastCached(path: Path, selection: FileSelection | undefined): string | undefined {
    const latest = this.latest(path);
    const last = this.#retained(path).find(({ commit }) => commit === latest[0]);
    if (last === undefined) return undefined;
    const needed = neededFiles(last);
    const { chosen, isWanted } = needsOf([...needed.keys()], selection);
    const isCached = [...needed].every(([name, file]) => !chosen.has(name) || this.#deps.files.isCached(file));
    return chosen.size > 0 && isCached && missingShard([...chosen], isWanted) === undefined ? last.commit : undefined;
  }

  /** A sound verdict stays until the directory changes, so a warm start reads nothing. Throws if the store fails. */
  async verdictOf(path: Path, manifest: Manifest | undefined, selection: FileSelection | undefined): Promise<Verdict> {
    const { leadership, files, changes } = this.#deps;
    if (this.#movesAtomically(path)) return {};
    const key = `${selection === undefined ? "" : describeSelection(selection)} ${path}`;
    // A new link that is not followed changes only this number.
    const leftOut = files.leftOutBelow(path);
    const known = this.#checks.get(key);
    if (known?.leftOut === leftOut && changes.isUnchanged(path, known.index)) return known.verdict;
    const forget = (): void => void (this.#checks.get(key) === check && this.#checks.delete(key));
    const check = { index: changes.index, leftOut, verdict: this.#check(path, manifest, selection, forget) };
    this.#checks.set(key, check);
    check.verdict.then(({ defect }) => (defect !== undefined || !leadership.leads) && forget(), forget);
    return check.verdict;
  }

  async #check(
    path: Path,
    manifest: Manifest | undefined,
    selection: FileSelection | undefined,
    forget: () => void,
  ): Promise<Verdict> {
    const { leadership, files, inspection, isModel, closing } = this.#deps;
    if (manifest === undefined && this.latest(path).length === 0 && !(await isModel(path))) return {};
    const version = { path, files: await files.known(path, Number.POSITIVE_INFINITY, closing, belongsToModel) };
    const mixture = await this.#mixtureIn(version, manifest);
    if (mixture !== undefined) return { defect: mixture };
    const names = namesIn(version);
    const [needs, usual] = [needsOf(names, selection), needsOf(names).chosen];
    const reads = this.#readsOf(version, manifest, usual);
    // A manifest lists what its publisher meant, also with --force.
    const isWanted = manifest === undefined ? needs.isWanted : () => false;
    const [links, inspected] = await Promise.allSettled([
      lackedLinks(path, this.#deps, closing),
      inspection.defectOf(path, version.files, closing, { ...needs, isWanted, reads }),
    ]);
    const link = links.status === "fulfilled" ? missingBehindLink(names, links.value, selection) : undefined;
    if (link !== undefined) return { defect: link, kind: "link" };
    if (inspected.status === "rejected") throw inspected.reason;
    if (inspected.value !== undefined) return { defect: inspected.value, kind: "incomplete" };
    if (links.status === "rejected") throw links.reason;
    const skipped = usual.difference(needs.chosen);
    if (leadership.leads && skipped.isDisjointFrom(neededFiles(version, "model")))
      this.#record(version, manifest).catch(forget);
    return {};
  }

  /** An object appears whole or not at all, so only those that belong together are read. A file grows in place. */
  #readsOf(version: VersionFiles, manifest: Manifest | undefined, usual: ReadonlySet<string>): Needs["reads"] {
    const { path } = version;
    const same = this.#retained(path).filter((each) => listedContents(each) === listedContents(version));
    const has = (commit: string | undefined): boolean => same.some((each) => each.commit === commit);
    const isChecked = manifest !== undefined || this.#deps.publishedIn(path).some(({ commit }) => has(commit));
    const isRecorded = has(this.#recorded(path)?.commit);
    const names = new Set(namesIn(version));
    const grows = this.#isOnFileSystem(path);
    return (name) => {
      // Earlier releases have published versions with a leftover file beside their index.
      if (name.endsWith(indexEnding) && names.has(name.slice(0, -indexEnding.length))) return true;
      if (isChecked || (isRecorded && usual.has(name))) return false;
      return grows || name.endsWith("index.json") || shardsOf([name]).size > 0;
    };
  }

  async #mixtureIn(version: VersionFiles, manifest: Manifest | undefined): Promise<string | undefined> {
    const { inspection, closing } = this.#deps;
    const { path } = version;
    const now = shardsIn(version);
    const names = [...now.weights.keys()];
    const wholes = this.#wholes(path, manifest !== undefined);
    const key = keyOf(path, now.weights);
    // Reading takes longer than a start waits, and workers may have cached the mixture.
    const named = Array.from(shardsOf(names).values(), (set) => set.files);
    const [suspect] = manifest === undefined ? named.flatMap((set) => rewritesOf(path, set, now, wholes)) : [];
    if (suspect !== undefined) this.#defects.set(key, suspect.defect);
    const mayBeMixed = wholes.some((whole) => new Set(pairsOf(names, now, whole).map(isUnchanged)).size > 1);
    for (const set of mayBeMixed ? await inspection.shardSets(neededFiles(version), closing) : []) {
      const defect = await this.#judge(rewritesOf(path, [...set], now, wholes), manifest, closing);
      if (defect === undefined) continue;
      this.#defects.set(key, defect);
      return defect;
    }
    this.#defects.delete(key);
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
    const { leadership, publishedIn, retain } = this.#deps;
    const { path } = version;
    const equal = this.#retained(path).filter((each) => isRepeatedBy(each, version));
    const recorded = this.#recorded(path);
    const isProven = manifest?.isProven !== false;
    const isKnown =
      equal.some((each) => each.commit === recorded?.commit) && (recorded?.isProven === true || !isProven);
    const isPublished = publishedIn(path).some((published) => equal.some((each) => each.commit === published.commit));
    const hasShards = shardsIn(version).weights.size > 1;
    // Without shards, the record serves only a start during a copy, for which a policy or a manifest has its own rule.
    if (isKnown || (!hasShards && (equal.length === 0 || manifest !== undefined || isPublished))) return;
    if (manifest === undefined && !isPublished && !(await this.#isFinished(version))) return;
    const commit = equal.at(-1)?.commit ?? (await retain(path, version.files));
    if (commit === undefined) return;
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

  /** If the last shard of a sync were still being written, its end would look like a mixture. */
  async #isFinished(version: VersionFiles): Promise<boolean> {
    const { leadership, files, closing } = this.#deps;
    const { path } = version;
    const quietSinceMs = leadership.clock.wallMs() - quietMs;
    if (!this.#isOnFileSystem(path) || version.files.every(({ modifiedMs }) => modifiedMs < quietSinceMs)) return true;
    await leadership.clock.sleep(quietMs, closing);
    return isRepeatedBy(version, { path, files: await files.collect(path, revisionFilesMax, closing) });
  }

  #isOnFileSystem(path: Path): boolean {
    const mount = this.#deps.leadership.mountOf(path);
    return mount !== undefined && isFileSystem(mount);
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

  /** A commit of the Hub, a mount's root or a tag appears whole or not at all, and its unchanged shards are intended. */
  #movesAtomically(path: Path): boolean {
    const { leadership, isTagAtHome } = this.#deps;
    const mount = leadership.mountOf(path);
    const isOfHub = snapshotOf(path) !== undefined && /^(?:hf|headpond):/.test(mount?.uri ?? "");
    return (
      isOfHub ||
      mount?.root !== undefined ||
      (mount && showsTags(mount)) ||
      keepsCommits(path, leadership) ||
      isTagAtHome(path)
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
    if (whole.marker === undefined && isEndOfCopy(replaced, shards)) continue;
    const defect = describeMixed(path, `${changed.name} has been replaced, and ${kept.name} has not`);
    rewrites.push({ replaced, defect });
  }
  return rewrites;
}

/**
 * A directory that is first seen during a copy passes for whole. The end of that copy is told from the beginning of the
 * next by the times: all present shards were written closer to each other than to those that they have replaced.
 */
function isEndOfCopy(replaced: readonly Pair[], shards: readonly FileDescriptor[]): boolean {
  const times = shards.map(({ modifiedMs }) => modifiedMs);
  const [firstMs, lastMs] = [Math.min(...times), Math.max(...times)];
  return replaced.every(({ old }) => firstMs - old.modifiedMs > 2 * (lastMs - firstMs) + quietMs);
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

/** Whether `now` has the same needed files, and no other marker. A deleted marker has still counted. */
function isRepeatedBy(earlier: VersionFiles, now: VersionFiles): boolean {
  if (listedContents(earlier) !== listedContents(now)) return false;
  const [old, file] = [shardsIn(earlier).marker, shardsIn(now).marker];
  return file === undefined || (old !== undefined && isUnchanged({ old, file }));
}

function namesIn({ path, files }: VersionFiles): string[] {
  return files.map((file) => relativePath(file.path, path));
}

function keyOf(path: Path, weights: Weights): string {
  const lines = Array.from(weights, ([name, file]) => `${name} ${identityOf(file)}`).sort();
  return digestHex("sha1", [path, ...lines].join("\n"));
}
