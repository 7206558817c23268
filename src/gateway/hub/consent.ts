/**
 * What the Hub lets a caller have at the doors that show paths (files, S3). The mirror knows repositories and asks by their names (callers.ts); here is found out
 * which repository a path belongs to.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { MountInfo } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { baseName, joinPath, type Path, relativePath } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import type { HubConsent } from "../gateway-client.ts";
import { type HubCaller, HubCallers } from "./callers.ts";
import { HubError } from "./error.ts";

/** Mounts that are not known are asked for at once. */
const mountsMs = 5000;
const timeoutMs = 8000;

export class HubConsents {
  readonly #client: HeadpondClient;
  readonly #clock: Clock;
  readonly #callers: HubCallers;
  /** Mounts that show something else: an id is given once. */
  readonly #others = new Set<MountId | Path>();
  #mounts: { readonly all: Promise<readonly MountInfo[]>; readonly atMs: number } | undefined;

  constructor(parts: { readonly client: HeadpondClient; readonly clock: Clock }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
    this.#callers = new HubCallers({ ...parts, timeoutMs });
  }

  /** `token`: of the Hub, if the caller has shown one. */
  of(token: string | undefined): HubConsent {
    return {
      isWanted: async () => (await this.#all()).some(isOfHub),
      // Outside mounts nothing has bytes.
      require: (path, mount, to) =>
        mount === undefined || mount === 0 || this.#others.has(mount)
          ? undefined
          : this.#require(path, mount, { token, to }),
    };
  }

  async #require(path: Path, named: MountId | Path, caller: HubCaller): Promise<void> {
    const mount = await this.#mount(named);
    if (mount === undefined) throw new HeadpondError("not-found", `${path}: its mount is gone`);
    if (!isOfHub(mount)) this.#others.add(mount.id);
    const repository = repositoryAt(path, mount);
    if (repository === undefined) return;
    try {
      await this.#callers.authorize(repository, baseName(repository), caller);
    } catch (error) {
      throw asPathError(error, path);
    }
  }

  /** An id stands for one mount for ever; a path for the one that was there some seconds ago. */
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

function isOfHub({ uri }: MountInfo): boolean {
  return uri.startsWith("hf://");
}

/** The directory of the repository that a path is in; undefined: it is in none of the Hub's. */
function repositoryAt(path: Path, mount: MountInfo): Path | undefined {
  if (!isOfHub(mount)) return undefined;
  // The mount of one repository, or of all of them.
  if (mount.uri !== "hf://") return mount.path;
  const [name] = path === mount.path ? [] : relativePath(path, mount.path).split("/");
  return name === undefined ? undefined : joinPath(mount.path, name);
}

function asPathError(error: unknown, path: Path): unknown {
  if (!(error instanceof HubError)) return error;
  if (error.status === 404 || error.code === "RepoNotFound") {
    return new HeadpondError("not-found", `no such path: ${JSON.stringify(path)}`);
  }
  return new HeadpondError("denied", `${path}: the Hub does not give it to this caller: ${error.message}`);
}
