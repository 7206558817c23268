/**
 * Hub authorization for the path-based gateways (files, S3): finds the repository that a path belongs to and checks it
 * with callers.ts.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { MountInfo } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { baseName, joinPath, type Path, relativePath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { HubConsent } from "../gateway-client.ts";
import { type HubCaller, HubCallers } from "./callers.ts";
import { HubError } from "./error.ts";

/** How long the mount list is cached. An unknown mount refreshes it immediately. */
const mountsMs = 5000;
const timeoutMs = 8000;

export class HubConsents {
  readonly #client: HeadpondClient;
  readonly #clock: Clock;
  readonly #callers: HubCallers;
  /** Mounts known not to be from the Hub. Mount ids are never reused. */
  readonly #others = new Set<MountId | Path>();
  #mounts: { readonly all: Promise<readonly MountInfo[]>; readonly atMs: number } | undefined;

  constructor(parts: { readonly client: HeadpondClient; readonly clock: Clock }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
    this.#callers = new HubCallers({ ...parts, timeoutMs });
  }

  /** `token` is the caller's Hub token, if any. */
  of(token: string | undefined): HubConsent {
    return {
      isWanted: async () => (await this.#all()).some(isHubMount),
      // Files outside mounts have no data.
      require: (path, mount, to) =>
        mount === undefined || mount === 0 || this.#others.has(mount)
          ? undefined
          : this.#require(path, mount, { token, to }),
    };
  }

  async #require(path: Path, named: MountId | Path, caller: HubCaller): Promise<void> {
    const mount = await this.#mount(named);
    if (mount === undefined) throw new HeadpondError("not-found", `${path}: its mount is gone`);
    if (!isHubMount(mount)) this.#others.add(mount.id);
    const repository = repositoryAt(path, mount);
    if (repository === undefined) return;
    try {
      await this.#callers.authorize(repository, baseName(repository), caller);
    } catch (error) {
      throw asPathError(error, path);
    }
  }

  /** Finds a mount by id, or by path. A lookup by path may be a few seconds stale. */
  async #mount(named: MountId | Path): Promise<MountInfo | undefined> {
    const isIt = ({ id, path }: MountInfo): boolean => id === named || path === named;
    const known = (await this.#all()).find(isIt);
    if (known !== undefined) return known;
    this.#mounts = undefined;
    return (await this.#all()).find(isIt);
  }

  #all(): Promise<readonly MountInfo[]> {
    const nowMs = this.#clock.monotonicMs();
    if (this.#mounts !== undefined && nowMs - this.#mounts.atMs < mountsMs) return this.#mounts.all;
    const all = this.#client.mounts({ timeoutMs });
    this.#mounts = { all, atMs: nowMs };
    all.catch(() => {
      this.#mounts = undefined;
    });
    return all;
  }
}

/** Returns the directory of the Hub repository that contains `path`, if any. */
function repositoryAt(path: Path, mount: MountInfo): Path | undefined {
  if (!isHubMount(mount)) return undefined;
  // A mount has either one repository or the whole Hub.
  if (mount.uri !== "hf://") return mount.path;
  const [name] = path === mount.path ? [] : relativePath(path, mount.path).split("/");
  return name === undefined ? undefined : joinPath(mount.path, name);
}

function asPathError(error: unknown, path: Path): unknown {
  if (!(error instanceof HubError)) return error;
  if (error.status === 404 || error.code === "RepoNotFound") {
    return new HeadpondError("not-found", `no such path: ${JSON.stringify(path)}`);
  }
  return new HeadpondError("denied", `${path}: the Hub denies this caller access: ${error.message}`);
}
