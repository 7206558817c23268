/** Computes, at home, the state that each site should have. It derives from the journal, so any leader gives the same. */

import { defined } from "../../base/defined.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { getOrCreate } from "../../base/maps.ts";
import { type HomeEntry, homeStateFormat } from "../../base/models/home-state.ts";
import { isHubMount, parseHubUri } from "../../base/models/hub-uri.ts";
import { drivesSite, type StoredPolicy, teamOfPolicy } from "../../base/models/policies.ts";
import { baseName, isWithin, type Path, parentPath, relativePath, rootPath } from "../../base/path.ts";
import { showsTags } from "../../base/repository-mounts.ts";
import type { Clock } from "../../io/clock.ts";
import { registriesLevel } from "../../namespace/feature-level.ts";
import { etagOf } from "../../under-store/cluster/contents.ts";
import type { Leadership } from "../leader/leadership.ts";
import { digestOf } from "../models/commits.ts";
import { committedFiles } from "../models/committed-files.ts";
import type { ModelFinder } from "../models/model-finder.ts";
import type { VersionDirectories } from "../models/version-directories.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import { entryKeys } from "../policies/home-mirror.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import type { Rule } from "../rollout/versions.ts";
import { restAfter } from "../state/loop.ts";
import type { Terms } from "../state/term.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import { type Buckets, bucketsOf, tagged, tagOf } from "./buckets.ts";
import { inFormat } from "./earlier-formats.ts";
import { type ModelAtHome, modelForSite, offerOf } from "./model-for-site.ts";

/** The longest pause after a snapshot. */
const restMsMax = 3000;

export type Site = { readonly name: string; readonly paths: readonly Path[] };

type Files = { readonly path: Path; readonly commit: string; readonly files: readonly FileDescriptor[] };
type Snapshot = {
  readonly rules: readonly Rule[];
  readonly models: ReadonlyMap<Path, ModelAtHome>;
  readonly epoch: string | undefined;
  /** The sites for which a name has a version of its own. */
  readonly singledOut: ReadonlySet<string>;
  /** Other sites with the same paths and policies share a result. */
  readonly projections: Map<string, Promise<Buckets>>;
};

export type DesiredStateDependencies = {
  readonly terms: Terms;
  readonly rollouts: Pick<Rollouts, "decider" | "policies" | "restore" | "earlier">;
  readonly aliases: Pick<AliasStore, "names">;
  readonly clusterId: string;
  readonly finder: Pick<ModelFinder, "select">;
  readonly versionDirectories: Pick<VersionDirectories, "main">;
  readonly namespace: Leadership["namespace"];
  readonly slices: Pick<TimeSlices, "forEach" | "pauseIfDue">;
  readonly clock: Clock;
  readonly closing: AbortSignal;
};

class TermState {
  /** One of an earlier term could undo what another leader has sent since. */
  snapshot: Promise<Snapshot> | undefined;
  namespaceVersion = -1;
  /** Monotonic time of the earliest next snapshot. */
  nextMs = 0;
}

export class DesiredState {
  readonly #deps: DesiredStateDependencies;
  readonly #listings = new WeakMap<readonly FileDescriptor[], string>();
  readonly #state: () => TermState;

  constructor(dependencies: DesiredStateDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
  }

