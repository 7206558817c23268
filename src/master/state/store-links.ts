/**
 * Decides whether a key of a `file://` mount may lead, through symbolic links, to another place on the file system. It
 * finds the paths under which the namespace shows that place, and asks the sharing rule. Only grants hide a link
 * from everybody. A link that leaves the scope of a token or a site is noted first, and then hidden from that one alone.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { MountId } from "../../base/ids.ts";
import { isWithin, joinPath, type Path, parentPath, relativePath } from "../../base/path.ts";
import { type FollowedLink, isRefusedLink } from "../../base/symlinks.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import { parseFileUri } from "../../under-store/local/scheme.ts";
import { isFileSystem } from "./change-times.ts";
import type { LinkNotes } from "./link-notes.ts";
import type { Located, SharingRule } from "./sharing-rule.ts";
import type { UnderStores } from "./under-stores.ts";

type Dependencies = {
  readonly namespace: Pick<Namespace, "policy" | "mountsWithSecrets" | "mountWithSecrets">;
  readonly notes: LinkNotes;
  readonly stores: Pick<UnderStores, "of">;
  readonly sharing: SharingRule;
};

export class StoreLinks {
  readonly #deps: Dependencies;
  readonly #fileSystems = new WeakMap<readonly MountRow[], readonly MountRow[]>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** The mounts whose stores can have links. */
  mounts(): readonly MountRow[] {
    const all = this.#deps.namespace.mountsWithSecrets();
    return this.#fileSystems.getOrInsertComputed(all, () => all.filter(isFileSystem));
  }

  /** For a worker. Its clients were admitted earlier, so a note would come too late for them. */
  allows(mountId: MountId, link: FollowedLink): Promise<boolean> {
    return this.#decide(mountId, link, false);
  }

  /** For the leader's own stores. A link is noted before anything is listed through it. */
  follow(mountId: MountId, link: FollowedLink): Promise<boolean> {
    return this.#decide(mountId, link, link.use === "read");
  }

  /** Whether a path of the mount leads through a link now. A missing one is `plain`. */
  async kindOf(mount: MountRow, path: Path): Promise<"plain" | "followed" | "refused"> {
    const store = await this.#deps.stores.of(mount);
    try {
      return (await store.isBehindLink?.(keyOf(mount, path))) === true ? "followed" : "plain";
    } catch (error) {
      if (isRefusedLink(error)) return "refused";
      if (isHeadpondError(error, "not-found", "not-a-directory", "denied", "invalid")) return "plain";
      throw error;
    }
  }

  async #decide(mountId: MountId, { key, target, use }: FollowedLink, mayNote: boolean): Promise<boolean> {
    const { namespace, sharing, notes } = this.#deps;
    if (!namespace.policy.isOn) return true;
    const mount = namespace.mountWithSecrets(mountId);
    if (mount === undefined) return false;
    const root = await this.#rootOf(mount);
    const isOutside = target.startsWith("/");
    const link = located(mount, key);
    const { targets, below } = isOutside
      ? await this.#pathsOf(target as Path)
      : { targets: [located(mount, target)], below: [] };
    if (use === "write") {
      // Renaming a directory moves the mounted ones in it.
      return [targets, ...below.map((top) => [top])]
        .filter((paths) => sharing.guardsLink(link, paths))
        .every((paths) => sharing.grantsAllowLink(link, paths, use) && sharing.tokensAllowLink(link, paths, use));
    }
    const isGuarded = sharing.guardsLink(link, targets);
    const isOwnBlob = isBlobOf(joinPath(root, key), isOutside ? target : joinPath(root, target));
    if (isGuarded && !sharing.grantsAllowLink(link, targets, isOwnBlob ? "read-own-blob" : use)) {
      if (mayNote) await this.#noteLost(mount, link.path);
      return false;
    }
    const note = { path: link.path, targets: targets.map(({ path }) => path) };
    const isLost = (): boolean => notes.has({ path: link.path, targets: [] });
    const leavesSite = isGuarded && !isOwnBlob && !sharing.sitesAllowLink(link, targets);
    if (mayNote && isGuarded && (leavesSite || notes.leavesScope(note)))
      await notes.add(notes.covers(note) ? [] : [note]);
    else if (mayNote && isLost()) await notes.forget(link.path);
    // A note without targets hides the link from every token that could have made it.
    return !isGuarded || notes.covers(note) || isLost() || (!leavesSite && sharing.tokensAllowLink(link, targets, use));
  }

  /** Only the link itself is noted, because the names behind it are another team's. */
  async #noteLost(mount: MountRow, path: Path): Promise<void> {
    const { notes } = this.#deps;
    const note = { path, targets: [] };
    if (!notes.has(note) && (await this.kindOf(mount, parentPath(path) ?? path)) !== "refused") await notes.add([note]);
  }

  /** The paths of a place in all mounts, and those of the mounts whose directories it contains. */
  async #pathsOf(realPath: Path): Promise<{ targets: Located[]; below: Located[] }> {
    const targets: Located[] = [];
    const below: Located[] = [];
    for (const mount of this.mounts()) {
      const root = await this.#rootOf(mount);
      if (isWithin(realPath, root)) targets.push(located(mount, relativePath(realPath, root)));
      else if (isWithin(root, realPath)) below.push(located(mount, ""));
    }
    return { targets, below };
  }

  /** Another team's broken mount must not fail the request, so its directory then counts as it is written. */
  async #rootOf(mount: MountRow): Promise<Path> {
    const store = await this.#deps.stores.of(mount).catch(() => undefined);
    return (store?.localPath?.("").slice(0, -1) ?? parseFileUri(mount.uri)) as Path;
  }
}

function located({ id, path }: MountRow, key: string): Located {
  return { mountId: id, path: key === "" ? path : joinPath(path, key) };
}

/** In a Hugging Face cache, each file of a snapshot is a link to a blob of the same repository. */
function isBlobOf(link: string, target: string): boolean {
  const [, repository] = /^(.*\/(?:models|datasets|spaces)--[^/]+)\/blobs\/[^/]+$/.exec(target) ?? [];
  return repository !== undefined && link.startsWith(`${repository}/snapshots/`);
}
