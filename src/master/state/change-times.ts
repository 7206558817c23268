/**
 * Decides from when on the etags of a `file://` mount include the change time (base/file-system-etag.ts). Older masters
 * compute other etags, so it begins with a feature level. Files of the mounts that exist by then keep their etags, and
 * so their cached data and commit ids, until they next change.
 */

import type { FileDescriptor } from "../../base/file.ts";
import { hasChangeTime, withoutChangeTime } from "../../base/file-system-etag.ts";
import type { MountId } from "../../base/ids.ts";
import type { SetSetting } from "../../namespace/command.ts";
import { changeTimesLevel } from "../../namespace/feature-level.ts";
import type { Namespace } from "../../namespace/namespace.ts";

type Options = Readonly<Record<string, string>>;
type Mount = { readonly id: MountId; readonly uri: string };

/** `sinceMs` is wall time, because it is compared with the times of files. */
type Start = { readonly sinceMs: number; readonly lastMountId: number };

const settingKey = "change-times";

/** The setting to write just before the level is reached. Undefined if no mount needs it. */
export function changeTimesStart(
  mounts: readonly Mount[],
  wallMs: number,
): Pick<SetSetting, "kind" | "key" | "value"> | undefined {
  const ids = mounts.filter(isFileSystem).map(({ id }) => id);
  if (ids.length === 0) return undefined;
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

/** The descriptor for a worker of release `software`. One before 0.5.0 would take a change time for another content. */
export function readableBy(
  software: string,
  file: FileDescriptor,
  namespace: Pick<Namespace, "mountWithSecrets">,
): FileDescriptor {
  if (!/^0\.[0-4]\./.test(software) || !hasChangeTime(file.etag)) return file;
  const mount = namespace.mountWithSecrets(file.mountId);
  return mount !== undefined && isFileSystem(mount) ? { ...file, etag: withoutChangeTime(file.etag) } : file;
}

export function isFileSystem({ uri }: Mount): boolean {
  return /^file:/i.test(uri);
}
