/**
 * Decides from when on the etags of a `file://` mount include the change time (base/file-system-etag.ts). The state of
 * an old release has etags without it. Files of the mounts that exist at its upgrade keep those, and so their cached data
 * and commit ids, until they next change.
 */

import type { MountId } from "../../base/ids.ts";
import type { SetSetting } from "../../namespace/command.ts";
import { changeTimesLevel } from "../../namespace/feature-level.ts";
import type { Namespace } from "../../namespace/namespace.ts";

type Options = Readonly<Record<string, string>>;
type Mount = { readonly id: MountId; readonly uri: string };

/** `sinceMs` is wall time, because it is compared with the times of files. */
type Start = { readonly sinceMs: number; readonly lastMountId: number };

const settingKey = "change-times";

/** The setting to write just before the level is reached. Undefined if it has been, or no mount needs it. */
export function changeTimesStart(
  namespace: Pick<Namespace, "featureLevel" | "mounts">,
  wallMs: number,
): Pick<SetSetting, "kind" | "key" | "value"> | undefined {
  const ids = namespace
    .mounts()
    .filter(isFileSystem)
    .map(({ id }) => id);
  if (namespace.featureLevel >= changeTimesLevel || ids.length === 0) return undefined;
  const start: Start = { sinceMs: Math.ceil(wallMs), lastMountId: Math.max(...ids) };
  return { kind: "set-setting", key: settingKey, value: JSON.stringify(start) };
}

/** The options that the cluster's state gives a mount's store, unless the mount sets them. */
export function changeTimeOptions(namespace: Pick<Namespace, "featureLevel" | "documents">, mount: Mount): Options {
  if (!isFileSystem(mount) || namespace.featureLevel < changeTimesLevel) return {};
  const text = namespace.documents.setting(settingKey);
  const start = text === undefined ? undefined : (JSON.parse(text) as Start);
  return { changeTimeSince: String(start !== undefined && mount.id <= start.lastMountId ? start.sinceMs : 0) };
}

export function isFileSystem({ uri }: Mount): boolean {
  return /^file:/i.test(uri);
}
