/**
 * The Hub mirror's repositories and commits. client/models/resolve.ts decides what a name means; this file caches the
 * immutable commits, hides repositories from callers that may not read them, and answers with the Hub's errors.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { isHeadpondError, isOutage } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { withCurrentIds } from "../../base/models/current-ids.ts";
import { repositoryOfDirectory } from "../../base/models/hub-layout.ts";
import { hubRootsDefault } from "../../base/models/hub-settings.ts";
import { formatHubUri, withoutOrganisation } from "../../base/models/hub-uri.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { commitPattern, splitSpelledRevision } from "../../base/models/name.ts";
import { baseName, isWithin, type Path, parsePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { attributedNames } from "../../client/models/named-commits.ts";
import { type HubLookup, isAbsent, ModelResolver } from "../../client/models/resolve.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { GatewayCaller } from "../gateway-callers.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { HubCommit, type HubFile } from "./commit.ts";
import { asHubAnswers, HubError, repositoryNeedsToken, repositoryNotFound } from "./error.ts";
import type { HubOrigin } from "./origin.ts";
import type { Repository, RepositoryKind } from "./routes.ts";
import type { HubCaller, HubNotes, HubVerdicts } from "./verdicts.ts";

/** The root directory of each kind of repository. */
export type HubRoots = Readonly<Record<RepositoryKind, string>>;

export type HubRepositoriesLimits = {
  /** Maximum files and directories in all cached commits. */
  readonly entriesMax: number;
  /** Timeout of a request to the masters. Clients have no timeout of their own here. */
  readonly metadataTimeoutMs: number;
  /** Timeout of the first request for a repository, which lists its store and has no cached fallback. */
  readonly firstListingMs: number;
  /** How often the ids of a cached commit's files are checked, and how long a request waits for that. */
  readonly recheckMs: number;
  readonly recheckWaitMs: number;
};

const defaultLimits: HubRepositoriesLimits = {
  entriesMax: 200_000,
  metadataTimeoutMs: 5000,
  firstListingMs: 60_000,
  recheckMs: 30_000,
  recheckWaitMs: 500,
};
const foundMax = 100_000;

/** A caller's identity in this cluster, and its Hub token if any. */
export type MirrorCaller = HubCaller & { readonly identity: GatewayCaller };

/** A lookup in flight, and the next one, which later requests share. */
type Lookup = { readonly answer: Promise<HubCommit>; next: Promise<HubCommit> | undefined };

export class HubRepositories {
  readonly #client: HeadpondClient;
  readonly #clock: Clock;
  readonly #roots: Readonly<Record<RepositoryKind, Path>>;
  readonly #limits: HubRepositoriesLimits;
  readonly #resolver: ModelResolver;
  readonly #origin: HubOrigin | undefined;
  readonly #verdicts: HubVerdicts;
  /** Directories that have been listed before. */
  readonly #found = new Set<Path>();
  /** By directory and commit. */
  readonly #commits: BoundedMap<string, HubCommit>;
  readonly #checkedMs = new WeakMap<HubCommit, number>();
  /** Lookups in flight. All readers of a model tend to start at once. */
  readonly #lookups = new Map<string, Lookup>();

