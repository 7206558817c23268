/**
 * Chooses the directory for `run` while no master leads. A lease records who started what, and counts as an earlier
 * start until some time after its end. base/models/node-names.ts says what a name means.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import { refOfLink, rejectedListName, snapshotOf, versionOfPath } from "../../base/models/hub-layout.ts";
import { workerLeasesMax } from "../../base/models/leases.ts";
import { parseModelName } from "../../base/models/name.ts";
import {
  earlierStartMs,
  followNodeName,
  linkedDirectory,
  type NodeNames,
  type NodeVersion,
} from "../../base/models/node-names.ts";
import { selectFiles } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isWithin, type Path, parsePath } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { readTextFile } from "../../io/disk/disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Permission } from "../../rpc/tickets.ts";
import type { AskedStart } from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import type { State, Tree } from "./core/state.ts";
import type { Lease, LeaseStore, Start } from "./lease-store.ts";
import type { Reconciler } from "./reconciler.ts";

type Dependencies = {
  readonly cache: Pick<BlockCache, "clusterId" | "directories">;
  readonly state: State;
  readonly reconciler: Pick<Reconciler, "rejected">;
  readonly leases: LeaseStore;
  readonly clock: Clock;
  readonly hubRoot: Path;
};

/** `certificate` is the name in the caller's, if it has shown one. */
export type Asked = AskedStart & { readonly certificate: string | undefined };
export type EarlierStart = Pick<Lease, "path" | "directory" | "createdMs"> & Start;

export class EarlierStarts {
  readonly #deps: Dependencies;
  readonly #names: NodeNames;
  readonly #ended: BoundedMap<string, EarlierStart>;

