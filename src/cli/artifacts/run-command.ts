/**
 * `artifacts run`: restores an engine's compile caches and then execs the engine, so signals, exit code and process id
 * are the engine's own. A failed restore is reported but does not prevent the start. If no set exists, a background
 * process saves one when the engine is ready.
 */

import { type StdioOptions, spawn } from "node:child_process";
import { accessSync, constants, statSync } from "node:fs";
import { homedir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import type { Command } from "commander";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import { leaf } from "../core/command.ts";
import type { CommonFlags, Context } from "../core/context.ts";
import { modelHelp } from "../core/help.ts";
import { type ArtifactKey, directoryName } from "./artifact-key.ts";
import type { ArtifactOwner } from "./artifact-sets.ts";
import { engineCaches } from "./engine-caches.ts";
import { beforeEngine, type Flags, keyOfFlags, ownerOf, restoreSet, withKeyFlags } from "./key-flags.ts";
import { makePipesBlocking, openErrorOutput } from "./shared-pipes.ts";

/** The engines' default ports. */
const sglangPort = 30_000;
const otherPort = 8000;

export function addRun(artifacts: Command, signal: AbortSignal): void {
  const run = leaf(
    artifacts,
    "run",
    "Start an engine with its compile caches restored",
    "headpond artifacts run /models/org/name --engine vllm-0.12 --layout tp4 -- vllm serve org/name -tp 4",
    {
      details:
        "If no set exists, a background process saves one when the engine is ready. The engine starts even if the restore fails. --timeout defaults to 15s.",
    },
  )
    .argument("<model>", modelHelp)
    .argument("<command...>", "The engine's command line, after --");
  withKeyFlags(beforeEngine(run))
    .option("--dir <directory>", "Cache directory; use the same path on all machines (default: in ~/.cache/headpond)")
    .option("--ready <url>", "URL that returns 200 when the engine is ready (default: /health on its --port)")
    .run<[string, readonly string[]]>(signal, async (context, flags, word, [name = "", ...args]) => {
      const program = findProgram(name);
      const { directory, missing } = await prepare(context, flags, word);
      if (missing !== undefined) saveInBackground(context.flags, flags, { ...missing, word, directory, args });
      await context.close();
      exec(program, [name, ...args], { ...engineCaches(directory), ...definedVariables() });
    });
}

type Prepared = {
  readonly directory: string;
  /** Set if no matching set exists. */
  readonly missing?: { readonly owner: ArtifactOwner; readonly key: ArtifactKey };
};

/** Reports errors instead of throwing, since the engine can start without a set. */
async function prepare(context: Context, flags: Flags, word: string): Promise<Prepared> {
  const root = resolve(
    String(flags["dir"] ?? join(process.env["XDG_CACHE_HOME"] ?? join(homedir(), ".cache"), "headpond/engines")),
  );
  let found: Required<Prepared>["missing"] | undefined;
  try {
    const { key } = await keyOfFlags(flags);
    const owner = await ownerOf(context, word, undefined);
    found = { owner, key };
    const directory = directoryOf(root, found);
    const { state, files, sizeBytes, durationMs } = await restoreSet(context, owner, key, [directory], false);
    if (state === "installed") {
      context.output.note(
        `restored ${formatCount(files, "compiled file")}, ${formatBytes(sizeBytes)}, in ${formatDuration(durationMs)}`,
      );
    }
    return { directory };
  } catch (error) {
    const { message } = toHeadpondError(error);
    context.output.note(`headpond: ${message}`);
    if (found === undefined) return { directory: join(root, "unknown") };
    const directory = directoryOf(root, found);
    return isHeadpondError(error, "not-found") ? { directory, missing: found } : { directory };
  }
}

/** One directory per model version. It has no commas, which compilers treat as argument separators. */
function directoryOf(root: string, { owner, key }: Required<Prepared>["missing"]): string {
  return join(root, directoryName(key).replace(/[,=]/g, "_"), owner.commit);
}

/** Starts a background save, which exits when it is done or the engine exits. */
function saveInBackground(
  common: CommonFlags,
  flags: Flags,
  started: {
    readonly owner: ArtifactOwner;
    readonly key: ArtifactKey;
    readonly word: string;
    readonly directory: string;
    readonly args: readonly string[];
  },
): void {
  const { owner, key, directory, args } = started;
  const ready = String(flags["ready"] ?? `http://127.0.0.1:${portOf(key.engine, args)}/health`);
  const words = ["artifacts", "save", owner.model, directory, "--commit", owner.commit];
  words.push("--engine", key.engine, "--gpu", key.gpu, "--layout", key.layout);
  for (const [name, value] of Object.entries(key.labels)) words.push("--label", `${name}=${value}`);
  words.push("--ready", ready, "--while", String(process.pid));
  for (const name of ["masters", "clusters", "cluster", "config"] as const) {
    const value = common[name];
    if (value !== undefined) words.push(`--${name}`, value);
  }
  for (const pair of common.set ?? []) words.push("--set", pair);
  const program = process.argv[1] as string;
  // Send its output to the engine's log.
  const output = openErrorOutput();
  const options = { detached: true, stdio: ["ignore", output, output] satisfies StdioOptions };
  spawn(process.execPath, [...process.execArgv, program, ...words], options).unref();
}

export function portOf(engine: string, args: readonly string[]): number {
  const at = args.findIndex((word) => word === "--port" || word.startsWith("--port="));
  const given = Number(args[at]?.split("=")[1] ?? args[at + 1]);
  if (at >= 0 && Number.isInteger(given)) return given;
  return engine.startsWith("sglang") ? sglangPort : otherPort;
}

/** Searches `PATH` as a shell does. Throws `not-found`. */
function findProgram(name: string): string {
  const directories = name.includes("/") ? [""] : (process.env["PATH"] ?? "").split(delimiter);
  for (const directory of directories) {
    const path = directory === "" ? resolve(name) : join(directory, name);
    try {
      accessSync(path, constants.X_OK);
      if (statSync(path).isFile()) return path;
    } catch {
      // Try the next directory.
    }
  }
  throw new HeadpondError("not-found", `${name}: there is no such program`);
}

function exec(program: string, args: readonly string[], environment: Readonly<Record<string, string>>): never {
  makePipesBlocking();
  process.execve?.(program, [...args], { ...environment });
  throw new HeadpondError("unsupported", `this system cannot start ${program} in the place of another program`);
}

function definedVariables(): Record<string, string> {
  const variables: Record<string, string> = {};
  for (const [name, value] of Object.entries(process.env)) if (value !== undefined) variables[name] = value;
  return variables;
}
