/** Reads the request counters of a Linux block device (Documentation/block/stat.rst), which tell slow from hung. */

import fs from "node:fs";
import { orUndefined } from "../../base/lenient.ts";
import type { DriveCounters } from "./disk.ts";

/** Undefined for network and memory file systems, without `/sys`, and if the device keeps no statistics. */
export async function driveCountersOf(path: string): Promise<(() => DriveCounters | undefined) | undefined> {
  const { dev } = await fs.promises.stat(path, { bigint: true });
  // The encoding of makedev(3).
  const major = ((dev >> 8n) & 0xfffn) | ((dev >> 32n) & ~0xfffn);
  const minor = (dev & 0xffn) | ((dev >> 12n) & 0xffffff00n);
  const read = (): DriveCounters | undefined =>
    orUndefined(() => parseDriveCounters(fs.readFileSync(`/sys/dev/block/${major}:${minor}/stat`, "latin1")));
  return read() === undefined ? undefined : read;
}

function parseDriveCounters(text: string): DriveCounters | undefined {
  const fields = text.trim().split(/\s+/).map(Number);
  // Reads, writes, discards and flushes.
  const completed = [0, 4, 11, 15].reduce((sum, at) => sum + (fields[at] ?? 0), 0);
  return completed > 0 ? { completed, reads: fields[0] ?? 0, inFlight: fields[8] ?? 0 } : undefined;
}
