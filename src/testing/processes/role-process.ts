/**
 * Runs a Headpond role, or any server, as a child process on loopback: starts it, waits for its ready line and stops it
 * by pid. Used by the quickstart, the tests and the benchmarks.
 */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, type ListenOptions, type Server } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { Readable } from "node:stream";
import { fileURLToPath } from "node:url";

/** This checkout's command. `npm test` substitutes a built one, which starts twice as fast (`scripts/build.mjs`). */
export const headpondBin =
  process.env["HEADPOND_PROGRAM"] ?? fileURLToPath(new URL("../../../bin/headpond", import.meta.url));

const readyTimeoutMsDefault = 60_000;
const stopTimeoutMs = 15_000;
const logTailBytes = 20_000;

/** The first line that a role prints with `--json`: it is ready, and where it listens. */
export type ReadyLine = {
  readonly event: "ready";
  readonly masters?: readonly string[];
  readonly endpoints: Readonly<Record<string, string>>;
  readonly workers?: readonly { readonly id: string; readonly place: string; readonly http: string }[];
  readonly dir?: string;
};

export class ServerProcess {
  readonly name: string;
  readonly child: ChildProcess;
  #log = "";

  constructor(
    name: string,
    command: string,
    args: readonly string[],
    environment: NodeJS.ProcessEnv = process.env,
    { standardInput = false }: { readonly standardInput?: boolean } = {},
  ) {
    this.name = name;
    this.child = spawn(command, args, { stdio: [standardInput ? "pipe" : "ignore", "pipe", "pipe"], env: environment });
    this.child.stderr?.on("data", (chunk: Buffer) => {
      this.#log = (this.#log + chunk.toString()).slice(-logTailBytes);
    });
    this.child.on("error", (error) => {
      this.#log += `${error.message}\n`;
    });
  }

  get pid(): number {
    if (this.child.pid === undefined) throw new Error(`${this.name} did not start`);
    return this.child.pid;
  }

  /** The tail of its stderr. */
  get log(): string {
    return this.#log;
  }

  get stdout(): Readable {
    return this.child.stdout as Readable;
  }

  get hasExited(): boolean {
    return this.child.exitCode !== null || this.child.signalCode !== null;
  }

  /** Whether the program exists and runs. */
  async spawned(): Promise<boolean> {
    if (this.child.pid !== undefined) return true;
    return new Promise((done) => {
      this.child.once("error", () => done(false));
      this.child.once("spawn", () => done(true));
    });
  }

  async stop(signal: NodeJS.Signals = "SIGTERM"): Promise<void> {
    if (this.hasExited) return;
    const exited = once(this.child, "exit");
    this.child.kill(signal);
    const timer = setTimeout(() => this.child.kill("SIGKILL"), stopTimeoutMs);
    await exited;
    clearTimeout(timer);
  }
}

export type StartedRole = { readonly process: ServerProcess; readonly ready: ReadyLine };

export type StartOptions = {
  readonly readyTimeoutMs?: number;
  readonly environment?: NodeJS.ProcessEnv;
  /** The Node and the `headpond` to run. Default: those of this process. */
  readonly program?: readonly [string, string];
  /** A wrapper that execs the command: `ip netns exec NAME`, `taskset -c 0`. */
  readonly prefix?: readonly string[];
  /** Receives the process before it is ready, for callers that stop it early. */
  readonly onSpawn?: (process: ServerProcess) => void;
};