  /** `format`: that of the site's request. */
  async of(site: Site, format = 1): Promise<Buckets & { readonly isRestored: boolean }> {
    const snapshot = await this.#current();
    const rules = snapshot.rules.filter(({ policy }) => drivesSite(policy, site.name));
    const known = Math.min(format, homeStateFormat);
    const own = snapshot.singledOut.has(site.name) && site.name;
    const key = JSON.stringify([site.paths, rules.map(({ policy }) => policy.name), own, known]);
    const buckets = await getOrCreate(snapshot.projections, key, () => this.#project(snapshot, site, rules, known));
    return { ...buckets, isRestored: snapshot.epoch !== undefined };
  }

  #current(): Promise<Snapshot> {
    const { namespace, clock } = this.#deps;
    const state = this.#state();
    const nowMs = clock.monotonicMs();
    const hasChanged = namespace.version !== state.namespaceVersion;
    const isDue = hasChanged && nowMs >= state.nextMs;
    if (state.snapshot !== undefined && !isDue) return state.snapshot;
    state.namespaceVersion = namespace.version;
    state.nextMs = Number.POSITIVE_INFINITY;
    state.snapshot = this.#take().then(
      (snapshot) => {
        state.nextMs = clock.monotonicMs() + Math.min(restMsMax, restAfter(clock.monotonicMs() - nowMs, "awaited"));
        return snapshot;
      },
      (error: unknown) => {
        state.snapshot = undefined;
        throw error;
      },
    );
    return state.snapshot;
  }

  async #take(): Promise<Snapshot> {
    const { rollouts, finder, versionDirectories, namespace, slices, closing } = this.#deps;
    const rules = rollouts.policies.rules();
    const names = this.#deps.aliases.names.all();
    const { epoch } = rollouts.restore;
    const models = new Map<Path, ModelAtHome>();
    const modelAt = (series: Path): ModelAtHome =>
      getOrCreate(models, series, () => ({ path: series, versions: new Map(), rollouts: [], names: [] }));
    const rooted = new Set(namespace.mounts().flatMap(({ path, root }) => (root === undefined ? [] : path)));
    const add = (series: Path, version: Files & { readonly isCurrent?: boolean; readonly contents?: string }): void => {
      const { path, commit } = version;
      const isOverwritten = version.isCurrent === false && path !== series;
      if (rooted.has(series) && namespace.featureLevel >= registriesLevel) modelAt(series).keepsCommits = true;
      const whole = isOverwritten ? { ...version, files: committedFiles(namespace, path, commit) } : version;
      const { contents = rollouts.earlier.contentsIn(version) } = version;
      modelAt(series).versions.set(`${commit} ${path}`, {
        path,
        commit,
        listing: this.#listingOf(whole),
        contents,
        ...(isOverwritten && { isOverwritten }),
      });
    };
    for (const state of names) modelAt(state.series).names.push(state);
    for (const mount of namespace.mounts()) {
      if (isHubMount(mount) && parseHubUri(mount.uri).repository?.kind === "model")
        modelAt(mount.path).isFromHub = true;
      if (showsTags(mount)) modelAt(mount.path).hasTags = true;
    }
    await slices.forEach(
      await rollouts.decider.decide(closing, { rules }),
      (decision) => {
        const { versions, rollout } = offerOf(decision, models.get(decision.series)?.names ?? []);
        for (const version of versions) add(decision.series, version);
        if (rollout !== undefined) modelAt(decision.series).rollouts.push(rollout);
      },
      closing,
    );
    const onlyMain = async (series: Path): Promise<string[]> => {
      const main = await versionDirectories.main(series);
      return main === undefined ? [] : [baseName(main)];
    };
    const found = (await finder.select(rootPath, onlyMain, closing)).filter(({ isFragment }) => isFragment !== true);
    const mains = new Map<Path, Path | undefined>();
    for (const series of new Set(found.map(({ path }) => parentPath(path) ?? path))) {
      mains.set(series, await versionDirectories.main(series));
      await slices.pauseIfDue();
    }
    await slices.forEach(
      found,
      (model) => {
        if (models.get(model.path)?.isFromHub === true) add(model.path, model);
        const series = parentPath(model.path) ?? model.path;
        if (mains.get(series) !== model.path) return;
        add(series, model);
        const isSinceRestore =
          epoch !== undefined && model.files.some(({ modifiedMs }) => rollouts.restore.isSince(modifiedMs));
        modelAt(series).main = { path: model.path, isSinceRestore };
      },
      closing,
    );
    const singledOut = new Set(names.flatMap(({ sites }) => sites.map(({ site }) => site)));
    return { rules, models, epoch, singledOut, projections: new Map() };
  }

  async #project(
    { models, epoch }: Snapshot,
    { name: site, paths }: Site,
    rules: readonly Rule[],
    format: number,
  ): Promise<Buckets> {
    const isShared = ({ path }: { readonly path: Path }): boolean => paths.some((root) => isWithin(path, root));
    const entries: HomeEntry[] = [];
    const add = (entry: Omit<HomeEntry, "tag">): void => void entries.push(tagged(inFormat(entry, format)));
    add({ key: entryKeys.paths, paths: [...paths] });
    const names = new Set<string>();
    for (const { policy, patterns } of rules) {
      const own = patterns.filter(({ base }) => paths.some((root) => isWithin(base, root) || isWithin(root, base)));
      if (own.length === 0) continue;
      names.add(policy.name);
      const match = own.map(({ text }) => text);
      const team = teamOfPolicy(policy);
      add({ key: entryKeys.policy(policy.name), ...defined({ team }), policy: forSite(policy, match) });
    }
    const audience = { site, isShared, policies: names, epoch };
    const cluster = tagOf(this.#deps.clusterId);
    const visit = (atHome: ModelAtHome): void => {
      const model = isShared(atHome) ? modelForSite(atHome, audience) : undefined;
      if (model === undefined) return;
      add({ key: entryKeys.model(model.path), model: { ...model, epoch: cluster } });
    };
    await this.#deps.slices.forEach(models.values(), visit, this.#deps.closing);
    return bucketsOf(entries);
  }

  #listingOf({ path, files }: Files): string {
    return getOrCreate(this.#listings, files, () => {
      const named = files.map((file) => ({
        path: relativePath(file.path, path),
        file: { ...file, etag: etagOf(file) },
      }));
      return digestOf(named);
    });
  }
}

/** Only home publishes versions and moves aliases. The names of its users and of other sites stay there. */
function forSite(policy: StoredPolicy, match: string[]): StoredPolicy {
  const {
    name,
    version,
    changedMs,
    to,
    siteTo = to,
    keep,
    pin,
    freeAfterMs,
    makeRoom,
    ttlMs,
    priority,
    selection,
  } = policy;
  const loads = defined({ to: siteTo, keep, pin, freeAfterMs, makeRoom, ttlMs, priority, selection });
  return { name, match, ...loads, version, changedMs, changedBy: "home" };
}
