/** What a sender tells: which places of which stores have changed; and which paths these are here. */

import { HeadpondError } from "../../base/errors.ts";
import { isWithin, joinPath, type Path, parsePath } from "../../base/path.ts";
import type { MountRow } from "../../namespace/registry.ts";
import { type StoreLook, storeLooksMax } from "../../rpc/hook-schemas.ts";
import { keyInMount, type ToldPlace } from "../../under-store/change-notice.ts";

/** `isTree`: all below it may have changed. */
export type ToldChange =
  | { readonly place: ToldPlace; readonly isTree?: boolean }
  /** Of who knows this cluster: a path, or one below that of the hook. */
  | { readonly path: string };

export type ToldMessage = {
  /** The same for each attempt to deliver it; absent: its sender gives none. */
  readonly id?: string;
  readonly changes: readonly ToldChange[];
  /** What the sender wants to read in the answer. */
  readonly reply?: Readonly<Record<string, unknown>>;
};

export type KnownMounts = {
  readonly mounts: () => readonly MountRow[];
  readonly mountOf: (path: Path) => MountRow | undefined;
};

/** Each once; nothing outside of `within`, nothing that no mount shows. A bucket that several mounts show is looked at in all of them. */
export function looksFor(changes: readonly ToldChange[], within: Path, known: KnownMounts): readonly StoreLook[] {
  const looks = new Map<Path, StoreLook>();
  const mounts = known.mounts();
  const add = (path: Path, isTree: boolean): void => {
    if (!isWithin(path, within)) return;
    looks.set(path, { path, isTree: isTree || looks.get(path)?.isTree === true });
    if (looks.size > storeLooksMax) {
      throw new HeadpondError("invalid", `more than ${storeLooksMax} changes in one message: tell them one by one`);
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
    for (const mount of mounts) {
      const path = pathIn(mount, change.place);
      if (path === undefined || known.mountOf(path)?.id !== mount.id) continue;
      // What such a mount shows changes as a whole.
      if (mount.root === undefined) add(path, change.isTree === true || path === mount.path);
      else add(mount.path, true);
    }
  }
  return [...looks.values()];
}

/** Undefined: the mount does not show it, or no path can express it. */
function pathIn(mount: MountRow, place: ToldPlace): Path | undefined {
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
