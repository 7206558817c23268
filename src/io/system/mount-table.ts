/** The kernel's table of mounts (proc_pid_mountinfo(5)). Reading it touches no mount, so it never waits for one. */

import { readFileSync } from "node:fs";

export type KernelMount = {
  readonly directory: string;
  /** `major:minor`. Unique among the live file systems of a machine, and shared by their bind mounts. */
  readonly device: string;
  /** The mounted directory, relative to the root of its file system. */
  readonly root: string;
  readonly type: string;
  readonly source: string;
  /** Those of the mount, then those of its file system. */
  readonly options: readonly string[];
};

/** The mounts of this mount namespace. Of those on one directory, the last is visible. */
export function kernelMounts(): KernelMount[] {
  return parseMountInfo(readFileSync("/proc/self/mountinfo", "utf8"));
}

/** Skips a line that is cut off before its separator. */
export function parseMountInfo(text: string): KernelMount[] {
  const lines = text.split("\n").filter((line) => line.includes(" - "));
  return lines.map((line) => {
    const fields = line.split(" ").map(unescaped);
    const [, , device = "", root = "", directory = "", mountOptions = ""] = fields;
    const [type = "", source = "", superOptions = ""] = fields.slice(fields.indexOf("-", 6) + 1);
    return { directory, device, root, type, source, options: `${mountOptions},${superOptions}`.split(",") };
  });
}

/** White space and backslashes are written in octal. */
function unescaped(field: string): string {
  return field.replaceAll(/\\([0-7]{3})/g, (_, octal: string) => String.fromCharCode(Number.parseInt(octal, 8)));
}
