/** Runs masters and workers of an earlier release, taken from the repository's history. */

import { execFileSync, spawnSync } from "node:child_process";
import { mkdir, symlink } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { installNode } from "./node-releases.ts";
import type { StartOptions } from "./role-process.ts";

/** Releases 0.3.0 and 0.4.0 crash on Node 26.15. */
const earlierNode = "24.0.0";
const root = fileURLToPath(new URL("../../..", import.meta.url));

/** The reason to skip a test, or false. */
export function whyNoRelease(commit: string): string | false {
  const isKnown = spawnSync("git", ["cat-file", "-e", `${commit}^{commit}`], { cwd: root }).status === 0;
  return !isKnown && `the history of this checkout lacks ${commit}`;
}

/** Unpacks the release below `directory`, and returns the options with which `startConfiguredRole` runs it. */
export async function unpackRelease(commit: string, directory: string): Promise<StartOptions> {
  const node = await installNode(earlierNode);
  const target = join(directory, commit);
  await mkdir(target);
  execFileSync("bash", ["-c", 'git archive "$0" bin src package.json | tar -x -C "$1"', commit, target], { cwd: root });
  await symlink(join(root, "node_modules"), join(target, "node_modules"));
  // Replaces the first two words of the command line: `node PROGRAM ARGS`.
  return { prefix: ["bash", "-c", 'exec "$0" "$1" "${@:4}"', node, join(target, "bin", "headpond")] };
}
