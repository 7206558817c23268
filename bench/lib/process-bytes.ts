/**
 * The kernel's counts of bytes that processes wrote to disks and sockets. Disk bytes count whole dirtied pages
 * (`/proc/PID/io`), so a small write costs 4 KiB. Closed sockets are not counted, so use it for persistent connections.
 */

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";

export type ProcessBytes = { readonly written: number; readonly sent: number };

/** Undefined where the kernel or the tool `ss` (iproute2) does not say. */
export function processBytes(pids: readonly number[]): ProcessBytes | undefined {
  try {
    let written = 0;
    for (const pid of pids) {
      written += Number(/^write_bytes: ([0-9]+)$/m.exec(readFileSync(`/proc/${pid}/io`, "utf8"))?.[1]);
    }
    const table = execFileSync("ss", ["-H", "-t", "-n", "-i", "-O", "-p"], { encoding: "utf8", maxBuffer: 2 ** 28 });
    const wanted = new Set(pids.map(String));
    let sent = 0;
    for (const line of table.split("\n")) {
      if (wanted.has(/pid=([0-9]+)/.exec(line)?.[1] ?? "")) sent += sentBytes(line);
    }
    return { written, sent };
  } catch {
    return undefined;
  }
}

function sentBytes(line: string): number {
  return Number(/bytes_sent:([0-9]+)/.exec(line)?.[1] ?? 0);
}
