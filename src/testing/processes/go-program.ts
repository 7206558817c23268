/**
 * Finds test servers written in Go: on the PATH, in Go's bin directory, or built once into the repository's cache. A
 * cold build takes minutes of CPU time; disabling inlining and debug information saves a third.
 */

import { execFile } from "node:child_process";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { promisify } from "node:util";
import { cacheDirectory, madeOnce } from "./made-once.ts";

const programDirectory = path.join(cacheDirectory, "bin");
/** A cold build downloads and compiles some hundred modules. */
const buildTimeoutMs = 15 * 60_000;

export type GoProgram = { readonly binary: string } | { readonly missing: string };

/** What to build, if Go is here. */
export type GoSource = {
  readonly module: string;
  readonly version: string;
  /** Packages for which this program's folder in `go/` has a smaller stand-in, with its location there. */
  readonly standIns?: Readonly<Record<string, string>>;
};

/** For each server a program of ours over its module: its own command is built with more than tests need. */
const sources = path.join(import.meta.dirname, "go");

/** Without a source it is not built. */
export async function findGoProgram(name: string, source?: GoSource): Promise<GoProgram> {
  const find = (): GoProgram | undefined => {
    const directories = [...pathDirectories(), path.join(os.homedir(), "go/bin"), programDirectory];
    const binary = directories.map((directory) => path.join(directory, name)).find(isExecutable);
    return binary === undefined ? undefined : { binary };
  };
  if (source === undefined) return find() ?? { missing: `no ${name} on the PATH` };
  return madeOnce(name, find, () => build(name, source));
}

async function build(name: string, { module, version, standIns = {} }: GoSource): Promise<GoProgram> {
  const go = ["/usr/local/go/bin", ...pathDirectories()].map((each) => path.join(each, "go")).find(isExecutable);
  if (go === undefined) return { missing: `no ${name} on the PATH, and no Go to build it with` };
  fs.mkdirSync(programDirectory, { recursive: true });
  const building = fs.mkdtempSync(path.join(programDirectory, "build-"));
  const run = (...args: readonly string[]): Promise<unknown> =>
    promisify(execFile)(go, args, {
      env: { ...process.env, GOFLAGS: "-mod=mod" },
      cwd: building,
      timeout: buildTimeoutMs,
    });
  try {
    fs.cpSync(path.join(sources, name), building, { recursive: true });
    await run("mod", "init", "headpond.test/server");
    for (const [replaced, place] of Object.entries(standIns)) await run("mod", "edit", `-replace=${replaced}=${place}`);
    await run("get", `${module}@${version}`);
    const built = path.join(building, "built");
    await run("build", "-gcflags=all=-l -dwarf=false", "-ldflags=-s -w", "-o", built, ".");
    const binary = path.join(programDirectory, name);
    fs.renameSync(built, binary);
    return { binary };
  } catch (error) {
    return { missing: `${name} could not be built: ${(error as Error).message.slice(-400)}` };
  } finally {
    fs.rmSync(building, { recursive: true, force: true });
  }
}

function pathDirectories(): readonly string[] {
  return (process.env["PATH"] ?? "").split(":").filter((directory) => directory !== "");
}

function isExecutable(file: string): boolean {
  try {
    fs.accessSync(file, fs.constants.X_OK);
    return fs.statSync(file).isFile();
  } catch {
    return false;
  }
}
