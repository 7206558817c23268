/**
 * The one order of precedence for `org/name@revision`, on every interface. The first that exists wins:
 *
 * 1. in the directory `ROOT/org/name`: an alias, a commit, or a version directory (the masters decide among these);
 * 2. a ref or snapshot of a Hub client cache: that directory itself, or without it `ROOT/models--org--name`;
 * 3. the directory's attribute `revision.NAME`, or the commit that `hf download --local-dir` recorded in it;
 * 4. for a name such as `org/name.at.v2`, that revision of the cluster's `org/name`;
 * 5. the Hub, but only if the cluster has never had a model of that organization, or the directory is a mount of this
 *    very repository.
 *
 * Every step reads paths of this one repository, so the cost does not depend on the number of models.
 * resolve-name.ts adds parsing, settings and Hub tokens.
 */

import { HeadpondError, ignoring, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import { commitPath } from "../../base/models/aliases.ts";
import { directoryOfRepository, isCachedRepository } from "../../base/models/hub-layout.ts";
import { formatHubUri, type HubRepository } from "../../base/models/hub-uri.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { commitPattern, normalRevision, splitSpelledRevision } from "../../base/models/name.ts";
import { usable } from "../../base/models/published-files.ts";
import { joinPath, type Path, parsePath } from "../../base/path.ts";
import type { ModelsApi } from "../api/models.ts";
import type { CallOptions } from "../master-calls.ts";
import { type HubSnapshot, revisionNotFound, statIfExists } from "./hub-mount.ts";
import { attributedRevision, NamedCommits, type NamedCommitsClient } from "./named-commits.ts";

/** The part of `HeadpondClient` that is needed here. */
export type ResolverClient = NamedCommitsClient & Pick<ModelsApi, "revision" | "mounts">;

/** The commit that a revision of a repository resolves to. */
export type FoundRevision = {
  readonly source: "cluster" | "hub";
  /** The directory with all versions. */
  readonly repository: Path;
  /** The path by which other calls reach these files: a directory, or an alias. */
  readonly path: Path;
  /** The commit under which Hub clients know the files. It differs from that of `listed` if a directory records it. */
  readonly commit: string;
  /** The files, and the cluster's own commit of them. Absent for the Hub, whose commits are known without a listing. */
  readonly listed?: Revision;
  /** `path` has other content now. The masters still know the files, and workers may cache them. */
  readonly isOverwritten?: boolean;
};

/** How an interface reaches the Hub. */
export type HubLookup = {
  directory(repository: HubRepository): Path;
  /** Undefined leaves the name unresolved. */
  snapshot(repository: HubRepository, revision: string): Promise<HubSnapshot | undefined>;
  /** See `client.vacantDirectory`. With it, a caller needs no grant on a directory that does not exist. */
  readonly vacant?: (snapshot: Path, revision: string) => Promise<string | undefined>;
};

export type ModelResolverParts = {
  readonly client: ResolverClient;
  /** The directory whose `org/name` children are repositories of this kind. */
  readonly rootOf: (kind: HubRepository["kind"]) => Path;
  /** If absent, only the cluster's directories exist. */
  readonly hub?: HubLookup | undefined;
  readonly call?: CallOptions;
  /** Replaces `client.revision`. Returns undefined if the directory or the revision does not exist. */
  readonly list?: (directory: Path, revision: string) => Promise<Revision | undefined>;
  /** Replaces the lookup of the mount that contains a directory. */
  readonly mountOf?: (directory: Path) => Promise<{ readonly uri: string } | undefined>;
};

/** `reserved`: there is no such repository, and its organization is the cluster's. */
type Found = FoundRevision | "no-repository" | "no-revision" | "reserved";

const revisionCharactersMax = 256;
const errorsOfKnownRepository: ReadonlySet<unknown> = new Set(["GatedRepo", "RevisionNotFound"]);

export class ModelResolver {
  readonly #parts: ModelResolverParts;
  readonly #call: CallOptions;
  readonly #named: NamedCommits;

  constructor(parts: ModelResolverParts) {
    this.#parts = parts;
    this.#call = parts.call ?? {};
    this.#named = new NamedCommits(parts.client, this.#call);
  }

  /** The repository's directory in the cluster, whether or not it exists. */
  directory({ kind, name }: HubRepository): Path {
    return parsePath(`${this.#parts.rootOf(kind)}/${name}`);
  }

  /** Its directory in a Hub client cache that is mounted at the root. */
  cacheDirectory(repository: HubRepository): Path {
    return parsePath(`${this.#parts.rootOf(repository.kind)}/${directoryOfRepository(repository)}`);
  }

  /**
   * Returns undefined if there is no such repository. Throws `not-found` with `details.hubError` `RevisionNotFound`,
   * or the error of the Hub lookup.
   */
  async find(repository: HubRepository, written: string, hub = this.#parts.hub): Promise<FoundRevision | undefined> {
    const revision = normalRevision(written);
    const found = await this.#findSpelled(repository, revision).catch((error: unknown) => {
      if (!isHeadpondError(error, "denied")) throw error;
      return this.#findWithoutGrant(repository, revision, error);
    });
    if (typeof found === "object") return found;
    if (found === "reserved" && hub !== undefined) throw reservedName(repository, this.directory(repository));
    const asksHub = hub !== undefined && (found === "no-repository" || (await this.#isMountOf(repository)));
    const snapshot = asksHub ? await hub.snapshot(repository, revision) : undefined;
    if (hub !== undefined && snapshot !== undefined) return foundOnHub(hub.directory(repository), snapshot);
    if (found === "no-revision") throw revisionNotFound(repository.name, revision);
    return undefined;
  }

  /** Like `find`, but returns the files, under the commit that Hub clients know. */
  async files(repository: HubRepository, revision: string, hub?: HubLookup): Promise<Revision | undefined> {
    const found = await this.find(repository, revision, hub);
    if (found === undefined) return undefined;
    const listed = found.listed ?? (await this.#list(found.path, "main"));
    if (listed === undefined) throw revisionNotFound(repository.name, revision);
    return { ...usable(listed), commit: found.commit };
  }

  /** Throws the same `refusal` for a directory that the caller may not read, and for a name that means nothing. */
  async #findWithoutGrant(repository: HubRepository, revision: string, refusal: Error): Promise<FoundRevision> {
    const { hub } = this.#parts;
    if (hub?.vacant === undefined) throw refusal;
    const snapshot = await hub.snapshot(repository, revision).catch((error: unknown) => {
      const isRefused = isHeadpondError(error, "not-found", "denied", "unauthenticated");
      throw isRefused && !errorsOfKnownRepository.has(error.details?.["hubError"]) ? refusal : error;
    });
    const vacant = snapshot && (await hub.vacant(snapshot.directory, revision));
    if (snapshot === undefined) throw refusal;
    if (vacant === this.directory(repository)) return foundOnHub(hub.directory(repository), snapshot);
    throw new HeadpondError("denied", refusal.message, { details: { isReserved: true } });
  }

  async #findSpelled(repository: HubRepository, revision: string): Promise<Found> {
    const spelled = splitSpelledRevision(repository);
    const literal = this.#findInCluster(repository, revision);
    if (spelled === undefined) return literal;
    // A grant on the model does not cover a directory with the longer name.
    if (!isMissing((await literal.catch(ignoring("denied"))) ?? "no-repository")) return literal;
    // A client asks for `main` first, and then for each file of the commit that it got.
    const found = await this.#findInCluster(spelled.repository, revision === "main" ? spelled.revision : revision);
    return isMissing(found) ? literal : found;
  }

  async #findInCluster(repository: HubRepository, revision: string): Promise<Found> {
    if (revision.length > revisionCharactersMax) return "no-revision";
    const directory = this.directory(repository);
    const listed = await this.#list(directory, revision);
    if (listed !== undefined) {
      const cached = isCachedRepository(listed.files) ? await this.#findInCache(directory, revision) : undefined;
      return cached ?? foundByMasters(directory, revision, listed);
    }
    const status = await statOfName(this.#parts.client, directory, this.#call);
    if (typeof status === "string") return (await this.#findWithoutDirectory(repository, revision)) ?? status;
    if (status.kind !== "directory") return "reserved";
    return (
      (await this.#findInCache(directory, revision)) ?? (await this.#findRecorded(status, revision)) ?? "no-revision"
    );
  }

  async #findWithoutDirectory(repository: HubRepository, revision: string): Promise<Found | undefined> {
    const directory = this.directory(repository);
    // An alias needs no directory: `acme/chat@prod` may point to a model on the Hub. `list` may probe for one first.
    const mayBeAliased = revision !== "main" && this.#parts.list !== undefined;
    const aliased = mayBeAliased ? await this.#revision(directory, revision) : undefined;
    if (aliased !== undefined) return foundByMasters(directory, revision, aliased);
    const cache = this.cacheDirectory(repository);
    // A caller with grants on an organisation and on the Hub need not have any on the root.
    const status = await this.#stat(cache).catch(ignoring("denied"));
    if (status === undefined) return undefined;
    return (await this.#findInCache(cache, revision)) ?? "no-revision";
  }

  async #findInCache(cache: Path, revision: string): Promise<FoundRevision | undefined> {
    const snapshot = await this.#named.snapshot(cache, revision);
    const listed = snapshot && (await this.#list(snapshot.directory, "main"));
    if (snapshot === undefined || listed === undefined) return undefined;
    return { source: "cluster", repository: cache, path: snapshot.directory, commit: snapshot.commit, listed };
  }

  async #findRecorded(status: FileStatus, revision: string): Promise<FoundRevision | undefined> {
    const directory = status.path;
    const isCommit = commitPattern.test(revision);
    const meant = attributedRevision(status, revision);
    if (meant !== undefined && meant !== revision) {
      const listed = await this.#list(directory, meant);
      const found = listed && foundByMasters(directory, meant, listed);
      return found && isCommit ? { ...found, commit: revision } : found;
    }
    const now = isCommit ? await this.#list(directory, "main") : undefined;
    const files = now && (await this.#named.downloadedFiles(now, revision));
    if (now === undefined || files === undefined) return undefined;
    return { source: "cluster", repository: directory, path: directory, commit: revision, listed: { ...now, files } };
  }

  /** A mount of one repository has one revision; the Hub has the others. */
  async #isMountOf(repository: HubRepository): Promise<boolean> {
    const { client, mountOf } = this.#parts;
    const directory = this.directory(repository);
    const mount = mountOf
      ? await mountOf(directory)
      : (await client.mounts(this.#call)).find(({ path }) => path === directory);
    return mount?.uri.replace(/@.*$/s, "") === formatHubUri({ repository, revision: undefined });
  }

  #list(directory: Path, revision: string): Promise<Revision | undefined> {
    return this.#parts.list?.(directory, revision) ?? this.#revision(directory, revision);
  }

  #revision(directory: Path, revision: string): Promise<Revision | undefined> {
    return this.#parts.client.revision(directory, revision, this.#call).catch((error: unknown) => {
      if (isAbsent(error)) return undefined;
      throw error;
    });
  }

  #stat(path: Path): Promise<FileStatus | undefined> {
    return statIfExists(this.#parts.client, path, this.#call);
  }
}

