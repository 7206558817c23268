/**
 * Resolves the names of repositories for one engine. For a repository that was named at its start, `main` is the named
 * version, and listings show the files that were selected. Those come from their leased directory, so no outage affects
 * them. The name of an adapter keeps the version that it first had, because vLLM keys its prefix cache by that name, and
 * reads the adapter again while it serves. Every other name is resolved on each request, with the engine's permissions.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { getOrRequest } from "../../base/maps.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import {
  type HubSettings,
  hubRootsDefault,
  hubSettingsDefault,
  namesOrganization,
} from "../../base/models/hub-settings.ts";
import { formatHubUri, type HubRepository, isRepositoryNamePart } from "../../base/models/hub-uri.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { commitPattern, normalRevision, splitSpelledRevision } from "../../base/models/name.ts";
import { usable } from "../../base/models/published-files.ts";
import { selectFiles } from "../../base/models/selection.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { baseName, type Path, parsePath } from "../../base/path.ts";
import type { HeadpondClient, ResolvedModel } from "../../client/connect.ts";
import { HubMount } from "../../client/models/hub-mount.ts";
import { type FoundRevision, type HubLookup, ModelResolver } from "../../client/models/resolve.ts";
import type { Clock } from "../../io/clock.ts";
import { HubCommit } from "./commit.ts";
import { asHubAnswers, repositoryNotFound, revisionNotFound } from "./error.ts";
import { isAdapter } from "./fetched-weights.ts";
import { normalEndpoint } from "./hub-proxy.ts";
import { detachedCommit, type LocalFile, localCommit } from "./local-files.ts";
import { isTrustedPublisher, organizationNotFound } from "./publishers.ts";
import type { HubNotes } from "./verdicts.ts";

/** A version that an engine was started with. Of several versions of one repository, `main` is the first. */
export type NamedRepository = HubRepository & {
  readonly commit: string;
  /** The branches, tags or aliases that also lead to the commit. */
  readonly refs: readonly string[];
  /** The selected files on this machine. Absent if they must be read from the cluster. */
  readonly directory?: string | undefined;
  /** In place of `directory`: the selected files, which the mirror's host is loading and will link. */
  readonly loading?: Revision | undefined;
  /** Stands in for a `directory` that is released while the engine runs. It has copies of the small files, and links to the others. */
  readonly detached?: string | undefined;
  /** Where the cluster has the commit, and its own id of it. Absent if it does not come from there. */
  readonly source?: { readonly path: Path; readonly version: string } | undefined;
  readonly selection?: FileSelection | undefined;
};

/** The credentials with which the cluster is asked. */
export type EngineAccess = { readonly client: HeadpondClient; readonly hubToken: string | undefined };

/** `resolved` is what `acquireModel` takes for these files. */
export type ClusterCommit = { readonly commit: HubCommit; readonly resolved: ResolvedModel };

/** The commits that the moving names of adapters have for one engine. Its host keeps them for as long as that runs. */
export type AdapterVersions = {
  readonly commits: Map<string, string>;
  /** Follows each addition. */
  readonly save?: () => Promise<void>;
  /** Tells the user that the engine has asked again for a name that now means another version. */
  readonly onMoved: (note: string) => void;
};

export type EngineRepositoriesParts = {
  readonly named: readonly NamedRepository[];
  /** Overrides the masters' `hub.*` settings. */
  readonly hub?: Partial<HubSettings> | undefined;
  /** The Hub that the engine was configured to use. If the cluster's is another, that has other repositories by these names. */
  readonly ownEndpoint?: string | undefined;
  readonly adapters: AdapterVersions;
  readonly clock: Clock;
};

/** Clients wait ten seconds, and then use their cache. */
const call = { timeoutMs: 8000 };
/** Loaders test for many optional files. During an outage, only the first of those requests waits for the masters. */
const unselectedMs = 60_000;
/** The notes are optional, so a listing does not wait long for them. */
const notesTimeoutMs = 3000;
const commitsMax = 4096;
/** Moving names of adapters that one engine can load. */
const adapterNamesMax = 16_384;
const pickle = /\.(?:bin|pt|pth|ckpt)$/i;

