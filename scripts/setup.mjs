/**
 * Installs the dependencies with `npm ci` if node_modules is missing or does not match package-lock.json. Every script
 * imports this file, and so refuses an old Node.
 */

import "../bin/check-node.js";
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

export const root = dirname(dirname(fileURLToPath(import.meta.url)));
const modules = join(root, "node_modules");
/** Digest of the package-lock.json that node_modules was installed from. */
const stampPath = join(modules, ".headpond-lock-digest");
const secondsPerDay = 86_400;

/** Ends the process with a clear message if the packages cannot be installed. */
export function setup() {
  const digest = createHash("sha256")
    .update(readFileSync(join(root, "package-lock.json")))
    .digest("hex");
  if (readStamp() === digest || isInstalled()) return;
  console.error(existsSync(modules) ? "packages changed: installing them again" : "installing packages (once)");
  // Prints to stderr, to leave stdout to the program that runs afterwards.
  const npm = spawnSync("npm", ["ci", "--no-audit", "--no-fund", "--loglevel=error"], {
    cwd: root,
    stdio: ["ignore", 2, 2],
    shell: process.platform === "win32",
    // The packages that tests and builds need are needed here, whatever the caller's environment is for.
    env: { ...process.env, NODE_ENV: "development", npm_config_omit: "" },
  });
  if (npm.error?.code === "ENOENT")
    fail("npm is not installed: it comes with Node (nodejs.org), or as the package npm");
  if (npm.status !== 0) {
    fail(
      "npm ci failed (its messages are above). Without a network it needs a filled npm cache or a mirror: npm config set registry URL",
    );
  }
  writeFileSync(stampPath, digest);
}

/** The environment for programs of the project: its tools come first. */
export function projectEnvironment(given = process.env) {
  const environment = { ...given, PATH: `${join(modules, ".bin")}:${given.PATH ?? ""}` };
  // Machines behind a cache of the Hub may set decades, and huggingface_hub 2.10 overflows above 24 days.
  for (const name of ["HF_HUB_ETAG_TIMEOUT", "HF_HUB_DOWNLOAD_TIMEOUT"]) {
    if (Number(environment[name]) > secondsPerDay) environment[name] = String(secondsPerDay);
  }
  return environment;
}

/** Whether npm's record of node_modules has every package of the lock file, as after a manual npm install. */
function isInstalled() {
  try {
    const wanted = JSON.parse(readFileSync(join(root, "package-lock.json"), "utf8")).packages;
    const present = JSON.parse(readFileSync(join(modules, ".package-lock.json"), "utf8")).packages;
    return Object.entries(wanted).every(
      ([path, entry]) => path === "" || entry.optional || present[path]?.version === entry.version,
    );
  } catch {
    return false;
  }
}

function readStamp() {
  try {
    return readFileSync(stampPath, "utf8");
  } catch {
    return undefined;
  }
}

function fail(message) {
  console.error(`setup: ${message}`);
  process.exit(1);
}

if (import.meta.url === pathToFileURL(process.argv[1] ?? "").href) setup();
