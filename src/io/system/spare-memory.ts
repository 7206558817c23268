/**
 * Estimates how much page cache this process can fill without taking memory that is in use: free memory plus unmapped
 * file pages, less a tenth of the total. It is the smallest such value of the machine and of every memory cgroup that
 * the process is in (versions 1 and 2), because page cache is charged to the cgroup that reads it. 0 outside Linux.
 */

import { readFileSync } from "node:fs";
import { orUndefined } from "../../base/lenient.ts";
import { KiB } from "../../base/units.ts";

const reserveShare = 0.1;

/** The files of a memory cgroup (the kernel's admin-guide/cgroup-v2 and cgroup-v1/memory). */
const hierarchies = [
  {
    line: /^0::(.*)$/m,
    root: "/sys/fs/cgroup",
    limits: ["memory.max", "memory.high"],
    usage: "memory.current",
    pages: ["inactive_file", "active_file", "file_mapped"],
  },
  {
    line: /^[0-9]+:(?:[^:]*,)?memory(?:,[^:]*)?:(.*)$/m,
    root: "/sys/fs/cgroup/memory",
    limits: ["memory.limit_in_bytes"],
    usage: "memory.usage_in_bytes",
    pages: ["total_inactive_file", "total_active_file", "total_mapped_file"],
  },
] as const;

/** Returns the text of a file, or "" if it cannot be read. */
type ReadText = (path: string) => string;

export function spareMemoryBytes(read: ReadText = textOf): number {
  const machine = read("/proc/meminfo");
  const unused =
    (field(machine, "MemFree:") + reclaimable(machine, ["Inactive(file):", "Active(file):", "Mapped:"])) * KiB;
  let spare = unused - field(machine, "MemTotal:") * KiB * reserveShare;
  for (const { limitBytes, usedBytes } of limitedCgroups(read)) {
    spare = Math.min(spare, limitBytes * (1 - reserveShare) - usedBytes);
  }
  return Math.max(0, Math.floor(spare));
}

/** The tightest limit, or infinity. Node ignores those of parents, such as a systemd slice or a Slurm job. */
export function cgroupLimitBytes(read: ReadText = textOf): number {
  return Math.min(...Array.from(limitedCgroups(read), ({ limitBytes }) => limitBytes));
}

/** The process's memory cgroups and their ancestors that have a limit. Reclaimable page cache does not count as used. */
function* limitedCgroups(read: ReadText): Generator<{ readonly limitBytes: number; readonly usedBytes: number }> {
  const membership = read("/proc/self/cgroup");
  for (const { line, root, limits, usage, pages } of hierarchies) {
    const names = line.exec(membership)?.[1]?.split("/").filter(Boolean);
    // In a container the root may be the process's own cgroup, and the deeper paths do not exist.
    for (let depth = names?.length ?? -1; depth >= 0; depth--) {
      const directory = [root, ...(names ?? []).slice(0, depth)].join("/");
      const values = limits.map((name) => Number.parseInt(read(`${directory}/${name}`), 10));
      const limitBytes = Math.min(...values.filter(Number.isFinite));
      if (!Number.isFinite(limitBytes)) continue;
      const usedBytes = Number(read(`${directory}/${usage}`)) - reclaimable(read(`${directory}/memory.stat`), pages);
      yield { limitBytes, usedBytes };
    }
  }
}

/** The pages of earlier models stay active until memory is short, so only those that a program maps count as used. */
function reclaimable(text: string, [inactive, active, mapped]: readonly [string, string, string]): number {
  return field(text, inactive) + Math.max(0, field(text, active) - field(text, mapped));
}

/** The number after `name` at the start of a line, or 0. */
function field(text: string, name: string): number {
  const line = text.split("\n").find((each) => each.startsWith(`${name} `));
  return Number.parseInt(line?.slice(name.length) ?? "0", 10);
}

function textOf(path: string): string {
  return orUndefined(() => readFileSync(path, "utf8")) ?? "";
}
