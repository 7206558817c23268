/** Runs masters and workers of an earlier release, taken from the repository's history. */

import { execFile, spawnSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { cp, mkdir, rm, symlink, writeFile } from "node:fs/promises";
import { join, relative } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { present } from "../../base/assert.ts";
import { oldestRelease } from "../../base/releases.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { cacheDirectory, madeOnce } from "./made-once.ts";
import type { StartOptions } from "./role-process.ts";

type LockFile = { readonly packages: Readonly<Record<string, { readonly version: string }>> };

const root = fileURLToPath(new URL("../../..", import.meta.url));
const run = promisify(execFile);

/** The commit of each release, oldest first. `scripts/release.mjs` appends to the file. */
export function releaseCommits(): Record<string, string> {
  return JSON.parse(readFileSync(new URL("releases.json", import.meta.url), "utf8")) as Record<string, string>;
}

/** The oldest one that runs beside this checkout, and so the one that differs most from it. */
export function oldestSupported(): { release: string; commit: string; skip: string | false } {
  const commit = present(releaseCommits()[oldestRelease], `${oldestRelease} is listed`);
  return { release: oldestRelease, commit, skip: whyNoRelease(commit) };
}

/** The reason to skip a test, or false. */
export function whyNoRelease(commit: string): string | false {
  const isKnown = spawnSync("git", ["cat-file", "-e", `${commit}^{commit}`], { cwd: root }).status === 0;
  return !isKnown && `the history of this checkout lacks ${commit}`;
}

/** Replaces `directory` with the release's sources and chart, and links the packages of its lock file. */
export async function unpackRelease(commit: string, directory: string): Promise<void> {
  await rm(directory, { recursive: true, force: true });
  await mkdir(directory, { recursive: true });
  const unpack = 'git archive "$0" | tar -x -C "$1"';
  await run("bash", ["-c", unpack, commit, directory], { cwd: root });
  await symlink(await installPackages(directory), join(directory, "node_modules"));
}

/** Unpacks the release once. Returns its directory and its Node: releases before 0.14.0 have one among their packages. */
export async function releaseSources(commit: string): Promise<{ directory: string; node: string }> {
  const directory = join(cacheDirectory, "release-sources", commit);
  await madeIn(directory, () => unpackRelease(commit, directory));
  const pinned = join(directory, "node_modules/node/bin/node");
  return { directory, node: existsSync(pinned) ? pinned : process.execPath };
}

/** Builds the release once, with its own build script, and returns the options with which `startRole` runs it. */
export async function buildRelease(commit: string): Promise<StartOptions> {
  const { directory, node } = await releaseSources(commit);
  const built = join(directory, "built");
  await madeIn(built, async () => {
    // The first argument is not the script's path, with which it would take itself for the main module.
    const build = "await (await import(process.argv[2])).buildProgram(process.argv[1])";
    const args = [built, join(directory, "scripts", "build.mjs")];
    await run(node, ["--input-type=module", "--eval", build, ...args], { cwd: directory });
  });
  // Replaces the first two words of the command line: `node PROGRAM ARGS`.
  return { prefix: ["bash", "-c", 'exec "$0" "$1" "${@:4}"', node, join(built, "bin", "headpond")] };
}

/** Releases that lock the same versions share one `node_modules`, whose path this returns. */
async function installPackages(sources: string): Promise<string> {
  const { packages } = JSON.parse(readFileSync(join(sources, "package-lock.json"), "utf8")) as LockFile;
  const versions = Object.entries(packages).flatMap(([path, { version }]) => (path === "" ? [] : `${path}@${version}`));
  const directory = join(cacheDirectory, "release-packages", digestHex("sha256", versions.join()).slice(0, 12));
  await madeIn(directory, async () => {
    await cp(sources, directory, { recursive: true });
    const args = ["ci", "--include=dev", "--prefer-offline", "--no-audit", "--no-fund", "--loglevel=error"];
    await run("npm", args, { cwd: directory });
  });
  return join(directory, "node_modules");
}

/** Calls `make` unless an earlier call, of any process, has completed `directory`. */
async function madeIn(directory: string, make: () => Promise<void>): Promise<void> {
  const marker = join(directory, "complete");
  await madeOnce(
    relative(cacheDirectory, directory).replaceAll("/", "-"),
    () => existsSync(marker) || undefined,
    async () => {
      await rm(directory, { recursive: true, force: true });
      await make();
      await writeFile(marker, "");
      return true;
    },
  );
}
