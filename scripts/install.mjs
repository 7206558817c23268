/**
 * Builds the package from this checkout and installs it globally. Arguments go to `npm install`, such as `--prefix DIR`.
 */

import { spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { root, setup } from "./setup.mjs";

const { version } = JSON.parse(readFileSync(join(root, "package.json"), "utf8"));
const target = ["--global", ...process.argv.slice(2)];
const elsewhere = "If npm may not write to its global directory, run: node scripts/install.mjs --prefix ~/.local";

if (target.includes("--help") || target.includes("-h")) {
  console.log("usage: node scripts/install.mjs [--prefix DIRECTORY]");
  process.exit(0);
}
setup();
const directory = mkdtempSync(join(tmpdir(), "headpond-package-"));
process.on("exit", () => rmSync(directory, { recursive: true, force: true }));
console.error(`building headpond ${version}`);
npm(["pack", "--pack-destination", directory], { cwd: root });
npm(["install", ...target, join(directory, readdirSync(directory)[0])], { remedy: elsewhere });
const bin = join(npm(["prefix", ...target]), "bin");
console.log(`installed ${join(bin, "headpond")}`);
if (!process.env.PATH?.split(":").includes(bin)) console.log(`add it to your PATH: export PATH="${bin}:$PATH"`);

function npm(args, { cwd, remedy = "" } = {}) {
  const options = { cwd, encoding: "utf8", stdio: ["ignore", "pipe", "inherit"] };
  const { status, stdout } = spawnSync("npm", [...args, "--loglevel=error", "--no-audit", "--no-fund"], options);
  if (status === 0) return stdout.trim();
  console.error(`install: npm ${args[0]} failed. ${remedy}`);
  return process.exit(1);
}
