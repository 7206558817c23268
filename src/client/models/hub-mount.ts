/**
 * Finds Hub repositories in the `hf://` mount, and creates that mount on first use. It has the layout of a Hub client
 * cache: `models--org--name/refs/main` names a commit, and `snapshots/COMMIT` has its files. All lookups go through the
 * namespace, so the masters query the Hub once for the whole cluster.
 */

import type { ErrorDetails } from "../../base/error-details.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus, MountInfo } from "../../base/file.ts";
import { directoryOfRepository, refPath, snapshotOf, snapshotPath } from "../../base/models/hub-layout.ts";
import {
  type HubSettings,
  hasOwnHubSource,
  hubMountOptions,
  isAutomaticHubMount,
  namePattern,
  wholeHubUri,
} from "../../base/models/hub-settings.ts";
import type { HubRepository } from "../../base/models/hub-uri.ts";
import { commitPattern, normalRevision } from "../../base/models/name.ts";
import { type Path, parsePath } from "../../base/path.ts";
import type { CallOptions } from "../master-calls.ts";
import type { ReadOptions } from "../read-options.ts";

/** The part of `HeadpondClient` that is needed here. */
export type HubMountClient = {
  stat(path: string, options: ReadOptions): Promise<FileStatus>;
  mounts(options: CallOptions): Promise<readonly MountInfo[]>;
  mount(
    path: string,
    uri: string,
    options: CallOptions & {
      readonly readOnly: boolean;
      readonly replaces?: boolean;
      readonly options: Readonly<Record<string, string>>;
    },
  ): Promise<MountInfo>;
};

export type HubMountSettings = Pick<HubSettings, "path" | "endpoint" | "tokenFile"> & {
  readonly allow: readonly string[];
  readonly deny: readonly string[];
};

/** The directory that contains a commit's files. */
export type HubSnapshot = { readonly directory: Path; readonly commit: string };

export class HubMount {
  readonly path: Path;
  readonly #client: HubMountClient;
  readonly #settings: HubMountSettings;
  readonly #call: CallOptions;
  readonly #allow: readonly RegExp[];
  readonly #deny: readonly RegExp[];
  #mounting: Promise<void> | undefined;

  constructor(client: HubMountClient, settings: HubMountSettings, call: CallOptions) {
    this.#client = client;
    this.#settings = settings;
    this.#call = call;
    this.path = parsePath(settings.path);
    this.#allow = settings.allow.map(namePattern);
    this.#deny = settings.deny.map(namePattern);
  }

  /** Returns the repository's directory, whether or not it exists. */
  directory(repository: HubRepository): Path {
    return parsePath(`${this.path}/${directoryOfRepository(repository)}`);
  }

  /** Mounts the Hub if needed. Throws `denied` if the settings exclude the repository. */
  async open({ name }: HubRepository): Promise<void> {
    const matches = (pattern: RegExp): boolean => pattern.test(name);
    if (!this.#allow.some(matches) || this.#deny.some(matches)) {
      const message = `${name} may not be fetched from the Hub: see the settings hub.allow and hub.deny`;
      throw new HeadpondError("denied", message, { details: { hubStatus: 403 } });
    }
    await this.mount();
  }

