/**
 * Starts an engine in the place of this process, so that signals, the exit code and the process id are the engine's
 * own. Work that continues beside the engine runs in helper processes.
 */

import { type ChildProcess, type StdioOptions, spawn } from "node:child_process";
import { accessSync, closeSync, constants, openSync, readSync, statSync } from "node:fs";
import { delimiter, join, resolve } from "node:path";
import { HeadpondError } from "../../base/errors.ts";
import type { Context } from "../core/context.ts";
import { makePipesBlocking, openErrorOutput } from "./shared-pipes.ts";

/** An undefined value leaves the variable unset. */
export type Environment = Readonly<Record<string, string | undefined>>;

/** How much of a program Linux reads to find its `#!` line. */
const programHeaderBytes = 256;

/** Searches `PATH` as a shell does. Throws `not-found`, or `invalid` for a script that cannot start. */
export function findProgram(name: string): string {
  const directories = name.includes("/") ? [""] : (process.env["PATH"] ?? "").split(delimiter);
  for (const directory of directories) {
    const path = directory === "" ? resolve(name) : join(directory, name);
    if (!isExecutable(path)) continue;
    checkScript(path);
    return path;
  }
  throw new HeadpondError("not-found", `${name}: there is no such program`);
}

/**
 * Runs a `headpond` command against the same cluster, in a session of its own if `detached`, so that Ctrl-C does not
 * reach it. It gets `descriptors` as its descriptors 3 and up.
 */
export function startHelper(
  { flags }: Context,
  command: readonly string[],
  descriptors: readonly (number | "pipe")[] = [],
  detached = true,
): ChildProcess {
  const words = [...command];
  for (const name of ["masters", "clusters", "cluster", "config"] as const) {
    const value = flags[name];
    if (value !== undefined) words.push(`--${name}`, value);
  }
  for (const pair of flags.set ?? []) words.push("--set", pair);
  const program = process.argv[1] as string;
  // Send its output to the engine's log.
  const output = openErrorOutput();
  const options = { detached, stdio: ["ignore", output, output, ...descriptors] satisfies StdioOptions };
  const helper = spawn(process.execPath, [...process.execArgv, program, ...words], options);
  helper.unref();
  return helper;
}

/** Closes the context and execs the engine. Throws `cancelled` if this process has been interrupted. */
export async function execEngine(
  context: Context,
  program: string,
  argv: readonly string[],
  environment: Environment,
): Promise<never> {
  await context.close();
  makePipesBlocking();
  // A signal that is still queued would be lost.
  await context.clock.nextTurn();
  context.signal.throwIfAborted();
  const defined = Object.entries(environment).filter(([, value]) => value !== undefined);
  // Node ignores these signals. An ignored signal stays ignored after exec, but a handled one gets its default action.
  for (const signal of ["SIGPIPE", "SIGXFSZ"] as const) process.on(signal, () => undefined);
  process.execve?.(program, [...argv], Object.fromEntries(defined));
  throw new HeadpondError("unsupported", `this system cannot start ${program} in the place of another program`);
}

function isExecutable(path: string): boolean {
  try {
    accessSync(path, constants.X_OK);
    return statSync(path).isFile();
  } catch {
    return false;
  }
}

/** Node aborts with a native stack trace if `execve` fails, so the usual causes are checked beforehand. */
function checkScript(path: string): void {
  const header = readHeader(path);
  if (header === undefined || header.includes("\0")) return;
  const interpreter = /^#![ \t]*([^ \t\n]+)/.exec(header)?.[1];
  if (interpreter === undefined)
    throw new HeadpondError("invalid", `${path} has no #! line: add one, or put its interpreter in front of it`);
  if (isExecutable(interpreter)) return;
  throw new HeadpondError(
    "invalid",
    `${path} needs the interpreter ${JSON.stringify(interpreter)}, which is missing or not executable: correct its #! line, or reinstall it`,
  );
}

/** Undefined if the program is executable but not readable. */
function readHeader(path: string): string | undefined {
  let descriptor: number | undefined;
  try {
    descriptor = openSync(path, "r");
    const header = Buffer.alloc(programHeaderBytes);
    return header.toString("utf8", 0, readSync(descriptor, header));
  } catch {
    return undefined;
  } finally {
    if (descriptor !== undefined) closeSync(descriptor);
  }
}