  constructor(parts: {
    readonly client: HeadpondClient;
    readonly clock: Clock;
    readonly roots?: Partial<HubRoots> | undefined;
    /** If absent, only mounted repositories exist. */
    readonly origin?: HubOrigin | undefined;
    readonly verdicts: HubVerdicts;
    readonly limits?: Partial<HubRepositoriesLimits> | undefined;
  }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
    this.#origin = parts.origin;
    this.#verdicts = parts.verdicts;
    const roots = { ...hubRootsDefault, ...parts.roots };
    this.#roots = {
      model: parsePath(roots.model),
      dataset: parsePath(roots.dataset),
      space: parsePath(roots.space),
      kernel: parsePath(roots.kernel),
    };
    this.#limits = { ...defaultLimits, ...parts.limits };
    const max = this.#limits.entriesMax;
    // The newest commit is cached however large it is, because its pages are requested next.
    this.#commits = new BoundedMap({
      entriesMax: Infinity,
      weight: { max, of: ({ weight }) => Math.min(weight, max) },
    });
    this.#resolver = new ModelResolver({
      client: parts.client,
      rootOf: (kind) => this.#roots[kind],
      call: { timeoutMs: this.#limits.metadataTimeoutMs },
      list: (directory, revision) => this.#revision(directory, revision),
      mountOf: (directory) => parts.verdicts.mountOf(directory),
    });
  }

  /**
   * Resolves and authorizes a revision; the only way to get a repository's files. Throws `RepoNotFound` (also if the
   * caller may not read it), `RevisionNotFound`, or the Hub's own error for a repository from the Hub.
   */
  async commit(repository: Repository, revision: string, caller: MirrorCaller): Promise<HubCommit> {
    const find = async (): Promise<HubCommit> =>
      caller.identity.isLimited
        ? this.#readable(repository, revision, caller)
        : this.#commit(repository, revision, caller.token);
    const commit = await find().catch(async (error: unknown) => {
      if (!(await this.#presentToken(repository, caller, error))) throw withTokenHint(error, caller);
      return find();
    });
    await this.notes(repository, commit, caller);
    return commit;
  }

  /** The cluster may be unable to see a repository without the caller's token. Returns whether to look it up again. */
  async #presentToken(repository: Repository, caller: MirrorCaller, failure: unknown): Promise<boolean> {
    const origin = this.#origin;
    const error = asHubAnswers(failure, repository.name);
    const isHidden = error instanceof HubError && (error.code === "RepoNotFound" || error.code === "GatedRepo");
    if (origin === undefined || caller.token === undefined || !isHidden) return false;
    const directory = origin.directory(repository);
    if (!caller.identity.mayDo("read", directory) || !(await origin.isOpen(repository))) return false;
    const access = { token: caller.token, to: "bytes" } as const;
    this.#verdicts.forget(directory, access);
    await this.#verdicts.authorize(directory, repository.name, access);
    return true;
  }

  /** After the Hub refused a download: a new leader does not have the caller's token yet. */
  forgetVerdict({ directory }: HubCommit, { token }: MirrorCaller): void {
    this.#verdicts.forget(directory, { token, to: "bytes" });
  }

  /** Lists the Hub's own branches and tags, if this mirror resolves them. */
  async hubRefs(
    repository: Repository,
    { directory, isOfHub }: HubCommit,
    { token }: MirrorCaller,
  ): ReturnType<HeadpondClient["hubRefs"]> {
    if (!isOfHub || this.#origin === undefined) return [];
    const isPulled = isWithin(directory, this.#origin.directory(repository));
    const uri = formatHubUri({ repository, revision: undefined });
    if (!isPulled && (await this.#verdicts.mountOf(directory))?.uri.replace(/@.*$/s, "") !== uri) return [];
    return this.#client
      .hubRefs(directory, { token, timeoutMs: this.#limits.metadataTimeoutMs })
      .catch((error: unknown) => {
        if (isOutage(error)) return [];
        throw asHubAnswers(error, repository.name);
      });
  }

  /** Returns the Hub's metadata, if the repository comes from the Hub. */
  async notes({ name }: Repository, { directory, isOfHub }: HubCommit, caller: MirrorCaller): Promise<HubNotes> {
    if (!isOfHub) return {};
    return this.#verdicts.authorize(directory, name, caller).catch((error: unknown) => {
      throw withTokenHint(error, caller);
    });
  }

  async #readable(repository: Repository, revision: string, { identity, token }: MirrorCaller): Promise<HubCommit> {
    const mayRead = (path: Path): boolean => identity.mayDo("read", path);
    const hidden = (): HubError =>
      identity.isAnonymous ? repositoryNeedsToken(repository.name) : repositoryNotFound(repository.name);
    const meant = [repository, splitSpelledRevision(repository)?.repository ?? []].flat();
    const shown = meant.flatMap((each) => [this.directory(each), this.#resolver.cacheDirectory(each)]);
    const candidates = this.#origin === undefined ? shown : [...shown, this.#origin.directory(repository)];
    // A caller that may read none of the candidates must not start a lookup, which could reach the Hub.
    if (!candidates.some(mayRead)) throw hidden();
    try {
      const commit = await this.#commit(repository, revision, token);
      // A commit names every file, so none can be left out.
      if (mayRead(commit.directory)) return await identity.requireWhole(commit.directory).then(() => commit);
    } catch (error) {
      if (!(error instanceof HubError)) throw error;
      // An error such as a missing revision would reveal that the repository exists.
      const unreadable = shown.filter((path) => !mayRead(path));
      const secrets = await Promise.all(unreadable.map((path) => this.#status(path)));
      const isSecret = secrets.some((status) => status !== undefined);
      if (!isSecret && !(identity.isAnonymous && error.code === "RepoNotFound")) throw error;
    }
    throw hidden();
  }

  #commit(repository: Repository, revision: string, token: string | undefined): Promise<HubCommit> | HubCommit {
    const directory = this.directory(repository);
    const key = `${directory}@${revision}`;
    const load = (): Promise<HubCommit> => this.#load(repository, directory, revision, token);
    // The Hub's answer depends on the token.
    const lookup = token === undefined ? key : `${digestHex("sha256", token)} ${key}`;
    if (!commitPattern.test(revision)) return this.#join(lookup, load, false);
    const known = this.#commits.touch(key);
    if (known === undefined) return this.#join(lookup, load, true);
    const isDue = this.#clock.monotonicMs() - (this.#checkedMs.get(known) ?? 0) >= this.#limits.recheckMs;
    return isDue ? this.#rechecked(key, known, this.#join(lookup, load, true)) : known;
  }

  /** A cached commit is also served without a master, and after the masters have dropped it. */
  async #rechecked(key: string, known: HubCommit, lookup: Promise<HubCommit>): Promise<HubCommit> {
    using timeout = timeoutSignal(this.#clock, this.#limits.recheckWaitMs);
    await untilAborted(lookup, timeout.signal).catch(() => {});
    this.#checkedMs.set(known, this.#clock.monotonicMs());
    return this.#commits.get(key) ?? known;
  }

  /** Whether `file` can be read: it is the current version of its path, or a worker caches the old version. */
  async isServable(file: HubFile): Promise<boolean> {
    const options = { timeoutMs: this.#limits.metadataTimeoutMs };
    const { id, mountId, etag, sizeBytes } = file.file;
    const orAbsent = (error: unknown): undefined => {
      if (!isAbsent(error)) throw error;
      return undefined;
    };
    try {
      // The holders come first, because they are also known while no master is reachable.
      const holders = await this.#client.holders(id, options).catch(orAbsent);
      if (holders !== undefined && holders.length > 0) return true;
      const status = await this.#client.stat(file.file.path, options).catch(orAbsent);
      // Compare by ETag, because a new file version may have the same content.
      if (status?.etag === etag && status.sizeBytes === sizeBytes) return true;
      if (holders === undefined) return false;
      // Objects below a store root are immutable, whichever revision the mount has now.
      const mounts = await this.#client.mounts(options);
      return mounts.some((mount) => mount.id === mountId && mount.root !== undefined);
    } catch (error) {
      if (isOutage(error)) return true;
      throw error;
    }
  }

  /** Syncs the repository now, regardless of the mount's interval, because a file was replaced in its store. */
  async resync(repository: Repository): Promise<void> {
    const signal = AbortSignal.timeout(this.#limits.metadataTimeoutMs);
    try {
      for await (const _ of this.#client.sync(this.directory(repository), {
        recursive: true,
        isAutomatic: true,
        signal,
      }));
    } catch (error) {
      if (!signal.aborted && !isOutage(error) && !isAbsent(error)) throw error;
    }
  }

  /** Lists the revision names set by attributes. */
  async tags(repository: Repository): Promise<readonly { readonly name: string; readonly commit: string }[]> {
    const status = await this.#status(this.directory(repository));
    return status === undefined ? [] : attributedNames(status);
  }

  /** Lists the repository's aliases, which move like branches. */
  async branches(
    repository: Repository,
    main: HubCommit,
  ): Promise<readonly { readonly name: string; readonly commit: string }[]> {
    const pulled = this.#origin?.directory(repository);
    const directory = pulled !== undefined && isWithin(main.directory, pulled) ? pulled : this.directory(repository);
    const options = { timeoutMs: this.#limits.metadataTimeoutMs };
    const aliases = await this.#client.aliases
      .list({ path: directory, historyMax: 0, ...options })
      .catch((error: unknown) => {
        if (isOutage(error)) return [];
        throw error;
      });
    const names = aliases.map(({ path }) => splitAlias(path)).filter(({ series }) => series === directory);
    const branches = names.map(async ({ name }) => {
      const found = await this.#revision(directory, name);
      return found === undefined ? [] : [{ name, commit: found.commit }];
    });
    return (await Promise.all(branches)).flat();
  }

  /**
   * Lists up to `limit` matching repositories after `after` that `client` can see. A directory directly below the root
   * is a repository if it contains files, and an organisation otherwise.
   */
  async names(
    kind: RepositoryKind,
    { limit, after, matches }: { limit: number; after: string; matches: (name: string) => boolean },
    client: GatewayClient,
    signal: AbortSignal,
  ): Promise<readonly string[]> {
    const root = this.#roots[kind];
    const names: string[] = [];
    for await (const first of directoriesIn(client, root, signal)) {
      const inCache = repositoryOfDirectory(baseName(first.path));
      const cached = inCache?.kind === kind ? inCache.name : undefined;
      const children: string[] = [];
      let hasFiles = cached !== undefined;
      if (!hasFiles) {
        for await (const child of client.list(first.path, { signal })) {
          hasFiles = child.kind === "file";
          if (hasFiles) break;
          if (belongsToModel(child.path)) children.push(`${baseName(first.path)}/${baseName(child.path)}`);
        }
      }
      const found = hasFiles ? [cached ?? baseName(first.path)] : children;
      names.push(...found.filter((name) => isAfter(name, after) && matches(name)));
      // Repositories in a Hub client cache sort differently from their directories.
      if (names.length >= limit && cached === undefined) break;
    }
    return names.sort((a, b) => (isAfter(a, b) ? 1 : -1)).slice(0, limit);
  }

  /** The repository's path. Throws if its name is not valid. */
  directory(repository: Repository): Path {
    try {
      const path = this.#resolver.directory(repository);
      // A name like `org/.git` is not part of any model.
      if (path !== this.#roots[repository.kind] && belongsToModel(repository.name)) return path;
    } catch (error) {
      if (!isHeadpondError(error, "invalid")) throw error;
    }
    throw repositoryNotFound(repository.name);
  }

  /**
   * Coalesces identical lookups. Immutable results join the lookup in flight. Others share the next one, so that no
   * request gets a result older than itself.
   */
  #join(key: string, load: () => Promise<HubCommit>, isImmutable: boolean): Promise<HubCommit> {
    const running = this.#lookups.get(key);
    if (running === undefined) return this.#start(key, load);
    if (isImmutable) return running.answer;
    running.next ??= running.answer.then(
      () => this.#start(key, load),
      () => this.#start(key, load),
    );
    return running.next;
  }

  #start(key: string, load: () => Promise<HubCommit>): Promise<HubCommit> {
    const lookup: Lookup = { answer: load(), next: undefined };
    this.#lookups.set(key, lookup);
    const end = (): void => {
      if (lookup.next === undefined && this.#lookups.get(key) === lookup) this.#lookups.delete(key);
    };
    lookup.answer.then(end, end);
    return lookup.answer;
  }

  async #load(
    repository: Repository,
    directory: Path,
    revision: string,
    token: string | undefined,
  ): Promise<HubCommit> {
    const answer = await this.#find(repository, revision, token);
    const key = `${directory}@${answer.commit}`;
    const known = this.#commits.get(key);
    if (known !== undefined) {
      const files = withCurrentIds(known.files, answer.files);
      const renewed = files && new HubCommit({ path: known.directory, commit: known.commit, files }, known.isOfHub);
      return this.#remember(key, renewed ?? known);
    }
    // The mount list may be stale while no master is reachable, but the mirror's own path is always the Hub.
    const isTaken = this.#origin !== undefined && isWithin(answer.path, this.#origin.path);
    const isOfHub = isTaken || (await this.#verdicts.mountOf(answer.path)) !== undefined;
    const commit = new HubCommit(answer, isOfHub);
    // A directory of repositories is an organisation, not a repository.
    const isOrganisation = !repository.name.includes("/") && commit.files.every((file) => file.path.includes("/"));
    if (isOrganisation) throw repositoryNotFound(repository.name);
    return this.#remember(key, commit);
  }

  #remember(key: string, commit: HubCommit): HubCommit {
    this.#commits.set(key, commit);
    this.#checkedMs.set(commit, this.#clock.monotonicMs());
    return commit;
  }

  /** Throws `RepoNotFound` or `RevisionNotFound`, and passes other errors on. */
  async #find(repository: Repository, revision: string, token: string | undefined): Promise<Revision> {
    const { name } = repository;
    const origin = this.#origin;
    const hub: HubLookup | undefined = origin && {
      directory: (each) => origin.directory(each),
      snapshot: (each, asked) =>
        origin.snapshot(each, asked, () =>
          this.#verdicts.authorize(origin.directory(each), name, { token, to: "names" }),
        ),
    };
    try {
      const found = await this.#resolver.files(repository, revision, hub);
      if (found === undefined) throw repositoryNotFound(name);
      return found;
    } catch (failure) {
      const error = isHeadpondError(failure, "not-found") ? asHubAnswers(failure, name) : failure;
      if (!(error instanceof HubError) || error.code !== "RepoNotFound" || name.includes("/")) throw error;
      throw new HubError(error.status, `${error.message}. ${withoutOrganisation(name)}`, error.code);
    }
  }

  /** Returns undefined if the directory or the revision does not exist. */
  async #revision(directory: Path, revision: string): Promise<Revision | undefined> {
    const { metadataTimeoutMs, firstListingMs } = this.#limits;
    const isKnown = this.#found.has(directory);
    // Probe with the short timeout first, so that unreachable masters do not cost the long listing timeout.
    if (!isKnown && (await this.#status(directory)) === undefined) return undefined;
    try {
      const timeoutMs = isKnown ? metadataTimeoutMs : firstListingMs;
      const found = await this.#client.revision(directory, revision, { timeoutMs });
      if (this.#found.size >= foundMax) this.#found.clear();
      this.#found.add(directory);
      return found;
    } catch (error) {
      if (isAbsent(error)) return undefined;
      throw error;
    }
  }

  async #status(path: Path): Promise<FileStatus | undefined> {
    try {
      return await this.#client.stat(path, { timeoutMs: this.#limits.metadataTimeoutMs });
    } catch (error) {
      if (isAbsent(error)) return undefined;
      throw error;
    }
  }
}

function withTokenHint(error: unknown, { identity, token }: MirrorCaller): unknown {
  if (!(error instanceof HubError) || error.code !== "GatedRepo" || !identity.isLimited || token !== undefined)
    return error;
  return new HubError(error.status, `${error.message} Combine both tokens: HF_TOKEN=hp_...+hf_...`, error.code);
}

async function* directoriesIn(
  client: GatewayClient,
  root: Path,
  signal: AbortSignal,
): AsyncGenerator<FileStatus, void, undefined> {
  try {
    for await (const status of client.list(root, { signal })) {
      if (status.kind === "directory" && belongsToModel(status.path)) yield status;
    }
  } catch (error) {
    if (!isAbsent(error)) throw error;
  }
}

/** Compares names in listing order. */
function isAfter(name: string, other: string): boolean {
  const [org = "", rest = ""] = name.split("/");
  const [otherOrg = "", otherRest = ""] = other.split("/");
  const order = Buffer.compare(Buffer.from(org), Buffer.from(otherOrg));
  return order === 0 ? Buffer.compare(Buffer.from(rest), Buffer.from(otherRest)) > 0 : order > 0;
}