/** Runs `headpond ARGS --json` and waits for its ready line. Rejects with the log's tail if it exits first. */
export async function startRole(
  name: string,
  args: readonly string[],
  options: StartOptions = {},
): Promise<StartedRole> {
  const { readyTimeoutMs = readyTimeoutMsDefault, prefix = [], program = [process.execPath, headpondBin] } = options;
  const [command, ...words] = [...prefix, ...program, ...args, "--json"];
  // Temporary clusters do not contact the Hub unless configured to.
  const environment = { HEADPOND_HUB_ENDPOINT: "off", ...(options.environment ?? process.env) };
  const running = new ServerProcess(name, command, words, environment);
  options.onSpawn?.(running);
  const lines = createInterface({ input: running.stdout });
  const ready = await new Promise<ReadyLine>((done, fail) => {
    const timer = setTimeout(() => {
      running.child.kill("SIGKILL");
      fail(new Error(`${name} was not ready after ${readyTimeoutMs} ms:\n${running.log}`));
    }, readyTimeoutMs);
    lines.once("line", (line) => {
      clearTimeout(timer);
      try {
        const document = JSON.parse(line) as ReadyLine;
        // Any other document is the error with which the role exits.
        if (document.event === "ready") done(document);
        else fail(new Error(`${name} did not start: ${line}`));
      } catch (error) {
        fail(error as Error);
      }
    });
    running.child.once("exit", (code, signal) => {
      clearTimeout(timer);
      fail(new Error(`${name} ended with ${code ?? signal}:\n${running.log}`));
    });
  });
  return { process: running, ready };
}

/** Writes `config` to `<directory>/<name>.yaml` and starts the role with it. */
export async function startConfiguredRole(
  name: string,
  role: "master" | "worker",
  directory: string,
  config: object,
  options: StartOptions & { readonly args?: readonly string[] } = {},
): Promise<StartedRole> {
  const file = join(directory, `${name}.yaml`);
  // JSON is YAML.
  await writeFile(file, JSON.stringify(config, undefined, 2));
  return startRole(name, [role, "--config", file, ...(options.args ?? [])], options);
}

/*
 * Port ranges for servers that are about to start. They lie below the ephemeral range, so a restarted server finds its
 * port free, and a client that retries meanwhile cannot connect to itself. `fetch` refuses port 10080.
 */
const singlePorts = { first: 10_100, end: 20_000, step: 1 };
const portBlocks = { first: 20_000, end: 32_000, step: 100 };
const reserved = new Set<number>();

/** Returns `count` free ports, reserved for the lifetime of this process. */
export async function freePorts(count: number): Promise<number[]> {
  const ports: number[] = [];
  for (const port of candidatePorts(singlePorts)) {
    if (ports.length === count) return ports;
    if ((await reserve(port)) && (await isFree(port))) ports.push(port);
  }
  throw new Error(`no ${count} ports are free`);
}

/** Like `freePorts`, but returns the first of `count` consecutive ports, a multiple of 100. */
export async function freePortBlock(count: number): Promise<number> {
  for (const base of candidatePorts(portBlocks)) {
    if (!(await reserve(base))) continue;
    const ports = Array.from({ length: count }, (_, i) => base + i);
    if ((await Promise.all(ports.map(isFree))).every(Boolean)) return base;
  }
  throw new Error(`no ${count} neighbouring ports are free`);
}

/** Starts at a per-process offset, because clients may still be retrying a previous process's ports. */
function* candidatePorts({ first, end, step }: { first: number; end: number; step: number }): Generator<number> {
  const count = (end - first) / step;
  for (let i = 0; i < count; i++) yield first + ((process.pid * 40 + i) % count) * step;
}

/** On Linux, also excludes other processes, with an abstract socket that the kernel frees on exit. */
async function reserve(port: number): Promise<boolean> {
  if (reserved.has(port)) return false;
  reserved.add(port);
  return process.platform !== "linux" || listens(createServer().unref(), { path: `\0headpond-port-${port}` });
}

async function isFree(port: number): Promise<boolean> {
  const server = createServer();
  if (!(await listens(server, { port, host: "127.0.0.1" }))) return false;
  await new Promise((closed) => server.close(closed));
  return true;
}

function listens(server: Server, options: ListenOptions): Promise<boolean> {
  return new Promise((done) => {
    server.once("error", () => done(false));
    server.listen(options, () => done(true));
  });
}
