/**
 * Asks the masters whether the Hub admits a gateway's caller (master/hub/permission.ts), and caches their answers. A
 * gateway's own client is never refused, so it asks before it looks anything up.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isOutage } from "../../base/errors.ts";
import type { MountInfo } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { repositoryDirectoryIn } from "../../base/models/hub-layout.ts";
import { wholeHubUri } from "../../base/models/hub-settings.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { baseName, isWithin, type Path } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { asHubAnswers, HubError } from "./error.ts";

export type HubCaller = {
  /** Its Hub token. */
  readonly token: string | undefined;
  /** Without `token`, one that this authenticated user has presented before counts. */
  readonly user?: string | undefined;
  /** The cluster's own token may stand in. */
  readonly orMount?: boolean;
  readonly to: "names" | "bytes";
};
/** Repository metadata from the Hub: `license`, `gated`. */
export type HubNotes = Readonly<Record<string, string>>;

type Verdict = { readonly notes: HubNotes; readonly untilMs: number };

const timeoutMsDefault = 8000;
const verdictMs = 15_000;
const verdictsMax = 10_000;
/** Another store can take a mount's path. */
const mountPathMs = 5000;

export class HubVerdicts {
  readonly #client: HeadpondClient;
  readonly #clock: Clock;
  readonly #timeoutMs: number;
  /** Keyed by directory for public repositories, otherwise by caller and directory. */
  readonly #verdicts = new BoundedMap<string, Verdict>({ entriesMax: verdictsMax });
  /** The mounts that have been seen, with their paths if they show one repository. Ids are never reused. */
  readonly #mounts = new BoundedMap<MountId | Path, { readonly path?: Path; readonly untilMs: number }>({
    entriesMax: verdictsMax,
  });

  constructor(parts: { readonly client: HeadpondClient; readonly clock: Clock; readonly timeoutMs?: number }) {
    this.#client = parts.client;
    this.#clock = parts.clock;
    this.#timeoutMs = parts.timeoutMs ?? timeoutMsDefault;
  }

  /** Returns the Hub mount that contains `path`, if any. */
  async mountOf(path: Path): Promise<MountInfo | undefined> {
    const mounts = await this.#client.mounts({ timeoutMs: this.#timeoutMs });
    const holding = mounts.filter((mount) => isWithin(path, mount.path));
    const innermost = holding.toSorted((a, b) => b.path.length - a.path.length)[0];
    return innermost !== undefined && isHubMount(innermost) ? innermost : undefined;
  }

  /** Drops the caller's cached verdict, so that the next check presents its token to the leader again. */
  forget(directory: Path, caller: HubCaller): void {
    this.#verdicts.delete(keyOf(directory, caller));
  }

  /**
   * Throws the error that the Hub would return to this caller. `name` is the repository name in the request. While no
   * master is reachable, repositories known to be public stay accessible and all others fail.
   */
  async authorize(directory: Path, name: string, caller: HubCaller): Promise<HubNotes> {
    const repository = repositoryDirectoryIn(directory) ?? directory;
    const own = keyOf(directory, caller);
    const nowMs = this.#clock.monotonicMs();
    const open = this.#verdicts.get(repository) ?? this.#verdicts.get(`pinned ${directory}`);
    const known = open ?? this.#verdicts.get(own);
    if (known !== undefined && known.untilMs > nowMs) return known.notes;
    const { token, user, to, orMount = false } = caller;
    const forget = (): void => {
      for (const key of [repository, `pinned ${directory}`, own]) this.#verdicts.delete(key);
    };
    let notes: HubNotes;
    try {
      notes = await this.#client.authorize(directory, {
        to,
        token,
        user,
        ...(orMount && { orMount }),
        timeoutMs: this.#timeoutMs,
      });
    } catch (error) {
      if (open !== undefined && isOutage(error)) return open.notes;
      forget();
      throw asHubAnswers(error, name);
    }
    forget();
    // Of a deleted repository, only the pinned commits are public.
    const key = !isPublic(notes) ? own : notes["deleted"] === undefined ? repository : `pinned ${directory}`;
    this.#verdicts.set(key, { notes, untilMs: nowMs + verdictMs });
    return notes;
  }

  /** For the gateways that serve paths. Rejects with `not-found` or `denied`. Undefined if the path is in no repository. */
  require(path: Path, caller: HubCaller): Promise<void> | undefined {
    const repository = repositoryDirectoryIn(path);
    return repository === undefined ? undefined : this.#require(repository as Path, path, caller);
  }

  /** Like `require`, if the mount with this id or path shows one repository. Nothing in a path says that it does. */
  requireMount(mount: MountId | Path | undefined, path: Path, caller: HubCaller): Promise<void> | undefined {
    // Files outside mounts have no data.
    if (mount === undefined || mount === 0) return undefined;
    const known = this.#mounts.get(mount);
    const isKnown = known !== undefined && known.untilMs > this.#clock.monotonicMs();
    if (isKnown) return known.path === undefined ? undefined : this.#require(known.path, path, caller);
    return this.#client.mounts({ timeoutMs: this.#timeoutMs }).then((mounts) => {
      const found = mounts.find((each) => each.id === mount || each.path === mount);
      if (found === undefined) throw new HeadpondError("not-found", `${path}: its mount is gone`);
      const isRepository = isHubMount(found) && found.uri !== wholeHubUri;
      const untilMs = mount === found.id ? Number.POSITIVE_INFINITY : this.#clock.monotonicMs() + mountPathMs;
      this.#mounts.set(mount, isRepository ? { path: found.path, untilMs } : { untilMs });
      return isRepository ? this.#require(found.path, path, caller) : undefined;
    });
  }

  async #require(repository: Path, path: Path, caller: HubCaller): Promise<void> {
    try {
      await this.authorize(repository, baseName(repository), caller);
    } catch (error) {
      if (!(error instanceof HubError)) throw error;
      if (error.status === 404 || error.code === "RepoNotFound")
        throw new HeadpondError("not-found", `no such path: ${JSON.stringify(path)}`);
      throw new HeadpondError("denied", `${path}: the Hub denies this caller access: ${error.message}`);
    }
  }
}

function keyOf(directory: Path, { token, user, orMount, to }: HubCaller): string {
  return JSON.stringify([to, token && digestHex("sha256", token), user, orMount, directory]);
}

function isPublic({ gated, private: isPrivate }: HubNotes): boolean {
  return gated === undefined && isPrivate === undefined;
}
