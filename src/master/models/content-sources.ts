/** The files from which a content may be fetched for one of its paths: that file, then those of the same team. */

import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { SharingRule } from "../state/sharing-rule.ts";

type Dependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "mountOf">;
  readonly sharing: Pick<SharingRule, "audienceOf">;
};

/** `places` are those of the content. `path` may have been removed. Without access control, all are one team. */
export function sourcesFor(
  { leadership, sharing }: Dependencies,
  { id, path }: { readonly id: FileVersionId; readonly path: Path },
  places: readonly FileDescriptor[],
): FileDescriptor[] {
  const { namespace } = leadership;
  const own = places.find((place) => place.path === path) ?? namespace.currentAt(id, path);
  const mount = leadership.mountOf(path);
  const others = places.filter((place) => place !== own);
  const near = others.filter(({ mountId }) => mountId === mount?.id);
  const isOfTeam = (at: Path): boolean => sharing.audienceOf(at).hasUsersOf(sharing.audienceOf(path));
  const standIns = namespace.policy.isOn
    ? near.filter((place) => isWorkerStorage(mount) || isOfTeam(place.path))
    : [...new Set([...near, ...others])];
  return own === undefined ? standIns : [own, ...standIns];
}
