/**
 * Keeps, at home, the state that each site should have. It derives from the journal, so any leader gives the same. A model
 * is read when the loop of rollouts evaluates it, so a change costs only the entries that it concerns.
 */

import { defined } from "../../base/defined.ts";
import { type HomeEntry, homeStateLimits } from "../../base/models/home-state.ts";
import { drivesSite, type StoredPolicy, teamOfPolicy } from "../../base/models/policies.ts";
import { isWithin, type Path, pathsOverlap } from "../../base/path.ts";
import { PathMap } from "../../base/path-index.ts";
import { randomId } from "../../io/crypto/random-secret.ts";
import { entryKeys } from "../policies/home-mirror.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import type { PreparedOffers, SiteOffers } from "../policies/model-evaluator.ts";
import type { Decision } from "../rollout/decisions.ts";
import type { Terms } from "../state/term.ts";
import { Buckets, tagged, tagOf } from "./buckets.ts";
import { HomeModels, type HomeModelsDependencies } from "./home-models.ts";
import { type ModelAtHome, modelForSite } from "./model-for-site.ts";

export type Site = { readonly name: string; readonly paths: readonly Path[] };

export type SiteState = { readonly isRestored: boolean } & (
  | { readonly isComplete: true; readonly buckets: Buckets }
  | { readonly isComplete: false; changesAfter(cursor: string): { entries: HomeEntry[]; cursor: string } }
);

/** `entries`: its distinct projections, which sites share. */
type Offer = {
  readonly model: ModelAtHome;
  readonly epoch: string | undefined;
  readonly entries: Map<string, HomeEntry>;
};

/** The state of one site, apart from what has changed since it last asked. */
type Projection = {
  readonly site: Site;
  readonly buckets: Buckets;
  readonly changedPolicies: Set<string>;
  readonly changedModels: Set<Path>;
};

export type DesiredStateDependencies = HomeModelsDependencies & {
  readonly terms: Terms;
  readonly rollouts: Pick<Rollouts, "policies">;
  /** The sites that have joined and are not revoked. */
  readonly sites: () => readonly Site[];
  /** Has the loop of rollouts look for events, such as a site that has joined. */
  readonly wakeRollouts: () => void;
  readonly clusterId: string;
  readonly closing: AbortSignal;
};

class TermState {
  readonly id = randomId();
  readonly offers = new PathMap<Offer>();
  /** By site. */
  readonly projections = new Map<string, Projection>();
  /** The directories of which `offers` has every model. */
  complete: readonly Path[] = [];
  /** The models that events have changed while a site's directories were not complete, oldest first, with their numbers. */
  readonly recent = new Map<Path, number>();
  recentCount = 0;
}

export class DesiredState implements SiteOffers {
  readonly #deps: DesiredStateDependencies;
  readonly #models: HomeModels;
  readonly #state: () => TermState;

