/**
 * Repositories that nobody has mounted come from the Hub itself. One mount of `hf://` shows it in the layout of a Hub client's cache:
 * `models--org--name/refs/main` says which commit a name means, `snapshots/COMMIT` has its files. The first request makes that mount.
 *
 * All that is asked here is asked of the namespace. So the masters ask the Hub, once for the whole cluster, and workers fetch each
 * byte once. What a caller may have is another matter (callers.ts).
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
  /** Where the Hub is mounted. */
  readonly path: string;
  /** File with the mirror's own token, the same on all masters and workers. */
  readonly tokenFile?: string;
  /** Names of repositories that may be taken from the Hub, `*` for any text without a slash. */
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

  /** Where the repository would be. */
  directory({ kind, name }: Repository): Path {
    return parsePath(`${this.path}/${kind}s--${name.replaceAll("/", "--")}`);
  }

  /** Where a revision's files are. Throws `RepoNotFound` or `RevisionNotFound`, and what keeps the masters from asking the Hub. */
  async snapshot(repository: Repository, revision: string): Promise<SnapshotDirectory> {
    const { name } = repository;
    if (!this.#isAllowed(name)) {
      throw new HubError(403, `${name} is not taken from the Hub here: the settings hub.allow and hub.deny say so`);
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
    // Somebody may have unmounted the Hub since.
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

  /** Once for this process; all that ask meanwhile wait for it. */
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
      // Another worker was asked at the same time.
      if (!isHeadpondError(error, "already-exists") || !(await this.#isMounted())) throw error;
    }
  }

  /** Throws `already-exists` when the place shows something else. */
  async #isMounted(): Promise<boolean> {
    const mounts = await this.#client.mounts({ timeoutMs: this.#timeoutMs });
    const there = mounts.find(({ path }) => path === this.path);
    if (there !== undefined && !isHub(there)) {
      throw new HubError(
        503,
        `${this.path} shows ${there.uri}, not the Hub: name another place in the setting hub.path`,
      );
    }
    return there !== undefined;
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

/** The Hub compares names without regard to case. */
function namePattern(pattern: string): RegExp {
  const escaped = pattern.replace(/[.+?^${}()|[\]\\]/g, "\\$&").replaceAll("*", "[^/]*");
  return new RegExp(`^${escaped}$`, "i");
}

/** A name that no path can spell is the name of nothing. */
function isAbsent(error: unknown): error is HeadpondError {
  return isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "invalid");
}
