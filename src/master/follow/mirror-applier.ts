/**
 * Makes a site's policies, versions and aliases match its copy of home's state. Every step is idempotent, and a new
 * leader repeats them all. It lists versions, and creates and removes names. Only rollout/follow.ts moves a name. Paths
 * that home does not serve, and the site's own aliases, are never changed.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, ignoring, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { type Alias, mainName, splitAlias } from "../../base/models/aliases.ts";
import type { HomeModel, HomeVersion } from "../../base/models/home-state.ts";
import { isHubRefusal } from "../../base/models/hub-errors.ts";
import { directoryOfRepository, refPath, repositoryOfDirectory, snapshotOf } from "../../base/models/hub-layout.ts";
import { homeOwner } from "../../base/models/policies.ts";
import { mainAttribute } from "../../base/models/version-names.ts";
import { baseName, joinPath, type Path, parsePath, pathsOverlap, relativePath, rootPath } from "../../base/path.ts";
import { PathPattern } from "../../base/path-pattern.ts";
import { backticked } from "../../base/shell.ts";
import type { Clock } from "../../io/clock.ts";
import { keyOf } from "../../namespace/registry.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";
import type { StoreRefresh } from "../hooks/store-refresh.ts";
import type { Leadership } from "../leader/leadership.ts";
import { homeCommitsAttribute, keepsCommits, keepsCommitsAttribute, withHomeCommits } from "../models/commits.ts";
import type { Revisions } from "../models/revisions.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import { entryKeys, type HomeMirror } from "../policies/home-mirror.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import { mirroredName } from "../rollout/orders.ts";
import { isDrivenByHome } from "../rollout/site-names.ts";
import { pathOf, withoutVersion } from "../rollout/state.ts";
import { type UnderStores } from "../state/under-stores.ts";
import { ownContext } from "./own-context.ts";

export type MirrorApplierDependencies = {
  readonly mirror: HomeMirror;
  readonly rollouts: Pick<Rollouts, "policies" | "versions">;
  readonly aliases: AliasStore;
  readonly refresh: Pick<StoreRefresh, "refresh">;
  readonly revisions: Pick<Revisions, "find" | "adopt" | "equate">;
  readonly stores: Pick<UnderStores, "of">;
  readonly leadership: Pick<Leadership, "namespace" | "proposer" | "statFresh" | "mountOf">;
  readonly hubRoot: Path;
  readonly handlers: () => Handlers<MasterMethods>;
  readonly clock: Clock;
};

export class MirrorApplier {
  readonly #deps: MirrorApplierDependencies;

  constructor(dependencies: MirrorApplierDependencies) {
    this.#deps = dependencies;
  }

  /** Applies what it can, then throws the first failure. */
  async applyPolicies(): Promise<void> {
    const { mirror, rollouts } = this.#deps;
    const namesAtHome = (): string[] => mirror.entries.all("policy ").flatMap(({ policy }) => policy?.name ?? []);
    const present = rollouts.policies.rules.all();
    const kept = new Set(namesAtHome().map(mirroredName));
    for (const { policy } of present) {
      if (policy.owner === homeOwner && !kept.has(policy.name)) await rollouts.policies.remove(policy.name);
    }
    let failure: HeadpondError | undefined;
    for (const name of namesAtHome()) {
      await this.applyPolicy(name).catch((error: unknown) => {
        failure ??= toHeadpondError(error);
      });
    }
    if (failure !== undefined) throw failure;
  }

  /** Sets or removes the copy of one policy, by its name at home. */
  async applyPolicy(name: string): Promise<void> {
    const { mirror, rollouts } = this.#deps;
    const served = mirror.paths.filter((path) => mirror.covers(path));
    const isServed = (pattern: string): boolean => {
      const { base } = PathPattern.parse(pattern, rootPath);
      return served.some((root) => pathsOverlap(base, root));
    };
    const local = mirroredName(name);
    const present = rollouts.policies.get(local);
    const { policy: atHome, team } = mirror.entries.get(entryKeys.policy(name)) ?? {};
    const match = atHome?.match.filter(isServed) ?? [];
    if (atHome === undefined || match.length === 0) {
      if (present?.owner === homeOwner) await rollouts.policies.remove(local);
      return;
    }
    if (present !== undefined && present.owner !== homeOwner)
      throw new HeadpondError("already-exists", `this site has its own policy ${local}: rename it`);
    const { name: _name, version: _version, changedMs: _ms, changedBy, ...policy } = atHome;
    await rollouts.policies.set(local, { ...policy, ...defined({ team }), match, owner: homeOwner }, changedBy);
  }

  /** Applies what it can, then throws the first failure. Skips a model that home does not serve here. */
  async applyModel(model: HomeModel, signal: AbortSignal): Promise<void> {
    const { mirror } = this.#deps;
    if (!mirror.covers(model.path)) {
      if (mirror.isOwnStore(model.path)) await this.#removeNames(model.path);
      return;
    }
    let failure: HeadpondError | undefined;
    const unreachable = new Set<Path>();
    if (model.isFromHub === true && model.versions.length === 0) await this.#nameCommits(model.path, model);
    for (const version of model.versions) {
      try {
        await this.#publish(model, version, signal);
      } catch (thrown) {
        const error = toHeadpondError(thrown);
        failure ??= error;
        // A version that is gone or has changed at home is the same there, so its aliases are still created.
        if (!isHeadpondError(error, "not-found", "version-mismatch")) unreachable.add(version.path);
      }
    }
    signal.throwIfAborted();
    let refusal: HeadpondError | undefined;
    for (const alias of [...model.aliases, ...this.#mainOf(model)]) {
      try {
        this.#requireServed(alias.target.path);
        if (!unreachable.has(alias.target.path)) await this.#create(alias);
      } catch (thrown) {
        refusal ??= toHeadpondError(thrown);
      }
    }
    if (model.held === undefined)
      await this.#removeNames(model.path, [mainName, ...model.aliases.map(({ path }) => splitAlias(path).name)]);
    const isHeld = model.held?.includes(mainName) === true && this.#recordedMain(model) !== undefined;
    if (model.main !== undefined && unreachable.size === 0 && !isHeld)
      await this.#setAttribute(model.path, mainAttribute, model.main);
    if (failure !== undefined) throw failure;
    if (model.versions.some(({ commit, listing }) => commit !== listing)) await this.#learnAccess(model.path, signal);
    await this.#learnVacancy(model.path);
    if (refusal !== undefined) throw refusal;
  }

  /** Looks up the directories that would hide a Hub repository, so that its bare name resolves without home. */
  async #learnVacancy(path: Path): Promise<void> {
    const { mirror, leadership, hubRoot } = this.#deps;
    const repository = repositoryOfDirectory(baseName(path));
    if (repository?.kind !== "model") return;
    for (const name of [repository.name, directoryOfRepository(repository)]) {
      const directory = parsePath(`${hubRoot}/${name}`);
      if (!mirror.covers(directory)) continue;
      await leadership.statFresh(directory).catch(ignoring("not-found", "not-a-directory"));
    }
  }

  /** Records whether a Hub repository is public, so that its first pod can start while home is unreachable. */
  async #learnAccess(path: Path, signal: AbortSignal): Promise<void> {
    try {
      await this.#deps.handlers().authorize({ path, to: "names" }, ownContext(this.#deps.clock, signal));
    } catch (error) {
      if (!isHubRefusal(error)) throw error;
    }
  }

  /** Removes home's policies and the copy of its state. The aliases stay, as this cluster's own. */
  async release(): Promise<boolean> {
    const { entries, paths } = this.#deps.mirror;
    const { formerPaths: key } = entryKeys;
    if (paths.length > 0) await entries.change(key, () => ({ key, tag: "left", paths: [...paths] }));
    const copied = entries.all().filter((entry) => entry.key !== key);
    for (const entry of copied) await entries.change(entry.key, () => undefined);
    await this.applyPolicies();
    return copied.length > 0;
  }

  /** Removes home's names of the models that it no longer has. */
  async removeOrphans(): Promise<void> {
    const { aliases, mirror } = this.#deps;
    for (const { series, isFromHome } of aliases.names.all()) {
      if (isFromHome === true && mirror.covers(series) && mirror.model(series) === undefined)
        await this.#removeNames(series);
    }
  }

  async #removeNames(series: Path, except: readonly string[] = []): Promise<void> {
    const { names } = this.#deps.aliases;
    for (const state of names.of(series).filter(({ name }) => !except.includes(name))) {
      await names.change(state, (now) => (now.isFromHome === true ? withoutVersion(now) : now));
    }
  }

  /** A new name has nothing else to serve. Throws `already-exists` if the site has its own alias of that name. */
  async #create({ path, target, history }: Omit<Alias, "version">): Promise<void> {
    await this.#deps.aliases.names.change(splitAlias(path), (now) => {
      if (now.serving === undefined) return { ...now, serving: target, next: undefined, history, isFromHome: true };
      if (now.isFromHome === true) return now;
      const remedy = `run ${backticked`headpond alias rm ${path}`} here to follow home's`;
      throw new HeadpondError("already-exists", `this site has its own alias ${path}: ${remedy}`);
    });
  }

  /** Once a policy drives `main`, it becomes a name like the others, and starts at what it has meant so far. */
  #mainOf(model: HomeModel): Omit<Alias, "version">[] {
    const { rollouts, leadership } = this.#deps;
    const present = [this.#recordedMain(model) ?? [], model.main ?? []]
      .flat()
      .map((name) => joinPath(model.path, name))
      .find((path) => leadership.namespace.find(path) !== undefined);
    if (present === undefined || !isDrivenByHome(present, rollouts.policies.rules.above(present)))
      return [model.mainAlias ?? []].flat();
    const commit = rollouts.versions.of(model.path).findLast(({ path }) => path === present)?.commit;
    return [
      {
        path: pathOf({ series: model.path, name: mainName }),
        target: { path: present, ...defined({ commit }) },
        history: [],
      },
    ];
  }

  #recordedMain({ path }: HomeModel): string | undefined {
    return this.#deps.leadership.namespace.find(path)?.attributes[mainAttribute];
  }

  /** Lists the version at home now, unless the site knows its commit, and records it as published. */
  async #publish(
    model: HomeModel,
    { path, commit, contents, isOverwritten = false }: HomeVersion,
    signal: AbortSignal,
  ): Promise<void> {
    const { rollouts, refresh, revisions, leadership } = this.#deps;
    const { namespace } = leadership;
    this.#requireServed(path);
    await this.#nameCommits(path, model);
    if (path === model.path) {
      if (model.keepsCommits === true && namespace.find(path) === undefined) await leadership.statFresh(path);
      await this.#setAttribute(path, keepsCommitsAttribute, model.keepsCommits === true ? "true" : undefined);
    }
    const directory = namespace.find(path);
    const known = directory === undefined ? [] : namespace.revisions(directory.inodeId);
    const recent = path === model.path || isOverwritten ? known : known.slice(-1);
    if (!recent.some((revision) => revision.commit === commit)) {
      // In the Hub's layout, a file beside the commits says what `main` means.
      const refs = snapshotOf(path) ? [{ path: refPath(model.path, "main") as Path, isTree: false }] : [];
      await refresh.refresh([{ path, isTree: true }, ...refs]);
      if ((await revisions.find(path, "main", signal)).commit !== commit)
        await this.#listEarlier(path, commit, isOverwritten, signal);
    }
    if (contents !== undefined) await revisions.equate(path, commit, contents);
    await rollouts.versions.published(model.path, path, commit);
  }

  async #listEarlier(path: Path, commit: string, isOffered: boolean, signal: AbortSignal): Promise<void> {
    const { leadership, stores, revisions } = this.#deps;
    const mount = isOffered || keepsCommits(path, leadership) ? leadership.mountOf(path) : undefined;
    const listed = mount && (await (await stores.of(mount)).listCommit?.(keyOf(mount, path), commit, { signal }));
    if (mount === undefined || listed === undefined) {
      const why = "it was overwritten at home before this site could list it";
      throw new HeadpondError("version-mismatch", `commit ${commit} of ${path} is unavailable: ${why}`);
    }
    const files = listed.map((file) => ({
      ...file,
      mountId: mount.id,
      path: relativePath(joinPath(mount.path, file.key), path),
    }));
    await revisions.adopt(path, commit, files);
  }

  /** Gives a directory the commits that it has at home, where they are not the digests of its files. */
  async #nameCommits(path: Path, { versions, isFromHub }: HomeModel): Promise<void> {
    const { leadership } = this.#deps;
    const own = versions.filter((version) => version.path === path);
    const isDigest = isFromHub !== true && !snapshotOf(path) && own.every(({ commit, listing }) => commit === listing);
    const known = leadership.namespace.find(path);
    if (isDigest && known?.attributes[homeCommitsAttribute] === undefined) return;
    const { attributes } = known ?? (await leadership.statFresh(path));
    const value = isDigest ? undefined : withHomeCommits(attributes[homeCommitsAttribute], own);
    await this.#setAttribute(path, homeCommitsAttribute, value);
  }

  #requireServed(path: Path): void {
    if (this.#deps.mirror.covers(path)) return;
    throw new HeadpondError("unavailable", `${path} is not mounted from home at this site: see \`headpond sites\``);
  }

  async #setAttribute(path: Path, name: string, value: string | undefined): Promise<void> {
    const { namespace, proposer } = this.#deps.leadership;
    if (namespace.find(path)?.attributes[name] === value) return;
    const change = value === undefined ? { set: {}, remove: [name] } : { set: { [name]: value }, remove: [] };
    await proposer.propose({ kind: "set-attributes", path, ...change, timeMs: proposer.nowMs() });
  }
}
