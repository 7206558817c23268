/** Packs and unpacks a release's recording: a tar file with holes and hard links, compressed with Zstandard. */

import { execFile, execFileSync } from "node:child_process";
import { mkdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { constants, zstdCompressSync, zstdDecompressSync } from "node:zlib";
import type { Release } from "./releases.ts";
import type { Recording } from "./report.ts";

/** The data names paths below this directory, where it was written. */
export const recordingRoot = "/tmp/headpond-recording";

const run = promisify(execFile);

export function archiveOf({ name }: Release): string {
  return join(import.meta.dirname, "testdata", `${name}.tar.zst`);
}

/** Throws if the data contains one of the `forbidden` texts. */
export async function pack(release: Release, directory: string, forbidden: readonly string[]): Promise<void> {
  // Logs are preallocated with zeros, and tar only looks for holes in files that have some.
  const copy = `${directory}.sparse`;
  await run("cp", ["-a", "--sparse=always", directory, copy]);
  // The POSIX format keeps fractions of seconds, which are part of an ETag.
  const format = ["--format=posix", "--pax-option=delete=atime,delete=ctime", "--owner=0", "--group=0"];
  const args = ["-c", "--sparse", "--sort=name", "--numeric-owner", ...format, "-C", copy, "."];
  const { stdout: tar } = await run("tar", args, { encoding: "buffer", maxBuffer: Infinity });
  await rm(copy, { recursive: true });
  const found = forbidden.find((text) => tar.includes(text));
  if (found !== undefined) throw new Error(`the data of ${release.name} contains ${found}: see ${directory}`);
  const params = { [constants.ZSTD_c_compressionLevel]: 19 };
  await writeFile(archiveOf(release), zstdCompressSync(tar, { params }));
}

export async function unpack(release: Release, directory: string): Promise<Recording> {
  await mkdir(directory, { recursive: true });
  const input = zstdDecompressSync(await readFile(archiveOf(release)));
  execFileSync("tar", ["-x", "--no-same-owner", "--preserve-permissions", "-C", directory], { input });
  return JSON.parse(await readFile(join(directory, "recording.json"), "utf8")) as Recording;
}