/** A version that exists but cannot be used is not absent, and its error says why. */
export function isAbsent(error: unknown): boolean {
  const isGone = isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "compacted");
  return isGone && error.details?.["unfinished"] === undefined;
}

/** The status of a repository's directory, or else whether its name may mean the Hub. */
export function statOfName(
  client: Pick<ResolverClient, "stat">,
  directory: Path,
  call: CallOptions,
): Promise<FileStatus | "no-repository" | "reserved"> {
  return client.stat(directory, call).catch((error: unknown) => {
    if (!isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "invalid")) throw error;
    return error.details?.["isReserved"] === true ? "reserved" : "no-repository";
  });
}

function isMissing(found: Found): boolean {
  return found === "no-repository" || found === "reserved";
}

function reservedName(repository: HubRepository, directory: Path): HeadpondError {
  const [organization] = repository.name.split("/");
  const cause = `no such path: ${JSON.stringify(directory)}, and the organization ${organization} is this cluster's, so the Hub is not asked`;
  const remedy = `for the Hub's model, write ${formatHubUri({ repository, revision: undefined })}, or add ${repository.name} to the masters' hub.allow`;
  const details = { hubStatus: 404, hubError: "RepoNotFound", isReserved: true };
  return new HeadpondError("not-found", `${cause}: ${remedy}`, { details });
}

function foundOnHub(repository: Path, { directory, commit }: HubSnapshot): FoundRevision {
  return { source: "hub", repository, path: directory, commit };
}

/** An alias stays in the path, because it keeps its commit when the directory is overwritten. */
function foundByMasters(directory: Path, revision: string, listed: Revision): FoundRevision {
  const found = { source: "cluster", repository: directory, commit: listed.commit, listed } as const;
  const isCommit = commitPattern.test(revision);
  if (isCommit && listed.isInStore === true) return { ...found, path: commitPath(listed.path, listed.commit) };
  if (isCommit && !listed.current) return { ...found, path: listed.path, isOverwritten: true };
  const isAlias =
    (revision !== "main" || (!listed.current && listed.isLastWhole !== true)) &&
    !isCommit &&
    listed.path !== joinPath(directory, revision);
  return { ...found, path: isAlias ? parsePath(`${directory}@${revision}`) : listed.path };
}
