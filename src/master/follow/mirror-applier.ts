/**
 * Makes a site's policies, versions and aliases match its copy of home's state. Every step is idempotent, and a new
 * leader repeats them all. An alias moves only after the site has listed its target, so a link that fails in between
 * leaves the old target in place.
 */

import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { type Alias, type ModelVersion, splitAlias } from "../../base/models/aliases.ts";
import type { HomeModel, HomeVersion } from "../../base/models/home-state.ts";
import { homeOwner } from "../../base/models/policies.ts";
import { mainAttribute } from "../../base/models/version-names.ts";
import { type Path, parentPath } from "../../base/path.ts";
import type { StoreRefresh } from "../hooks/store-refresh.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { Revisions } from "../models/revisions.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { Automation } from "../policies/automation.ts";
import { type HomeMirror, mirroredName } from "../policies/home-mirror.ts";

export type MirrorApplierDependencies = {
  readonly mirror: HomeMirror;
  readonly automation: Pick<Automation, "policies" | "versions">;
  readonly aliases: AliasStore;
  readonly refresh: Pick<StoreRefresh, "look">;
  readonly revisions: Pick<Revisions, "find">;
  readonly leadership: Pick<Leadership, "namespace" | "proposer" | "mountOf">;
};

export class MirrorApplier {
  readonly #deps: MirrorApplierDependencies;

  constructor(dependencies: MirrorApplierDependencies) {
    this.#deps = dependencies;
  }

  /** Applies what it can, then throws the first failure. */
  async applyPolicies(): Promise<void> {
    const { mirror, automation } = this.#deps;
    const wanted = mirror.entries.all("policy ").flatMap(({ policy }) => policy ?? []);
    const names = new Set(wanted.map(({ name }) => mirroredName(name)));
    for (const { policy } of automation.policies.rules()) {
      if (policy.owner === homeOwner && !names.has(policy.name)) await automation.policies.remove(policy.name);
    }
    let failure: HeadpondError | undefined;
    for (const { name, version: _version, changedMs: _ms, changedBy, ...policy } of wanted) {
      const local = mirroredName(name);
      try {
        const present = automation.policies.get(local);
        if (present !== undefined && present.owner !== homeOwner) {
          throw new HeadpondError("already-exists", `this site has its own policy ${local}: rename it`);
        }
        await automation.policies.set(local, { ...policy, owner: homeOwner }, changedBy);
      } catch (error) {
        failure ??= toHeadpondError(error);
      }
    }
    if (failure !== undefined) throw failure;
  }

  /** Applies what it can, then throws the first failure. */
  async applyModel(model: HomeModel, signal: AbortSignal): Promise<void> {
    const { aliases } = this.#deps;
    let failure: HeadpondError | undefined;
    const unreachable = new Set<Path>();
    for (const version of model.versions) {
      await this.#publish(model.path, version, signal).catch((thrown: unknown) => {
        const error = toHeadpondError(thrown);
        failure ??= error;
        // A version that is gone or has changed at home is the same there, so its aliases still follow.
        if (!isHeadpondError(error, "not-found", "version-mismatch")) unreachable.add(version.path);
      });
    }
    signal.throwIfAborted();
    for (const alias of model.aliases) {
      if (!unreachable.has(alias.target.path)) await aliases.mirror(alias.path, this.#local(alias, model));
    }
    await this.removeAliases(model.path, model.aliases);
    if (model.main !== undefined && unreachable.size === 0) await this.#setMain(model.path, model.main);
    if (failure !== undefined) throw failure;
  }

  async removeAliases(series: Path, except: readonly Alias[] = []): Promise<void> {
    const { aliases } = this.#deps;
    for (const { path } of aliases.of(series)) {
      const isOwn = splitAlias(path).series === series;
      if (isOwn && !except.some((alias) => alias.path === path)) await aliases.mirror(path, undefined);
    }
  }

  /** Lists the version at home now, unless the site knows its commit, and records it as published. */
  async #publish(series: Path, { path, listing }: HomeVersion, signal: AbortSignal): Promise<void> {
    const { automation, refresh, revisions, leadership } = this.#deps;
    const { namespace } = leadership;
    const directory = namespace.find(path);
    const known = directory === undefined ? [] : namespace.revisions(directory.inodeId);
    const recent = path === series ? known : known.slice(-1);
    if (!recent.some(({ commit }) => commit === listing)) {
      if (leadership.mountOf(path) === undefined && leadership.mountOf(parentPath(path) ?? path) === undefined) {
        throw new HeadpondError("unavailable", `${path} is not mounted at this site yet`);
      }
      await refresh.look([{ path, isTree: true }]);
      const { commit } = await revisions.find(path, "main", signal);
      if (commit !== listing) {
        const why = "it was overwritten at home before this site could list it";
        throw new HeadpondError("version-mismatch", `commit ${listing} of ${path} is unavailable: ${why}`);
      }
    }
    await automation.versions.published(series, path, listing);
  }

  #local(alias: Alias, { versions }: HomeModel): Alias {
    const local = (version: ModelVersion): ModelVersion => {
      const listed = versions.find(({ path, commit }) => path === version.path && commit === version.commit);
      return listed === undefined ? version : { path: version.path, commit: listed.listing };
    };
    return { ...alias, target: local(alias.target) };
  }

  async #setMain(series: Path, main: string): Promise<void> {
    const { namespace, proposer } = this.#deps.leadership;
    if (namespace.find(series)?.attributes[mainAttribute] === main) return;
    const set = { [mainAttribute]: main };
    await proposer.propose({ kind: "set-attributes", path: series, set, remove: [], timeMs: proposer.nowMs() });
  }
}
