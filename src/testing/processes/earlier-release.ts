/** Runs masters and workers of an earlier release, taken from the repository's history. */

import { execFile, spawnSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { mkdir, realpath, rm, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { releaseOnly } from "../release-check.ts";
import { cacheDirectory, madeOnce } from "./made-once.ts";
import { earlierNode, installNode } from "./node-releases.ts";
import type { StartOptions } from "./role-process.ts";

const root = fileURLToPath(new URL("../../..", import.meta.url));
const run = promisify(execFile);

/** The releases that the upgrade tests run, oldest first. `scripts/release.mjs` appends to the file. */
export function earlierReleases(): { release: string; commit: string; skip: string | false }[] {
  const commits = JSON.parse(readFileSync(new URL("releases.json", import.meta.url), "utf8")) as Record<string, string>;
  return Object.entries(commits).map(([release, commit], index, all) => {
    // Two, because right after a release the newest has the same code as the checkout.
    const isRecent = index >= all.length - 2;
    return { release, commit, skip: (!isRecent && releaseOnly) || whyNoRelease(commit) };
  });
}

/** The reason to skip a test, or false. */
export function whyNoRelease(commit: string): string | false {
  const isKnown = spawnSync("git", ["cat-file", "-e", `${commit}^{commit}`], { cwd: root }).status === 0;
  return !isKnown && `the history of this checkout lacks ${commit}`;
}

/** Replaces `directory` with the release's sources and chart. They use this checkout's packages. */
export async function unpackRelease(commit: string, directory: string): Promise<void> {
  await rm(directory, { recursive: true, force: true });
  await mkdir(directory, { recursive: true });
  const unpack = 'git archive "$0" | tar -x -C "$1"';
  await run("bash", ["-c", unpack, commit, directory], { cwd: root });
  await symlink(await realpath(join(root, "node_modules")), join(directory, "node_modules"));
}

/** Builds the release once, with its own build script, and returns the options with which `startRole` runs it. */
export async function buildRelease(commit: string, givenNode?: string): Promise<StartOptions> {
  const node = givenNode ?? (await installNode(earlierNode));
  const directory = join(cacheDirectory, "releases", commit);
  const program = join(directory, "built", "bin", "headpond");
  const marker = join(directory, "complete");
  await madeOnce(
    `release-${commit}`,
    () => (existsSync(marker) ? program : undefined),
    async () => {
      await unpackRelease(commit, directory);
      // The first argument is not the script's path, with which it would take itself for the main module.
      const build = "await (await import(process.argv[2])).buildProgram(process.argv[1])";
      const args = [join(directory, "built"), join(directory, "scripts", "build.mjs")];
      await run(process.execPath, ["--input-type=module", "--eval", build, ...args], { cwd: directory });
      await writeFile(marker, "");
      return program;
    },
  );
  // Replaces the first two words of the command line: `node PROGRAM ARGS`.
  return { prefix: ["bash", "-c", 'exec "$0" "$1" "${@:4}"', node, program] };
}