export class EngineRepositories {
  readonly #deps: EngineRepositoriesParts;
  readonly #named: ReadonlyMap<string, readonly NamedRepository[]>;
  readonly #local = new Map<string, Promise<HubCommit<LocalFile>>>();
  readonly #loading = new Map<NamedRepository, HubCommit>();
  readonly #inCluster = new Map<string, Promise<ClusterCommit>>();
  readonly #unselected: BoundedMap<string, Promise<ClusterCommit | undefined>>;
  /** Commits that the engine has been given. It asks for their files next, even if the directory has changed by then. */
  readonly #announced = new BoundedMap<string, ClusterCommit>({ entriesMax: commitsMax });
  /** By the name of an adapter: the last version that it has moved to, as far as the user was told. */
  readonly #moves = new BoundedMap<string, string>({ entriesMax: commitsMax });
  readonly #notes = new BoundedMap<Path, HubNotes>({ entriesMax: commitsMax });
  readonly #noteRequests: BoundedMap<Path, Promise<void>>;
  /** Those of which the engine has a model of the cluster's own. */
  readonly #organizations = new BoundedMap<string, true>({ entriesMax: commitsMax });
  #settings: HubSettings | undefined;

  constructor(dependencies: EngineRepositoriesParts) {
    this.#deps = dependencies;
    this.#named = Map.groupBy(dependencies.named, (each) => keyOf(each));
    const expiry = { afterMs: unselectedMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#unselected = new BoundedMap({ entriesMax: commitsMax, expiry });
    this.#noteRequests = new BoundedMap({ entriesMax: commitsMax, expiry });
    for (const each of dependencies.named) if (each.source !== undefined) this.#noteSource(each, each.source.path);
  }

  /** Whether the engine's other models show that this name is the cluster's, and never means a Hub. */
  isOwn(repository: HubRepository): boolean {
    const isHandedBack = namesOrganization(this.#settings?.allow ?? [], repository.name);
    return !isHandedBack && this.#organizations.get(organizationOf(repository)) === true;
  }

  #noteSource(repository: HubRepository, path: Path): void {
    if (snapshotOf(path) === undefined) this.#organizations.set(organizationOf(repository), true);
  }

  versionsOf(repository: HubRepository): readonly NamedRepository[] {
    return this.#named.get(keyOf(repository)) ?? [];
  }

  named(repository: HubRepository, written: string): NamedRepository | undefined {
    const revision = normalRevision(written);
    const versions = this.versionsOf(repository);
    if (revision === "main") return versions[0];
    return versions.find(({ commit, refs }) => commit === revision || refs.includes(revision));
  }

  /** The files of a named version that are on this machine, if any. */
  local(named: NamedRepository): Promise<HubCommit<LocalFile>> | undefined {
    const same = this.versionsOf(named).filter(({ commit }) => commit === named.commit);
    const directories = same.flatMap(({ directory }) => directory ?? []);
    if (directories.length === 0) return undefined;
    const key = keyOf(named, named.commit);
    return getOrRequest(this.#local, key, () =>
      named.detached === undefined
        ? localCommit(named.commit, directories)
        : detachedCommit(named.commit, named.detached),
    );
  }

  /** The selected files of a named version that is being loaded. Needs no master. */
  loading(named: NamedRepository): HubCommit | undefined {
    const { loading, commit } = named;
    return loading && this.#loading.getOrInsertComputed(named, () => new HubCommit({ ...loading, commit }));
  }

  /** The files of a named version in the cluster: the selected ones, or else all that the selection does not forbid. */
  inCluster(named: NamedRepository, which: "selected" | "allowed", access: EngineAccess): Promise<ClusterCommit> {
    const key = `${which} ${keyOf(named, named.commit)}`;
    return getOrRequest(this.#inCluster, key, () => this.#list(named, which, access));
  }

  async #list(named: NamedRepository, which: "selected" | "allowed", access: EngineAccess): Promise<ClusterCommit> {
    const { source, commit, selection = {} } = named;
    if (source === undefined) throw revisionNotFound(named.name, commit);
    const isSnapshot = snapshotOf(source.path) !== undefined;
    const listed = await access.client.revision(source.path, isSnapshot ? "main" : source.version, call);
    const paths = listed.files.map(({ path }) => path);
    const wanted = new Set(which === "selected" ? selectFiles(paths, selection) : allowedFiles(paths, selection));
    const files = listed.files.filter(({ path }) => wanted.has(path));
    const resolved = {
      ...source,
      commit,
      source: isSnapshot ? "hub" : "cluster",
      isOverwritten: !listed.current,
    } as const;
    return { commit: new HubCommit({ ...listed, commit, files }), resolved };
  }

  /** For a file that the engine names although it was not selected. Undefined if the cluster cannot list the commit. */
  unselected(named: NamedRepository, access: EngineAccess): Promise<ClusterCommit | undefined> {
    const key = keyOf(named, named.commit);
    return this.#unselected.getOrInsertComputed(key, () =>
      this.inCluster(named, "allowed", access).catch(() => undefined),
    );
  }

