/**
 * Pull-through access to repositories that are not mounted. The first request creates one `hf://` mount, which has the
 * layout of a Hub client cache: `models--org--name/refs/main` names a commit, and `snapshots/COMMIT` has its files.
 *
 * All lookups go through the namespace, so the masters query the Hub once for the whole cluster and workers fetch each
 * byte once. Authorization is in callers.ts.
 */

import { type HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus, MountInfo } from "../../base/file.ts";
import { type Path, parsePath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { asHubAnswers, HubError, repositoryNotFound, revisionNotFound } from "./error.ts";
import { commitPattern, type SnapshotDirectory } from "./named-commits.ts";
import type { Repository } from "./routes.ts";

export type HubOriginSettings = {
  readonly endpoint: string;
  /** Mount point of the Hub. */
  readonly path: string;
  /** File with the mirror's own token. It must be the same on all masters and workers. */
  readonly tokenFile?: string;
  /** Patterns of repositories that may be fetched from the Hub. `*` matches any text without a slash. */
  readonly allow: readonly string[];
  readonly deny: readonly string[];
};

const sync = "1m";

export class HubOrigin {
  readonly path: Path;
  readonly #client: HeadpondClient;
  readonly #settings: HubOriginSettings;
  readonly #timeoutMs: number;
  readonly #allow: readonly RegExp[];
  readonly #deny: readonly RegExp[];
  #mounting: Promise<void> | undefined;

  constructor(parts: {
    readonly client: HeadpondClient;
    readonly settings: HubOriginSettings;
    readonly timeoutMs: number;
  }) {
    this.#client = parts.client;
    this.#settings = parts.settings;
    this.#timeoutMs = parts.timeoutMs;
    this.path = parsePath(parts.settings.path);
    this.#allow = parts.settings.allow.map(namePattern);
    this.#deny = parts.settings.deny.map(namePattern);
  }

  /** Returns the repository's directory, whether or not it exists. */
  directory({ kind, name }: Repository): Path {
    return parsePath(`${this.path}/${kind}s--${name.replaceAll("/", "--")}`);
  }

  /** Finds a revision's directory. Throws `RepoNotFound`, `RevisionNotFound`, or the error of the Hub request. */
  async snapshot(repository: Repository, revision: string): Promise<SnapshotDirectory> {
    const { name } = repository;
    if (!this.#isAllowed(name)) {
      throw new HubError(403, `${name} may not be fetched from the Hub: see the settings hub.allow and hub.deny`);
    }
    try {
      return await this.#snapshot(repository, revision);
    } catch (error) {
      throw asHubAnswers(error, name);
    }
  }

  async #snapshot(repository: Repository, revision: string): Promise<SnapshotDirectory> {
    const directory = this.directory(repository);
    const found = await this.#find(directory, revision);
    if (found !== undefined) return found;
    // The Hub may have been unmounted in the meantime.
    if (!(await this.#isMounted())) {
      this.#mounting = undefined;
      const again = await this.#find(directory, revision);
      if (again !== undefined) return again;
    }
    const { name } = repository;
    throw (await this.#stat(directory)) === undefined ? repositoryNotFound(name) : revisionNotFound(name, revision);
  }

  async #find(directory: Path, revision: string): Promise<SnapshotDirectory | undefined> {
    await this.#mount();
    const name = revision === "HEAD" ? "main" : revision;
    const commit = commitPattern.test(name) ? name : (await this.#stat(`${directory}/refs/${name}`))?.etag;
    if (commit === undefined || !commitPattern.test(commit)) return undefined;
    const snapshot = parsePath(`${directory}/snapshots/${commit}`);
    const status = await this.#stat(snapshot);
    return status?.kind === "directory" ? { directory: snapshot, commit } : undefined;
  }

  #isAllowed(name: string): boolean {
    const matches = (pattern: RegExp): boolean => pattern.test(name);
    return this.#allow.some(matches) && !this.#deny.some(matches);
  }

  /** Mounts once per process. Concurrent callers share the attempt. */
  #mount(): Promise<void> {
    this.#mounting ??= this.#ensureMount().catch((error: unknown) => {
      this.#mounting = undefined;
      throw error;
    });
    return this.#mounting;
  }

  async #ensureMount(): Promise<void> {
    if (await this.#isMounted()) return;
    const { endpoint, tokenFile } = this.#settings;
    const options = {
      sync,
      endpoint,
      ...(tokenFile === undefined ? {} : { token: `file:${tokenFile}` }),
    };
    try {
      await this.#client.mount(this.path, "hf://", { readOnly: true, options });
    } catch (error) {
      // Another worker mounted it concurrently.
      if (!isHeadpondError(error, "already-exists") || !(await this.#isMounted())) throw error;
    }
  }

  /** Throws if the path has a different mount. */
  async #isMounted(): Promise<boolean> {
    const mounts = await this.#client.mounts({ timeoutMs: this.#timeoutMs });
    const mount = mounts.find(({ path }) => path === this.path);
    if (mount !== undefined && !isHub(mount)) {
      throw new HubError(503, `${this.path} is a mount of ${mount.uri}, not of the Hub: set hub.path to another path`);
    }
    return mount !== undefined;
  }

  async #stat(path: string): Promise<FileStatus | undefined> {
    try {
      return await this.#client.stat(path, { timeoutMs: this.#timeoutMs });
    } catch (error) {
      if (isAbsent(error)) return undefined;
      throw error;
    }
  }
}

function isHub({ uri }: MountInfo): boolean {
  return uri === "hf://";
}

/** The Hub compares names case-insensitively. */
function namePattern(pattern: string): RegExp {
  const escaped = pattern.replace(/[.+?^${}()|[\]\\]/g, "\\$&").replaceAll("*", "[^/]*");
  return new RegExp(`^${escaped}$`, "i");
}

/** A name that is not a valid path counts as missing. */
function isAbsent(error: unknown): error is HeadpondError {
  return isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "invalid");
}
