/** The Node releases that Headpond supports, as the npm package `node` offers them now. They are installed into `.cache/`. */

import { existsSync, readFileSync } from "node:fs";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { succeed } from "./installed-package.ts";
import { cacheDirectory, madeOnce } from "./made-once.ts";

/** The oldest Node of earlier releases, which bin/headpond still accepts. 0.3.0 and 0.4.0 crash on Node 26.15. */
export const earlierNode = "24.0.0";

/** The oldest release that `engines` allows, then the newest of each line. */
export async function supportedNodeVersions(): Promise<readonly string[]> {
  const manifest = readFileSync(new URL("../../../package.json", import.meta.url), "utf8");
  const { engines } = JSON.parse(manifest) as { readonly engines: { readonly node: string } };
  const listed = await succeed(import.meta.dirname, "npm", "view", `node@${engines.node}`, "version", "--json");
  const versions = (JSON.parse(listed) as string[]).sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
  const newestOfLine = new Map(versions.map((version) => [version.split(".")[0], version]));
  return [...new Set([...versions.slice(0, 1), ...newestOfLine.values()])];
}

/** The path of that release's `node`. */
export async function installNode(version: string): Promise<string> {
  if (version === process.versions.node) return process.execPath;
  const directory = join(cacheDirectory, `node-${version}`);
  const node = join(directory, "node_modules/node/bin/node");
  const stamp = join(directory, "complete");
  return madeOnce(
    `node-${version}`,
    () => (existsSync(stamp) ? node : undefined),
    async () => {
      await rm(directory, { recursive: true, force: true });
      await mkdir(directory);
      await succeed(directory, "npm", "install", "--loglevel=error", "--prefix", directory, `node@${version}`);
      await writeFile(stamp, "");
      return node;
    },
  );
}

/** The newest release of the line that the container image is built on. */
export async function imageNode(): Promise<string> {
  const recipe = readFileSync(new URL("../../../deploy/Containerfile", import.meta.url), "utf8");
  const line = /\/node:(\d+)/.exec(recipe)?.[1];
  const version = (await supportedNodeVersions()).findLast((each) => each.startsWith(`${line}.`));
  if (version === undefined) throw new Error(`npm offers no release of Node ${line}`);
  return installNode(version);
}

export async function newestNode(): Promise<string> {
  return installNode((await supportedNodeVersions()).at(-1) ?? process.versions.node);
}
