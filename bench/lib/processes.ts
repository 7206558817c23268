/** Process helpers for benchmarks: temporary directories, a master and a worker on loopback, and kernel statistics. */

import { readFileSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { ProcessCluster } from "../../src/testing/processes/process-cluster.ts";
import { freePorts, type ServerProcess, type StartedRole } from "../../src/testing/processes/role-process.ts";

const clockTicksPerSecond = 100;
const log = { level: "warn" };

export async function freePort(): Promise<number> {
  const [port] = await freePorts(1);
  return port as number;
}

/** Runs `use` with a temporary directory, which is removed afterwards. */
export async function withDirectory<T>(use: (directory: string) => Promise<T>, parent = tmpdir()): Promise<T> {
  const directory = await mkdtemp(join(parent, "headpond-bench-"));
  try {
    return await use(directory);
  } finally {
    await rm(directory, { recursive: true, force: true });
  }
}

/** User and system CPU seconds of a process so far, all threads. */
export function cpuSeconds({ pid }: ServerProcess): number {
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1]?.split(" ") ?? [];
  return (Number(fields[11]) + Number(fields[12])) / clockTicksPerSecond;
}

/** Anonymous resident memory: what the process itself costs, mapped files left out. */
export function anonymousBytes({ pid }: ServerProcess): number {
  const match = /RssAnon:\s+([0-9]+) kB/.exec(readFileSync(`/proc/${pid}/status`, "utf8"));
  return Number(match?.[1]) * 1024;
}

/** All resident memory. */
export function residentBytes({ pid }: ServerProcess): number {
  const match = /VmRSS:\s+([0-9]+) kB/.exec(readFileSync(`/proc/${pid}/status`, "utf8"));
  return Number(match?.[1]) * 1024;
}

/** Reported with each result: loopback throughput depends on whether the congestion control paces, as BBR does. */
export function congestionControl(): string {
  const name = readFileSync("/proc/sys/net/ipv4/tcp_congestion_control", "utf8").trim();
  return `the system's TCP is ${name}`;
}

/** The first line that a process prints; rejects with the end of its log if it ends before. */
export function firstLine(process: ServerProcess): Promise<string> {
  return new Promise((done, fail) => {
    createInterface({ input: process.stdout }).once("line", done);
    process.child.once("exit", () => fail(new Error(`${process.name} ended:\n${process.log}`)));
  });
}

/** A master with its files in `directory`. */
export async function startMaster(
  directory: string,
  environment: NodeJS.ProcessEnv = process.env,
): Promise<StartedRole & { readonly address: string; readonly http: string }> {
  const processes = new ProcessCluster(directory);
  const started = await processes.startMaster({ environment, sections: { log } });
  return { ...started, address: processes.masters.join(), http: started.ready.endpoints["http"] ?? "" };
}

export function startWorker(
  directory: string,
  master: string,
  gateways: { readonly hf?: string; readonly files?: string; readonly s3?: string } = {},
  id = "w1",
  environment: NodeJS.ProcessEnv = process.env,
  settings: Readonly<Record<string, unknown>> = {},
): Promise<StartedRole> {
  const options = { name: `cache-${id}`, capacity: "100GiB", environment, settings, sections: { gateways, log } };
  return new ProcessCluster(directory, () => master.split(",")).startWorker(id, options);
}

/** Resolves when something listens on the port. */
export async function untilListening(port: number, timeoutMs = 10_000): Promise<void> {
  const deadline = performance.now() + timeoutMs;
  for (;;) {
    const socket = connect(port, "127.0.0.1");
    const listening = await new Promise<boolean>((done) => {
      socket.once("connect", () => done(true));
      socket.once("error", () => done(false));
    });
    socket.destroy();
    if (listening) return;
    if (performance.now() > deadline) throw new Error(`nothing listens on port ${port} after ${timeoutMs} ms`);
    await new Promise((done) => setTimeout(done, 20));
  }
}

/** A program's output lines. Throws if its exit code is not 0. */
export async function linesUntilEnd(running: ServerProcess): Promise<string[]> {
  const lines: string[] = [];
  createInterface({ input: running.stdout }).on("line", (line) => lines.push(line));
  const code = await new Promise<number | null>((done) => running.child.once("close", done));
  if (code !== 0) throw new Error(`${running.name} ended with ${code}: ${running.log.trim()}`);
  return lines;
}
