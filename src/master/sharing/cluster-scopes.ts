/**
 * Extends the sharing rule across clusters. A mounted cluster, such as a site's home, passes on the digests that its own
 * teams state. Two of its files may share here only if they may share there too.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { type Path, parsePath, relativePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { scopedPathsMax } from "../../rpc/master/locations.ts";
import type { SharingScopes } from "../../under-store/under-store.ts";
import type { Leadership } from "../leader/leadership.ts";
import { commonScope, type Located, type SharingRule } from "../state/sharing-rule.ts";
import type { UnderStores } from "../state/under-stores.ts";

type Dependencies = {
  readonly leadership: Pick<Leadership, "mounts" | "mountById" | "mountOf" | "clock">;
  readonly stores: Pick<UnderStores, "of" | "silence">;
  readonly sharing: SharingRule;
  readonly clusterId: string;
  readonly timeoutMs: number;
};

/** A file's scope in another cluster, and the wider one that only its writers define. */
export type RemoteScope = { readonly users: string; readonly writers: string };

const common: RemoteScope = { users: commonScope, writers: commonScope };

export class ClusterScopes {
  readonly #deps: Dependencies;
  /** The last tag of each mounted cluster that has several scopes, or `unknown` after it has failed to name a scope. */
  readonly #tags = new Map<MountId, string>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Changes when the scopes of a mounted cluster may have, as of `refresh`. Empty if each has only one. */
  get tag(): string {
    return Array.from(this.#tags, (entry) => entry.join("=")).join();
  }

  /** The whole rule: here, and in the clusters that the files come from. False if one of those does not answer. */
  async mayJoin(file: Located, others: readonly Located[]): Promise<boolean> {
    const mayHere = (): boolean => this.#deps.sharing.mayJoin(file, others);
    if (!mayHere()) return false;
    if (others.every(({ path }) => path === file.path)) return true;
    const [own, ...rest] = await this.of([file, ...others]).catch(() => []);
    const isAllowed =
      rest.every(({ writers }) => writers === own?.writers) && rest.some(({ users }) => users === own?.users);
    return isAllowed && mayHere();
  }

  /** Never rejects. */
  async refresh(): Promise<void> {
    const mounts = this.#deps.leadership.mounts().filter(isCluster);
    for (const id of this.#tags.keys()) if (!mounts.some((mount) => mount.id === id)) this.#tags.delete(id);
    await Promise.allSettled(mounts.map((mount) => this.#ask(mount, [])));
  }

  /** The scope of each file in the cluster that it comes from. Throws if that does not answer. */
  async of(files: readonly Located[]): Promise<RemoteScope[]> {
    const scopes = new Map<Path, RemoteScope>();
    for (const [id, own] of Map.groupBy(files, ({ mountId }) => mountId)) {
      const mount = this.#deps.leadership.mountById(id);
      if (mount === undefined || !isCluster(mount)) continue;
      const paths = [...new Set(own.map(({ path }) => path))];
      for (let at = 0; at < paths.length; at += scopedPathsMax) {
        const page = paths.slice(at, at + scopedPathsMax);
        const answer = await this.#ask(mount, page).catch((error: unknown) => {
          this.#tags.set(id, "unknown");
          throw error;
        });
        for (const [position, path] of page.entries()) scopes.set(path, answer[position] ?? common);
      }
    }
    return files.map(({ path }) => scopes.get(path) ?? common);
  }

  /** For a cluster that mounts this one. */
  async answer(paths: readonly string[]): Promise<SharingScopes> {
    const { leadership, sharing, clusterId } = this.#deps;
    const files = paths
      .map(parsePath)
      .map((path) => ({ path, mountId: leadership.mountOf(path)?.id ?? (0 as MountId) }));
    const remote = await this.of(files);
    const opaque = (own: string, other = ""): string =>
      own + other === "" ? "" : digestHex("sha256", `${clusterId}\0${own}\0${other}`).slice(0, 32);
    const [byUsers, byWriters] = [sharing.scopesBy("readers", "writers"), sharing.scopesBy("writers")];
    return {
      scopes: files.map((file, at) => opaque(byUsers(file), remote[at]?.users)),
      tag: opaque(sharing.tag, this.tag),
      writerScopes: files.map((file, at) => opaque(byWriters(file), remote[at]?.writers)),
    };
  }

  async #ask(mount: MountRow, paths: readonly Path[]): Promise<readonly RemoteScope[]> {
    const { leadership, stores, timeoutMs } = this.#deps;
    const message = `the cluster at ${mount.path} does not respond`;
    if (stores.silence.isPaused(mount.id, "scopes") || stores.silence.isSilent(mount.id))
      throw new HeadpondError("unavailable", message);
    using deadline = timeoutSignal(leadership.clock, timeoutMs, { message });
    const keys = paths.map((path) => relativePath(path, mount.path));
    try {
      const asking = stores.of(mount).then((store) => store.sharingScopes?.(keys, deadline.signal));
      const { scopes = [], tag = "", writerScopes = scopes } = (await untilAborted(asking, deadline.signal)) ?? {};
      if (tag === "") this.#tags.delete(mount.id);
      else this.#tags.set(mount.id, tag);
      return scopes.map((users, at) => ({ users, writers: writerScopes[at] ?? users }));
    } catch (error) {
      if (paths.length > 0) stores.silence.pause(mount.id, "scopes");
      throw error;
    }
  }
}

function isCluster({ uri }: MountRow): boolean {
  return uri.startsWith("headpond://");
}