  /** What the Hub says of the repository with this directory, such as its task. Empty if that cannot be learned now. */
  async notes(directory: Path, { client, hubToken: token }: EngineAccess): Promise<HubNotes> {
    const request = (): Promise<void> =>
      client.authorize(directory, { to: "names", token, orMount: true, timeoutMs: notesTimeoutMs }).then(
        (notes) => this.#notes.set(directory, notes),
        () => {},
      );
    if (!this.#notes.has(directory)) await this.#noteRequests.getOrInsertComputed(directory, request);
    return this.#notes.get(directory) ?? {};
  }

  /** Resolves a version that was not named. Throws the Hub's errors. */
  async resolve(repository: HubRepository, revision: string, access: EngineAccess): Promise<ClusterCommit> {
    if (!repository.name.split("/").every(isRepositoryNamePart)) throw repositoryNotFound(repository.name);
    const key = keyOf(repository, normalRevision(revision));
    const { commits, save } = this.#deps.adapters;
    const kept = commits.get(key);
    const known = kept === undefined ? this.#announced.get(key) : await this.resolve(repository, kept, access);
    if (known !== undefined) {
      // The engine is blocked meanwhile, so it must not wait for the masters.
      if (!commitPattern.test(revision)) this.#noteMove(repository, revision, known, access).catch(() => {});
      return known;
    }
    const found = await this.#lookUp(repository, revision, access);
    const { commit, files } = found.commit;
    if (!isAdapter(files)) return found;
    // Another request has been faster.
    if (commits.has(key)) return this.resolve(repository, revision, access);
    const written = splitSpelledRevision(repository)?.revision ?? normalRevision(revision);
    if (commitPattern.test(written) || written === baseName(found.resolved.path)) {
      this.#announced.set(key, found);
      return found;
    }
    if (commits.size >= adapterNamesMax) {
      const remedy = `name the version of ${repository.name}, or restart the engine`;
      throw new HeadpondError("invalid", `this engine has ${adapterNamesMax} adapters under moving names: ${remedy}`);
    }
    commits.set(key, commit);
    await save?.();
    return found;
  }

  async #noteMove(repository: HubRepository, revision: string, kept: ClusterCommit, access: EngineAccess) {
    const key = keyOf(repository, normalRevision(revision));
    const { commit } = (await this.#lookUp(repository, revision, access)).commit;
    if (commit === kept.commit.commit || commit === this.#moves.get(key)) return;
    this.#moves.set(key, commit);
    const { name } = splitSpelledRevision(repository)?.repository ?? repository;
    const stays = `the adapter ${repository.name} stays at commit ${kept.commit.commit.slice(0, 12)} in this engine`;
    this.#deps.adapters.onMoved(`${stays}: to get its present version, load ${name}.at.${commit}`);
  }

  async #lookUp(repository: HubRepository, revision: string, access: EngineAccess): Promise<ClusterCommit> {
    try {
      const found = await this.#find(repository, revision, access);
      if (found === undefined) throw repositoryNotFound(repository.name);
      const { listed = await access.client.revision(found.path, "main", call), ...located } = found;
      const commit = new HubCommit({ ...usable(listed), commit: found.commit }, found.source === "hub");
      const answer = { commit, resolved: { ...located, version: listed.commit } };
      this.#announced.set(keyOf(repository, found.commit), answer);
      this.#noteSource(repository, listed.path);
      return answer;
    } catch (error) {
      throw asHubAnswers(error, repository.name);
    }
  }

  /** If the Hub cannot be asked, the publishers of the engine's own kernels count as trusted, as they do offline. */
  async isTrustedPublisher(name: string, { client }: EngineAccess): Promise<boolean> {
    try {
      const settings = await this.#hubSettings(client);
      if (!this.#asksHub(settings)) throw organizationNotFound(name);
      return await isTrustedPublisher(client, new HubMount(client, settings, call), name);
    } catch (error) {
      if (this.#deps.named.some((each) => each.kind === "kernel" && each.name.startsWith(`${name}/`))) return true;
      throw error;
    }
  }

  async #find(
    repository: HubRepository,
    revision: string,
    { client, hubToken }: EngineAccess,
  ): Promise<FoundRevision | undefined> {
    const settings = await this.#hubSettings(client);
    const mount = new HubMount(client, settings, call);
    const options = { ...call, hub: settings, hubToken };
    const hub: HubLookup = {
      directory: () => mount.directory(repository),
      snapshot: async () => {
        // Libraries still use names such as `gpt2`, which commands refuse.
        if (!repository.name.includes("/")) return mount.snapshot(repository, revision);
        const { path, commit } = await client
          .resolveModel(formatHubUri({ repository, revision }), options)
          .catch((error: unknown) => {
            throw isHeadpondError(error, "invalid") ? revisionNotFound(repository.name, revision) : error;
          });
        return commit === undefined ? undefined : { directory: path, commit };
      },
    };
    const roots = { ...hubRootsDefault, model: settings.root };
    const rootOf = (kind: HubRepository["kind"]): Path => parsePath(roots[kind]);
    // The engine's own Hub must not answer for a reserved name either.
    const own = { ...hub, snapshot: async () => undefined };
    if (!this.#asksHub(settings)) return new ModelResolver({ client, rootOf, call }).find(repository, revision, own);
    const vacant = (snapshot: Path, name: string) =>
      client.vacantDirectory(snapshot, name, { ...call, token: hubToken });
    return new ModelResolver({ client, rootOf, hub: { ...hub, vacant }, call }).find(repository, revision);
  }

  #asksHub({ endpoint }: HubSettings): boolean {
    const { ownEndpoint = endpoint } = this.#deps;
    return endpoint !== "off" && normalEndpoint(ownEndpoint) === normalEndpoint(endpoint);
  }

  async #hubSettings(client: HeadpondClient): Promise<HubSettings> {
    this.#settings ??= { ...hubSettingsDefault, ...(await client.serverInfo(call)).hub, ...this.#deps.hub };
    return this.#settings;
  }
}

function organizationOf({ kind, name }: HubRepository): string {
  return `${kind} ${name.toLowerCase().split("/")[0]}`;
}

/** Those that an engine may ask for by name. The format `safetensors` promises that no pickle is loaded. */
function allowedFiles(paths: readonly string[], { include = [], exclude = [], weights }: FileSelection): string[] {
  const allowed = selectFiles(paths, { exclude });
  if (weights?.startsWith("safetensors") !== true) return allowed;
  const included = new Set(selectFiles(allowed, { include }));
  return allowed.filter((path) => !pickle.test(path) || included.has(path));
}

/** The Hub ignores the case of names. */
function keyOf({ kind, name }: HubRepository, commit = ""): string {
  return `${kind} ${name.toLowerCase()}@${commit}`;
}