  /** Mounts once per instance. Concurrent callers share the attempt. */
  mount(): Promise<void> {
    this.#mounting ??= this.#ensureMount().catch((error: unknown) => {
      this.#mounting = undefined;
      throw error;
    });
    return this.#mounting;
  }

  /**
   * Resolves a branch, tag, commit or alias. Throws `not-found` with `details.hubError` `RepoNotFound` or
   * `RevisionNotFound`, or the error of the Hub request.
   */
  async snapshot(repository: HubRepository, revision: string): Promise<HubSnapshot> {
    await this.open(repository);
    const found = await this.find(repository, revision);
    if (found !== undefined) return found;
    // The Hub may have been unmounted in the meantime.
    if (!(await this.isMounted())) {
      this.#mounting = undefined;
      await this.mount();
      const again = await this.find(repository, revision);
      if (again !== undefined) return again;
    }
    const { name } = repository;
    const exists = (await statIfExists(this.#client, this.directory(repository), this.#call)) !== undefined;
    if (exists) throw revisionNotFound(name, revision);
    const details: ErrorDetails = { hubStatus: 404, hubError: "RepoNotFound" };
    throw new HeadpondError("not-found", `Repository not found: ${name}`, { details });
  }

  /** Like `snapshot`, but mounts nothing. With `consistency: "local"` it does not contact the Hub either. */
  async find(repository: HubRepository, revision: string, read: ReadOptions = {}): Promise<HubSnapshot | undefined> {
    const directory = this.directory(repository);
    const stat = (path: string) => statIfExists(this.#client, path, { ...this.#call, ...read });
    const name = normalRevision(revision);
    if (name !== "main" && !commitPattern.test(name) && !name.includes("/")) {
      const { target = "" } = (await stat(`${directory}@${name}`)) ?? {};
      const aliased = snapshotOf(target);
      if (aliased?.path === target && aliased.repository === directory) {
        return { directory: target as Path, commit: aliased.commit };
      }
    }
    const commit = commitPattern.test(name) ? name : (await stat(refPath(directory, name)))?.etag;
    if (commit === undefined || !commitPattern.test(commit)) return undefined;
    const snapshot = parsePath(snapshotPath(directory, commit));
    return (await stat(snapshot))?.kind === "directory" ? { directory: snapshot, commit } : undefined;
  }

  /** Applies this process's endpoint and token file to an existing automatic mount, if they are set and differ. */
  async applySettings(): Promise<void> {
    const mount = (await this.#client.mounts(this.#call)).find(({ path }) => path === this.path);
    if (mount === undefined || !isAutomaticHubMount(mount) || !hasOwnHubSource(this.#settings)) return;
    const options = hubMountOptions(this.#settings);
    if (Object.entries(options).every(([name, value]) => mount.options[name] === value)) return;
    await this.#client.mount(this.path, wholeHubUri, { ...this.#call, readOnly: true, options, replaces: true });
  }

  async #ensureMount(): Promise<void> {
    if (await this.isMounted()) return;
    const options = hubMountOptions(this.#settings);
    try {
      await this.#client.mount(this.path, wholeHubUri, { readOnly: true, options });
    } catch (error) {
      // Another process mounted it concurrently.
      if (!isHeadpondError(error, "already-exists") || !(await this.isMounted())) throw error;
    }
  }

  /** Throws if the path has a different mount. Another cluster's Hub mount, such as home's at a site, counts too. */
  async isMounted(): Promise<boolean> {
    const mount = (await this.#client.mounts(this.#call)).find(({ path }) => path === this.path);
    if (mount === undefined) return false;
    if (mount.uri === wholeHubUri || mount.uri.startsWith("headpond://")) return true;
    const message = `${this.path} is a mount of ${mount.uri}, not of the Hub: set hub.path to another path`;
    throw new HeadpondError("unavailable", message, { retryable: false, details: { hubStatus: 503 } });
  }
}

/** Its details are the Hub's own answer, which the mirror passes on. */
export function revisionNotFound(name: string, revision: string): HeadpondError {
  const details: ErrorDetails = { hubStatus: 404, hubError: "RevisionNotFound" };
  return new HeadpondError("not-found", `Revision not found: ${revision} of ${name}`, { details });
}

/** Returns undefined for a missing path, and for a name that is not a valid path. */
export async function statIfExists(
  client: Pick<HubMountClient, "stat">,
  path: string,
  options: ReadOptions,
): Promise<FileStatus | undefined> {
  try {
    return await client.stat(path, options);
  } catch (error) {
    if (isHeadpondError(error, "not-found", "not-a-directory", "is-a-directory", "invalid")) return undefined;
    throw error;
  }
}
