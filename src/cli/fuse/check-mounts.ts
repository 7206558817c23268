/** The findings of `doctor` about this machine's FUSE mounts. */

import type { Finding } from "../../base/status/checks.ts";
import { loadLinux } from "../../io/fuse/linux.ts";
import { fileSystemType } from "../../io/fuse/mounting.ts";
import { kernelMounts } from "../../io/system/mount-table.ts";
import { Keepers } from "./keepers.ts";

export async function checkMounts(): Promise<Finding[]> {
  const hasMounts = process.platform === "linux" && kernelMounts().some(({ type }) => type === fileSystemType);
  const linux = hasMounts ? await loadLinux() : undefined;
  const mounts = linux === undefined ? [] : await new Keepers(linux, undefined).statuses();
  return mounts.map((mount): Finding => {
    const check = `fuse ${mount.directory}`;
    if (mount.state === "no-keeper") return { check, state: "warning", message: "no keeper of this user is running" };
    if (mount.state !== "serving") return { check, state: "problem", message: `${mount.state}: ${mount.reason}` };
    const { passthroughProblem: why } = mount;
    return { check, state: "ok", message: why === undefined ? "uses passthrough" : `no passthrough: ${why}` };
  });
}
