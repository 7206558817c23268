/**
 * `artifacts run`: an engine with what others have compiled for it. The set is restored first, and then this process becomes the engine, so
 * signals, exit code and process id are the engine's own. Whatever goes wrong before is said and does not keep it from starting. Where there
 * is no set, a process beside the engine saves one when it is ready.
 */

import { type StdioOptions, spawn } from "node:child_process";
import { accessSync, constants, statSync } from "node:fs";
import { homedir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import type { Command } from "commander";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import { action, leaf } from "../core/command.ts";
import type { CommonFlags, Context } from "../core/context.ts";
import { type ArtifactKey, directoryName } from "./artifact-key.ts";
import type { ArtifactOwner } from "./artifact-sets.ts";
import { engineCaches } from "./engine-caches.ts";
import { beforeEngine, type Flags, keyOfFlags, ownerOf, restoreSet, withKeyFlags } from "./key-flags.ts";
import { makePipesBlocking, openErrorOutput } from "./shared-pipes.ts";

/** What engines listen on unless they are told otherwise. */
const sglangPort = 30_000;
const otherPort = 8000;

export function addRun(artifacts: Command, signal: AbortSignal): void {
  const run = leaf(
    artifacts,
    "run <model> <command...>",
    "start an engine with what others have compiled for it, or save what it compiles",
    "headpond artifacts run /models/org/name --engine vllm-0.12 --layout tp4 -- vllm serve org/name -tp 4",
  );
  withKeyFlags(beforeEngine(run))
    .option("--dir <directory>", "where the caches go: the same on all machines (default: in ~/.cache/headpond)")
    .option("--ready <url>", "answers 200 when the engine is ready (default: /health at its --port)")
    .action(
      action<[string, readonly string[]]>(signal, async (context, flags, word, [name = "", ...args]) => {
        const program = findProgram(name);
        const { directory, missing } = await prepare(context, flags, word);
        if (missing !== undefined) saveBeside(context.flags, flags, { ...missing, word, directory, args });
        await context.close();
        become(program, [name, ...args], { ...engineCaches(directory), ...definedVariables() });
        return 0;
      }),
    );
}

type Prepared = {
  readonly directory: string;
  /** There was no set for it. */
  readonly missing?: { readonly owner: ArtifactOwner; readonly key: ArtifactKey };
};

/** Never throws for what an engine can do without. */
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

/** Each version of a model has its own. Compilers take commas for the ends of arguments. */
function directoryOf(root: string, { owner, key }: Required<Prepared>["missing"]): string {
  return join(root, directoryName(key).replace(/[,=]/g, "_"), owner.commit);
}

/** Ends with the engine, or when it has saved. */
function saveBeside(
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
  // Its result goes where the engine's log goes.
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

/** As a shell finds it. Throws `not-found`. */
function findProgram(name: string): string {
  const places = name.includes("/") ? [""] : (process.env["PATH"] ?? "").split(delimiter);
  for (const place of places) {
    const path = place === "" ? resolve(name) : join(place, name);
    try {
      accessSync(path, constants.X_OK);
      if (statSync(path).isFile()) return path;
    } catch {
      // The next place has it, or none.
    }
  }
  throw new HeadpondError("not-found", `${name}: there is no such program`);
}

function become(program: string, args: readonly string[], environment: Readonly<Record<string, string>>): never {
  makePipesBlocking();
  process.execve?.(program, [...args], { ...environment });
  throw new HeadpondError("unsupported", `this system cannot start ${program} in the place of another program`);
}

function definedVariables(): Record<string, string> {
  const variables: Record<string, string> = {};
  for (const [name, value] of Object.entries(process.env)) if (value !== undefined) variables[name] = value;
  return variables;
}
