/** Keeps Headpond's own data off its FUSE mounts: a worker that read through a mount would wait for itself. */

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { HeadpondError } from "../../base/errors.ts";
import { isWithin } from "../../base/path.ts";
import { kernelMounts } from "../system/mount-table.ts";
import { fileSystemType } from "./mounting.ts";

/** Throws `invalid`. Touches no mount, and therefore follows no symbolic link. */
export function refuseOwnMount(directory: string, use: "a cache directory" | "a file:// store"): void {
  if (!existsSync("/proc/self/mountinfo")) return;
  const mount = kernelMounts().findLast((each) => isWithin(resolve(directory), each.directory));
  if (mount?.type !== fileSystemType) return;
  const reason = `it lies in Headpond's FUSE mount ${mount.directory}, which would wait for itself`;
  throw new HeadpondError("invalid", `${directory} cannot be ${use}: ${reason}. Choose another directory`);
}