  constructor(dependencies: DesiredStateDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
    this.#models = new HomeModels(dependencies);
    dependencies.rollouts.policies.onChange((before, after) => {
      for (const { changedPolicies } of this.#state().projections.values())
        changedPolicies.add((after ?? before)?.policy.name ?? "");
    });
  }

  paths(): readonly Path[] {
    const state = this.#state();
    const sites = this.#deps.sites();
    const paths = [...new Set(sites.flatMap((site) => site.paths))];
    // Nothing keeps the others current.
    state.complete = state.complete.filter((path) => paths.includes(path));
    for (const name of state.projections.keys())
      if (!sites.some((site) => site.name === name)) state.projections.delete(name);
    return paths;
  }

  markComplete(paths: readonly Path[]): void {
    const state = this.#state();
    state.complete = paths;
    if (this.#isComplete(this.paths())) state.recent.clear();
  }

  async prepare(directory: Path, decisions: readonly Decision[], signal: AbortSignal): Promise<PreparedOffers> {
    const [state, paths] = [this.#state(), this.paths()];
    const { epoch } = this.#deps.rollouts.restore;
    const isShared = paths.some((root) => pathsOverlap(directory, root));
    const models = isShared ? await this.#models.within(directory, decisions, signal) : new Map<Path, ModelAtHome>();
    const commit = (isAfterEvent: boolean): void => {
      for (const path of new Set([...state.offers.paths.within(directory), ...models.keys()])) {
        const model = models.get(path);
        state.offers.set(path, model && { model, epoch, entries: new Map() });
        for (const { changedModels } of state.projections.values()) changedModels.add(path);
        if (!isAfterEvent || this.#isComplete(paths)) continue;
        state.recent.delete(path);
        state.recent.set(path, ++state.recentCount);
      }
    };
    return { models: [...models.keys()], commit };
  }

  async of(site: Site): Promise<SiteState> {
    const { rollouts, slices, closing, wakeRollouts } = this.#deps;
    const projection = this.#projectionOf(site);
    const { buckets, changedPolicies, changedModels } = projection;
    const isRestored = rollouts.restore.epoch !== undefined;
    if (!this.#isComplete(site.paths)) {
      wakeRollouts();
      return { isComplete: false, isRestored, changesAfter: (cursor) => this.#changesAfter(cursor, projection) };
    }
    rollouts.policies.refresh();
    // Another request of the site may do the same, so a path stays until its entry is current.
    while (changedPolicies.size + changedModels.size > 0) {
      const updatePolicy = (name: string): void => {
        buckets.set(entryKeys.policy(name), this.#policyEntry(name, projection));
        changedPolicies.delete(name);
      };
      const updateModel = (path: Path): void => {
        buckets.set(entryKeys.model(path), this.#modelEntry(path, projection));
        changedModels.delete(path);
      };
      await slices.forEach(changedPolicies, updatePolicy, closing);
      await slices.forEach(changedModels, updateModel, closing);
    }
    return { isComplete: true, isRestored, buckets };
  }

  #isComplete(paths: readonly Path[]): boolean {
    return paths.every((path) => this.#state().complete.includes(path));
  }

  #projectionOf(site: Site): Projection {
    const { projections, offers } = this.#state();
    const known = projections.get(site.name);
    if (known?.site.paths.join() === site.paths.join()) return known;
    const changedPolicies = new Set(this.#deps.rollouts.policies.rules.all().map(({ policy }) => policy.name));
    const projection = { site, buckets: new Buckets(), changedPolicies, changedModels: new Set(offers.keys()) };
    projection.buckets.set(entryKeys.paths, tagged({ key: entryKeys.paths, paths: [...site.paths] }));
    projections.set(site.name, projection);
    return projection;
  }

  /** A deleted model waits for the whole state, and so does everything after a restore. */
  #changesAfter(cursor: string, projection: Projection): { entries: HomeEntry[]; cursor: string } {
    const { id, recent } = this.#state();
    const [term, text] = cursor.split(" ");
    let last = term === id ? Number(text) : 0;
    const entries: HomeEntry[] = [];
    for (const [path, number] of this.#deps.rollouts.restore.epoch === undefined ? recent : []) {
      if (number <= last || entries.length >= homeStateLimits.entriesPerReply) continue;
      last = number;
      const entry = this.#modelEntry(path, projection);
      const policies = entry?.model?.policies.flatMap(({ name }) => this.#policyEntry(name, projection) ?? []) ?? [];
      if (entry !== undefined) entries.push(...policies, entry);
    }
    return { entries, cursor: `${id} ${last}` };
  }

  /** The patterns of a policy that the site gets. */
  #patternsFor(name: string, site: Site): string[] {
    const rule = this.#deps.rollouts.policies.rules.get(name);
    if (rule === undefined || !drivesSite(rule.policy, site.name)) return [];
    return rule.patterns
      .filter(({ base }) => site.paths.some((root) => pathsOverlap(base, root)))
      .map(({ text }) => text);
  }

  #policyEntry(name: string, { site }: Projection): HomeEntry | undefined {
    const { policy } = this.#deps.rollouts.policies.rules.get(name) ?? {};
    const match = this.#patternsFor(name, site);
    if (policy === undefined || match.length === 0) return undefined;
    const team = teamOfPolicy(policy);
    return tagged({ key: entryKeys.policy(name), ...defined({ team }), policy: forSite(policy, match) });
  }

  #modelEntry(path: Path, { site }: Projection): HomeEntry | undefined {
    const offer = this.#state().offers.get(path);
    const isShared = (each: { readonly path: Path }): boolean => site.paths.some((root) => isWithin(each.path, root));
    if (offer === undefined || !isShared(offer.model)) return undefined;
    const names = offer.model.rollouts.map(({ policy }) => policy.name);
    const policies = new Set(names.filter((name) => this.#patternsFor(name, site).length > 0));
    const model = modelForSite(offer.model, { site: site.name, isShared, policies, epoch: offer.epoch });
    if (model === undefined) return undefined;
    // The order of the fields is a part of the tag, so a change to it makes every site fetch its whole state again.
    const { epoch: _, paused, keepsCommits, hasTags, good, verdictTeams, ...first } = model;
    const last = defined({ epoch: tagOf(this.#deps.clusterId), paused, keepsCommits, hasTags, good, verdictTeams });
    const entry = tagged({ key: entryKeys.model(path), model: { ...first, ...last } });
    return offer.entries.getOrInsertComputed(entry.tag, () => entry);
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
