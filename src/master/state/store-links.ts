/**
 * Decides whether a key of a `file://` mount may lead, through symbolic links, to another place on the file system. It
 * finds the paths under which the namespace shows that place, and asks the sharing rule.
 */

import type { MountId } from "../../base/ids.ts";
import { isWithin, joinPath, type Path, relativePath } from "../../base/path.ts";
import type { FollowedLink } from "../../base/symlinks.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { parseFileUri } from "../../under-store/local/scheme.ts";
import { isFileSystem } from "./change-times.ts";
import type { Located, SharingRule } from "./sharing-rule.ts";
import type { UnderStores } from "./under-stores.ts";

type Dependencies = {
  readonly namespace: Pick<Namespace, "policy" | "mounts" | "mountWithSecrets">;
  readonly stores: Pick<UnderStores, "of">;
  readonly sharing: SharingRule;
};

export class StoreLinks {
  readonly #deps: Dependencies;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** The mounts whose stores can have links. */
  mounts(): MountRow[] {
    const { namespace } = this.#deps;
    return namespace
      .mounts()
      .filter(isFileSystem)
      .flatMap(({ id }) => namespace.mountWithSecrets(id) ?? []);
  }

  async allows(mountId: MountId, { key, target, use }: FollowedLink): Promise<boolean> {
    const { namespace, sharing } = this.#deps;
    if (!namespace.policy.isOn) return true;
    const mount = namespace.mountWithSecrets(mountId);
    if (mount === undefined) return false;
    const root = await this.#rootOf(mount);
    const isOutside = target.startsWith("/");
    const link = located(mount, key);
    const { targets, below } = isOutside
      ? await this.#pathsOf(target as Path)
      : { targets: [located(mount, target)], below: [] };
    // Renaming a directory moves the mounted ones in it.
    if (use === "write" && !below.every((top) => sharing.mayFollow(link, [top], use))) return false;
    // With `links=all`, an administrator has opened what no mount shows.
    if (targets.length === 0) return true;
    const isOwnBlob = use === "read" && isBlobOf(joinPath(root, key), isOutside ? target : joinPath(root, target));
    return sharing.mayFollow(link, targets, isOwnBlob ? "read-own-blob" : use);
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
