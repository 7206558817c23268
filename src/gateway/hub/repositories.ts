/**
 * Repositories and commits behind the Hub mirror: `org/name` is a directory, `main` is what it holds now. Commits never
 * change, so they are kept (bounded); what `main` is, is asked every time. A directory may also be a cache of Hub clients, and may name
 * commits of the Hub (named-commits.ts). A repository without a directory comes from the Hub (origin.ts).
 */

import type { Revision } from "../../base/cluster.ts";
import { isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { belongsToModel } from "../../base/models/model-files.ts";
import { baseName, isWithin, type Path, parsePath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { GatewayCaller } from "../gateway-callers.ts";
import type { GatewayClient } from "../gateway-client.ts";
import type { HubCaller, HubCallers, HubNotes } from "./callers.ts";
import { HubCommit, type HubFile } from "./commit.ts";
import { HubError, repositoryNeedsToken, repositoryNotFound, revisionNotFound } from "./error.ts";
import { cachedRepositoryName, commitPattern, NamedCommits } from "./named-commits.ts";
import type { HubOrigin } from "./origin.ts";
import type { Repository, RepositoryKind } from "./routes.ts";

/** The directory under which the repositories of each kind lie. */
export type HubRoots = Readonly<Record<RepositoryKind, string>>;

export const hubRootsDefault: HubRoots = { model: "/models", dataset: "/datasets", space: "/spaces" };

export type HubRepositoriesLimits = {
  /** Files and directories of all commits kept. */
  readonly entriesMax: number;
  /** How long a master may take: clients wait for an answer without a limit of their own. */
  readonly metadataTimeoutMs: number;
  /** The same for a repository that nobody has asked for: its whole store is listed, and there is no older answer to fall back to. */
  readonly firstListingMs: number;
};

const defaultLimits: HubRepositoriesLimits = { entriesMax: 200_000, metadataTimeoutMs: 5000, firstListingMs: 60_000 };
const revisionCharactersMax = 256;
const foundMax = 100_000;

/** Who asks: known to this cluster, and maybe to the Hub. */
export type MirrorCaller = HubCaller & { readonly door: GatewayCaller };

/** A question under way, and the one that those who asked meanwhile wait for. */
type Asking = { readonly answer: Promise<HubCommit>; next: Promise<HubCommit> | undefined };

export class HubRepositories {
  readonly #client: HeadpondClient;
  readonly #roots: Readonly<Record<RepositoryKind, Path>>;
  readonly #limits: HubRepositoriesLimits;
  readonly #named: NamedCommits;
  readonly #origin: HubOrigin | undefined;
  readonly #callers: HubCallers;
  /** Directories that were found before. */
  readonly #found = new Set<Path>();
  /** By directory and commit, oldest use first. */
  readonly #commits = new Map<string, HubCommit>();
  #weight = 0;
  /** Questions under way: all readers of a model begin at once. */
  readonly #asking = new Map<string, Asking>();

  constructor(parts: {
    readonly client: HeadpondClient;
    readonly roots?: Partial<HubRoots>;
    /** Absent: there is nothing but what is mounted. */
    readonly origin?: HubOrigin | undefined;
    readonly callers: HubCallers;
    readonly limits?: Partial<HubRepositoriesLimits>;
  }) {
    this.#client = parts.client;
    this.#origin = parts.origin;
    this.#callers = parts.callers;
    const roots = { ...hubRootsDefault, ...parts.roots };
    this.#roots = {
      model: parsePath(roots.model),
      dataset: parsePath(roots.dataset),
      space: parsePath(roots.space),
    };
    this.#limits = { ...defaultLimits, ...parts.limits };
    this.#named = new NamedCommits({ client: parts.client, timeoutMs: this.#limits.metadataTimeoutMs });
  }

  /**
   * The only way to a repository's files. Throws `RepoNotFound`, also for what this caller may not read, or `RevisionNotFound`; of a repository that comes from the
   * Hub what the Hub answers him.
   */
  async commit(repository: Repository, revision: string, caller: MirrorCaller): Promise<HubCommit> {
    const { door } = caller;
    const commit = await (door.isLimited
      ? this.#readable(repository, revision, door)
      : this.#commit(repository, revision));
    await this.notes(repository, commit, caller);
    return commit;
  }

  /** What the Hub says of a repository that comes from there. */
  async notes({ name }: Repository, { directory, isOfHub }: HubCommit, caller: MirrorCaller): Promise<HubNotes> {
    if (!isOfHub) return {};
    try {
      return await this.#callers.authorize(directory, name, caller);
    } catch (error) {
      const isKnownHereOnly = caller.door.isLimited && caller.token === undefined;
      if (!(error instanceof HubError) || error.code !== "GatedRepo" || !isKnownHereOnly) throw error;
      throw new HubError(error.status, `${error.message} Both tokens go into one: HF_TOKEN=hp_...+hf_...`, error.code);
    }
  }

  async #readable(repository: Repository, revision: string, door: GatewayCaller): Promise<HubCommit> {
    const mayRead = (path: Path): boolean => door.mayDo("read", path);
    const hidden = (): HubError =>
      door.isStranger ? repositoryNeedsToken(repository.name) : repositoryNotFound(repository.name);
    const shown = [this.#directory(repository), this.#clientCache(repository)];
    const places = this.#origin === undefined ? shown : [...shown, this.#origin.directory(repository)];
    // Who may read none of the places where it could be starts no search, which may go to the Hub.
    if (!places.some(mayRead)) throw hidden();
    try {
      const commit = await this.#commit(repository, revision);
      if (mayRead(commit.directory)) return commit;
    } catch (error) {
      if (!(error instanceof HubError)) throw error;
      // What a repository lacks is news of it, too.
      const unreadable = shown.filter((path) => !mayRead(path));
      const secrets = await Promise.all(unreadable.map((path) => this.#status(path)));
      const isSecret = secrets.some((status) => status !== undefined);
      if (!isSecret && !(door.isStranger && error.code === "RepoNotFound")) throw error;
    }
    throw hidden();
  }

  #commit(repository: Repository, revision: string): Promise<HubCommit> | HubCommit {
    const directory = this.#directory(repository);
    const key = `${directory}@${revision}`;
    const ask = (): Promise<HubCommit> => this.#ask(repository, directory, revision);
    if (!commitPattern.test(revision)) return this.#join(key, ask, false);
    const known = this.#commits.get(key);
    if (known === undefined) return this.#join(key, ask, true);
    this.#commits.delete(key);
    this.#commits.set(key, known);
    return known;
  }

  /** Whether the bytes of `file` can be had: it is what its path holds now, or somebody has the old version. */
  async isServable(file: HubFile): Promise<boolean> {
    const options = { timeoutMs: this.#limits.metadataTimeoutMs };
    const { id, mountId, etag, sizeBytes } = file.file;
    try {
      const status = await this.#client.stat(file.file.path, options);
      // By its store's own name: the file may be another one by now that has the same content.
      if (status.etag === etag && status.sizeBytes === sizeBytes) return true;
    } catch (error) {
      if (isUnreachable(error)) return true;
      if (!isAbsent(error)) throw error;
    }
    try {
      if ((await this.#client.holders(id, options)).length > 0) return true;
      // Below a root of its store nothing changes, whatever the mount shows by now.
      const mounts = await this.#client.mounts(options);
      return mounts.some((mount) => mount.id === mountId && mount.root !== undefined);
    } catch (error) {
      if (isUnreachable(error)) return true;
      if (isAbsent(error)) return false;
      throw error;
    }
  }

  /** The bytes that `main` names were replaced at their store: it is looked at now, whatever the mount says. */
  async lookAgain(repository: Repository): Promise<void> {
    const signal = AbortSignal.timeout(this.#limits.metadataTimeoutMs);
    try {
      for await (const _ of this.#client.sync(this.#directory(repository), { recursive: true, signal }));
    } catch (error) {
      if (!signal.aborted && !isUnreachable(error) && !isAbsent(error)) throw error;
    }
  }

  /** Names that somebody has given to commits of a repository. */
  async tags(repository: Repository): Promise<readonly { readonly name: string; readonly commit: string }[]> {
    const status = await this.#status(this.#directory(repository));
    return status === undefined ? [] : this.#named.names(status);
  }

  /** Aliases of the repository: names that move on, as branches do. */
  async branches(repository: Repository): Promise<readonly { readonly name: string; readonly commit: string }[]> {
    const directory = this.#directory(repository);
    const options = { timeoutMs: this.#limits.metadataTimeoutMs };
    const aliases = await this.#client.aliases
      .list({ path: directory, historyMax: 0, ...options })
      .catch((error: unknown) => {
        // Masters of a release that has none say so by the code for what they do not know.
        if (isUnreachable(error) || isHeadpondError(error, "unsupported")) return [];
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
   * Names after `after` that match, at most `limit`, of those that `client` shows: a directory directly below the root that has files of its own is a repository, one
   * that has none is an organisation.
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
      const cached = cachedRepositoryName(first.path, kind);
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
      names.push(...found.filter((name) => isBehind(name, after) && matches(name)));
      // Names of a cache of Hub clients come in another order than its directories.
      if (names.length >= limit && cached === undefined) break;
    }
    return names.sort((a, b) => (isBehind(a, b) ? 1 : -1)).slice(0, limit);
  }

  #directory(repository: Repository): Path {
    try {
      const path = parsePath(`${this.#roots[repository.kind]}/${repository.name}`);
      // A name like `org/.git` leads to what belongs to no model.
      if (path !== this.#roots[repository.kind] && belongsToModel(repository.name)) return path;
    } catch (error) {
      if (!isHeadpondError(error, "invalid")) throw error;
    }
    throw repositoryNotFound(repository.name);
  }

  /**
   * Many that ask the same are answered together: what never changes by the question under way, anything else by one that
   * begins after they asked, so that nobody is told what was true before.
   */
  #join(key: string, ask: () => Promise<HubCommit>, isImmutable: boolean): Promise<HubCommit> {
    const running = this.#asking.get(key);
    if (running === undefined) return this.#start(key, ask);
    if (isImmutable) return running.answer;
    running.next ??= running.answer.then(
      () => this.#start(key, ask),
      () => this.#start(key, ask),
    );
    return running.next;
  }

  #start(key: string, ask: () => Promise<HubCommit>): Promise<HubCommit> {
    const asking: Asking = { answer: ask(), next: undefined };
    this.#asking.set(key, asking);
    const end = (): void => {
      if (asking.next === undefined && this.#asking.get(key) === asking) this.#asking.delete(key);
    };
    asking.answer.then(end, end);
    return asking.answer;
  }

  async #ask(repository: Repository, directory: Path, revision: string): Promise<HubCommit> {
    const answer = await this.#find(repository, directory, revision);
    const key = `${directory}@${answer.commit}`;
    const known = this.#commits.get(key);
    if (known !== undefined) return known;
    // The list of mounts may be an old one while no master can be reached; what lies at the mirror's own place is the Hub's in any case.
    const isTaken = this.#origin !== undefined && isWithin(answer.path, this.#origin.path);
    const isOfHub = isTaken || (await this.#callers.mountOf(answer.path)) !== undefined;
    const commit = new HubCommit(answer, isOfHub);
    // A directory of repositories is an organisation, not a repository.
    const isOrganisation = !repository.name.includes("/") && commit.files.every((file) => file.path.includes("/"));
    if (isOrganisation) throw repositoryNotFound(repository.name);
    this.#keep(key, commit);
    return commit;
  }

  async #find(repository: Repository, directory: Path, revision: string): Promise<Revision> {
    try {
      return await this.#findMounted(repository, directory, revision);
    } catch (error) {
      if (this.#origin === undefined || !(error instanceof HubError)) throw error;
      const isShown = error.code === "RevisionNotFound";
      const shown = isShown ? (await this.#callers.mountOf(directory))?.uri.replace(/@.*$/s, "") : undefined;
      // The mount of a repository shows one revision; the Hub has the others.
      if (error.code !== "RepoNotFound" && shown !== hubUri(repository)) throw error;
    }
    const { directory: snapshot, commit } = await this.#origin.snapshot(repository, revision);
    const found = await this.#revision(snapshot, "main");
    if (found === undefined) throw revisionNotFound(repository.name, revision);
    return { ...found, commit };
  }

  /** Throws `RepoNotFound` or `RevisionNotFound`, and what else is the matter as it is. */
  async #findMounted(repository: Repository, directory: Path, revision: string): Promise<Revision> {
    if (revision.length > revisionCharactersMax) throw revisionNotFound(repository.name, revision);
    const now = await this.#revision(directory, revision);
    if (now !== undefined && !isClientCache(now)) return now;
    const status = now === undefined ? await this.#status(directory) : undefined;
    const cache = now === undefined && status === undefined ? this.#clientCache(repository) : directory;
    const snapshot = await this.#named.snapshot(cache, revision);
    const kept = snapshot === undefined ? undefined : await this.#revision(snapshot.directory, "main");
    if (snapshot !== undefined && kept !== undefined) return { ...kept, commit: snapshot.commit };
    if (now !== undefined) return now;
    if (status?.kind !== "directory") {
      const isCached = cache !== directory && (await this.#status(cache)) !== undefined;
      throw isCached ? revisionNotFound(repository.name, revision) : repositoryNotFound(repository.name);
    }
    const meant = this.#named.attributed(status, revision);
    const named =
      meant !== undefined && meant !== revision
        ? await this.#revision(directory, meant)
        : await this.#downloaded(directory, revision);
    if (named === undefined) throw revisionNotFound(repository.name, revision);
    return commitPattern.test(revision) ? { ...named, commit: revision } : named;
  }

  async #downloaded(directory: Path, revision: string): Promise<Revision | undefined> {
    const now = commitPattern.test(revision) ? await this.#revision(directory, "main") : undefined;
    const named = now === undefined ? undefined : await this.#named.downloaded(now, revision);
    return now === undefined || named === undefined ? undefined : { ...now, ...named };
  }

  /** Undefined: there is no such directory, or it has no such revision. */
  async #revision(directory: Path, revision: string): Promise<Revision | undefined> {
    const { metadataTimeoutMs, firstListingMs } = this.#limits;
    const isKnown = this.#found.has(directory);
    // Masters that cannot be reached are not waited for as long as one that lists.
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

  /** Where a cache of Hub clients that is mounted at the root has the repository. */
  #clientCache({ kind, name }: Repository): Path {
    return parsePath(`${this.#roots[kind]}/${kind}s--${name.replaceAll("/", "--")}`);
  }

  #keep(key: string, commit: HubCommit): void {
    this.#commits.set(key, commit);
    this.#weight += commit.weight;
    for (const [oldest, { weight }] of this.#commits) {
      // The newest stays, however large it is: its pages are asked for next.
      if (this.#weight <= this.#limits.entriesMax || this.#commits.size === 1) break;
      this.#commits.delete(oldest);
      this.#weight -= weight;
    }
  }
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

/** Without the revision that a mount may name. */
function hubUri({ kind, name }: Repository): string {
  return `hf://${kind === "model" ? "" : `${kind}s/`}${name}`;
}

/** `refs` and `snapshots`, and nothing else that belongs to a model. */
function isClientCache({ files }: Revision): boolean {
  return files.length > 0 && files.every(({ path }) => /^(?:snapshots|refs)\/./.test(path));
}

/** In the order in which the names of a tree are listed. */
function isBehind(name: string, other: string): boolean {
  const [org = "", rest = ""] = name.split("/");
  const [otherOrg = "", otherRest = ""] = other.split("/");
  const order = Buffer.compare(Buffer.from(org), Buffer.from(otherOrg));
  return order === 0 ? Buffer.compare(Buffer.from(rest), Buffer.from(otherRest)) > 0 : order > 0;
}

function isAbsent(error: unknown): boolean {
  return isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "compacted");
}

function isUnreachable(error: unknown): boolean {
  return isHeadpondError(error, "unavailable", "not-leader", "timeout");
}