  constructor(dependencies: Dependencies) {
    const { cache, state, reconciler, leases, clock, hubRoot } = dependencies;
    this.#deps = dependencies;
    const expiry = { afterMs: earlierStartMs, nowMs: () => clock.monotonicMs() };
    this.#ended = new BoundedMap({ entriesMax: workerLeasesMax, expiry });
    leases.onEnd = (lease) => {
      for (const start of startOf(lease)) this.#ended.set(`${start.hash} ${start.revision} ${start.directory}`, start);
    };
    const listIn = (each: CacheDirectory) =>
      each.whileUsable(readTextFile(each.disk, `${each.path}/${rejectedListName}`).catch(() => ""));
    this.#names = {
      hubRoot,
      // The links on the disk are absent while their files are being verified or synced.
      target: async (link) => state.targets.get(link)?.tree.directory,
      rejected: async () => reconciler.rejected ?? (await Promise.all(cache.directories.map(listIn))).join("\n"),
    };
  }

  /** What the lease of a start records. Throws `invalid`. */
  record(asked: Asked, permission?: Permission): Start {
    const { name, revision, isHubOnly } = this.#parse(asked.model);
    const caller = [this.#deps.cache.clusterId, asked.caller, asked.certificate];
    const hash = digestHex("sha256", JSON.stringify([caller, name, isHubOnly, keyOfSelection(asked.selection)]));
    return { hash, revision, permission };
  }

  /** Those of the same caller, model and selection, under any revision. The newest is last. */
  of(asked: Asked): EarlierStart[] {
    const { hash } = this.record(asked);
    const all = [...Array.from(this.#ended, ([, start]) => start), ...this.#deps.leases.all.flatMap(startOf)];
    return all.filter((start) => start.hash === hash).sort((a, b) => a.createdMs - b.createdMs);
  }

  /** `earlier` are those of `of` that still count. Without any, only the cluster's own models are found. Throws `not-found`. */
  async find(asked: Asked, earlier: readonly EarlierStart[]): Promise<NodeVersion> {
    const named = this.#parse(asked.model);
    const last = earlier.findLast(({ revision }) => revision === named.revision) ?? (await this.#known(named, earlier));
    if (last === undefined) {
      const cause = "it has no such version, or only a master can look it up, and you have not just run it here";
      throw new HeadpondError("not-found", `this machine's worker does not know ${asked.model}: ${cause}`);
    }
    const found = await followNodeName(named, last, this.#names);
    if (found === undefined)
      throw new HeadpondError(
        "not-found",
        `${asked.model} was rolled back or moved to a version that cannot start here`,
      );
    const tree = this.#selected(found, asked, earlier);
    if (tree !== undefined) return { path: found.path, directory: tree.directory };
    throw new HeadpondError(
      "not-found",
      `this machine's worker has no directory with the selected files of ${asked.model}`,
    );
  }

  /** Only the masters know who may read a Hub repository, so that needs an earlier start. */
  async #known(named: Name, earlier: readonly EarlierStart[]): Promise<NodeVersion | undefined> {
    const { state, hubRoot } = this.#deps;
    const repository = snapshotOf(earlier.at(-1)?.path ?? "")?.repository;
    if (repository === undefined && named.isHubOnly) return undefined;
    const within = parsePath(repository ?? (named.name.startsWith("/") ? named.name : `${hubRoot}/${named.name}`));
    const isMeant = (root: Path): boolean => isWithin(root, within) && snapshotOf(root)?.repository === repository;
    const linked = await linkedDirectory(named, this.#names);
    for (const { directory, record, roots } of state.current.values()) {
      const path = directory === linked || record.commit === named.revision ? roots.find(isMeant) : undefined;
      if (path !== undefined) return { path, directory };
    }
    return undefined;
  }

  /** Only a list of all files shows what a selection means, unless a directory was made for it or an earlier start has got it. */
  #selected(found: NodeVersion, { selection = {} }: Asked, earlier: readonly EarlierStart[]): Tree | undefined {
    const { state } = this.#deps;
    const commit = versionOfPath(found.directory)?.commit;
    const trees = [...(state.byRoot.get(found.path) ?? [])].filter(
      (tree) => tree.record.commit === commit && state.isCurrent(tree),
    );
    const own = trees.find(
      ({ record }) => record.selection && keyOfSelection(record.selection) === keyOfSelection(selection),
    );
    if (own !== undefined) return own;
    const started = earlier.flatMap(({ directory }) => versionOfPath(directory) ?? []);
    const whole = trees.find(({ record }) => record.subset === undefined);
    if (whole === undefined || started.some((each) => each.commit === commit)) {
      const { subset } = started.findLast((each) => each.commit === commit) ?? started.at(-1) ?? {};
      return trees.find(({ record }) => record.subset === subset);
    }
    const namesOf = ({ record }: Tree): string[] => record.files.map(([name]) => name).sort();
    const wanted = selectFiles(namesOf(whole), selection).join("\0");
    return trees.find((tree) => namesOf(tree).join("\0") === wanted);
  }

  #parse(model: string): Name {
    const { hubRoot, state } = this.#deps;
    const named = parseModelName(model);
    // A directory such as `library/llama3:8b` takes precedence over a quantization.
    if (named.kind === "repository" && !(named.quantization !== undefined && state.targets.has(model)))
      return { name: named.repository.name, revision: named.revision ?? "main", isHubOnly: named.isHubOnly };
    const relative = model.startsWith(`${hubRoot}/`) ? model.slice(hubRoot.length + 1) : model;
    const isLink = /^[^/]+(?:\/[^/]+){0,2}$/.test(relative);
    const { name, ref } = isLink ? refOfLink(relative) : { name: relative, ref: "main" };
    return { name, revision: ref, isHubOnly: false };
  }
}

type Name = { readonly name: string; readonly revision: string; readonly isHubOnly: boolean };

function keyOfSelection({ include = [], exclude = [], weights = "all" }: FileSelection = {}): string {
  return JSON.stringify([include, exclude, weights]);
}

function startOf({ start, path, directory, createdMs }: Lease): EarlierStart[] {
  return start === undefined ? [] : [{ ...start, path, directory, createdMs }];
}
