/** Change notices from webhook senders, and their mapping from under store locations to namespace paths. */

import { HeadpondError } from "../../base/errors.ts";
import type { HubRepository } from "../../base/models/hub-uri.ts";
import { isWithin, joinPath, type Path, parsePath } from "../../base/path.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { type RefreshTarget, refreshTargetsMax } from "../../rpc/hook-schemas.ts";
import { type ChangedObject, keyInMount } from "../../under-store/change-notice.ts";

/** `isTree`: everything below it may have changed. */
export type Change =
  | { readonly place: ChangedObject; readonly isTree?: boolean }
  /** From a sender that knows this cluster: an absolute path, or one relative to the webhook's path. */
  | { readonly path: string };

export type ChangeMessage = {
  /** Stable across delivery attempts. Absent if the sender provides none. */
  readonly id?: string;
  readonly changes: readonly Change[];
  /** The response body that the sender expects. */
  readonly reply?: Readonly<Record<string, unknown>>;
};

export type KnownMounts = {
  readonly mounts: () => readonly MountRow[];
  readonly mountOf: (path: Path) => MountRow | undefined;
  /** The directories of a Hub repository that are known under another name or spelling. */
  readonly hubDirectories?: (repository: HubRepository) => readonly Path[];
};

/** The distinct mounted paths to refresh at or below `within`. A bucket is refreshed in every mount that exposes it. */
export function pathsToRefresh(changes: readonly Change[], within: Path, known: KnownMounts): readonly RefreshTarget[] {
  const targets = new Map<Path, RefreshTarget>();
  const mounts = known.mounts();
  const add = (path: Path, isTree: boolean): void => {
    if (!isWithin(path, within)) return;
    targets.set(path, { path, isTree: isTree || targets.get(path)?.isTree === true });
    if (targets.size > refreshTargetsMax) {
      throw new HeadpondError(
        "invalid",
        `more than ${refreshTargetsMax} changes in one message: split it into smaller messages`,
      );
    }
  };
  for (const change of changes) {
    if ("path" in change) {
      const path = parsePath(change.path.startsWith("/") ? change.path : `${within}/${change.path}`);
      if (!isWithin(path, within)) {
        throw new HeadpondError("invalid", `${path} is not below ${within}, which this webhook is for`);
      }
      add(path, true);
      continue;
    }
    if (change.place.store === "hf")
      for (const path of known.hubDirectories?.(change.place.repository) ?? []) add(path, true);
    for (const mount of mounts) {
      const path = pathIn(mount, change.place);
      if (path === undefined || known.mountOf(path)?.id !== mount.id) continue;
      // A mount with a versioned root changes as a whole.
      if (mount.root === undefined) add(path, change.isTree === true || path === mount.path);
      else add(mount.path, true);
    }
  }
  return [...targets.values()];
}

/** Undefined if the mount does not expose the key, or the key is not a valid path. */
function pathIn(mount: MountRow, place: ChangedObject): Path | undefined {
  const key = keyInMount(mount, place);
  if (key === undefined) return undefined;
  if (key === "") return mount.path;
  try {
    const path = parsePath(joinPath(mount.path, key));
    // `a//b` in a store is not `a/b`.
    return path === joinPath(mount.path, key) ? path : undefined;
  } catch {
    return undefined;
  }
}
