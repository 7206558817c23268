/** Headpond as a user gets it: packed from a copy of the sources, and installed for the whole machine outside the checkout. */

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { cp, mkdir, rename, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { delimiter, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { madeOnce } from "./made-once.ts";

export type InstalledPackage = {
  readonly tarball: string;
  /** The `headpond` on the machine's PATH. */
  readonly command: string;
  /** `node_modules/headpond`. */
  readonly directory: string;
};

const root = fileURLToPath(new URL("../../..", import.meta.url));

/** A shell in which a user installs packages: without the variables that npm sets for this checkout's scripts. */
export function userEnvironment(): NodeJS.ProcessEnv {
  const isOfCheckout = /^(npm_(package|lifecycle|command|config_local)|INIT_CWD)/;
  return {
    ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !isOfCheckout.test(name))),
    PATH: [dirname(process.execPath), process.env["PATH"]].join(delimiter),
    NO_COLOR: "1",
    npm_config_audit: "false",
    npm_config_fund: "false",
    npm_config_update_notifier: "false",
  };
}

/** The test files of one run share the installation, in the run's temporary directory (`scripts/test.mjs`). */
export function installedPackage(): Promise<InstalledPackage> {
  const base = join(runDirectory(), "installed");
  const installed = {
    tarball: join(base, "headpond.tgz"),
    command: join(base, "machine/bin/headpond"),
    directory: join(base, "machine/lib/node_modules/headpond"),
  };
  const stamp = join(base, "complete");
  return madeOnce(
    "installed-package",
    () => (existsSync(stamp) ? installed : undefined),
    async () => {
      await rm(base, { recursive: true, force: true });
      const checkout = join(base, "checkout");
      await copySources(checkout);
      await symlink(join(root, "node_modules"), join(checkout, "node_modules"));
      const packed = await succeed(checkout, "npm", "pack", "--silent", "--pack-destination", base);
      await rename(join(base, packed.trim()), installed.tarball);
      await rm(checkout, { recursive: true });
      await mkdir(join(base, "machine"));
      await succeed(
        base,
        "npm",
        "install",
        "--loglevel=error",
        "--global",
        "--prefix",
        join(base, "machine"),
        installed.tarball,
      );
      await writeFile(stamp, "");
      return installed;
    },
  );
}

/** Copies the files that Git tracks or would track, as they are now. */
export async function copySources(destination: string): Promise<void> {
  const files = await succeed(root, "git", "ls-files", "--cached", "--others", "--exclude-standard", "-z");
  for (const file of files.split("\0")) {
    // A file whose removal is not committed yet is still listed.
    if (file !== "" && existsSync(join(root, file))) await cp(join(root, file), join(destination, file));
  }
}

/** Runs a program in `cwd` as a user would, and returns its output. */
export async function succeed(cwd: string, command: string, ...args: readonly string[]): Promise<string> {
  const child = spawn(command, [...args], { cwd, env: userEnvironment(), stdio: ["ignore", "pipe", "pipe"] });
  let output = "";
  let errors = "";
  child.stdout.on("data", (chunk: Buffer) => (output += String(chunk)));
  child.stderr.on("data", (chunk: Buffer) => (errors += String(chunk)));
  const [code] = (await once(child, "close")) as [number | null];
  assert.equal(code, 0, `${command} ${args.join(" ")}\n${output}${errors}`);
  return output;
}

function runDirectory(): string {
  const shared = process.env["HEADPOND_TEST_DIRECTORY"];
  if (shared !== undefined) return shared;
  const own = mkdtempSync(join(tmpdir(), "headpond-installed-"));
  process.env["HEADPOND_TEST_DIRECTORY"] = own;
  process.on("exit", () => rmSync(own, { recursive: true, force: true }));
  return own;
}
