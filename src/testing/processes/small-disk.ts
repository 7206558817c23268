/** Small in-memory file systems, for tests of full disks. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

/** Why no file system can be mounted here; false: one can. */
export function whyNoMounts(): string | false {
  if (process.platform !== "linux") return "file systems in memory are mounted on Linux only";
  if (process.getuid?.() !== 0) return "mounting needs root";
  // Containers often have root without the right to mount.
  const tried = spawnSync("unshare", ["--mount", "mount", "-t", "tmpfs", "tmpfs", "/mnt"]);
  return tried.status === 0 ? false : "this root may not mount";
}

export async function withSmallDisk(sizeMiB: number, use: (path: string) => Promise<void>): Promise<void> {
  const path = await mkdtemp(join(tmpdir(), "headpond-disk-"));
  const mounted = spawnSync("mount", ["-t", "tmpfs", "-o", `size=${sizeMiB}m`, "tmpfs", path]);
  assert.equal(mounted.status, 0, String(mounted.stderr));
  try {
    await use(path);
  } finally {
    const unmounted = spawnSync("umount", [path]);
    if (unmounted.status !== 0) spawnSync("umount", ["-l", path]);
    await rm(path, { recursive: true, force: true });
  }
}
