/**
 * Runs many commands in few processes, because starting the program costs far more CPU time than most commands. The
 * arguments, working directory, environment, output and exit code are each command's own. Use `runCli` to test start-up,
 * signals or exec, and for variables that Node reads only when it starts.
 */

import { type ChildProcess, fork } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import type { Readable } from "node:stream";
import { after } from "node:test";
import { type CliResult, cliEnvironment, runCli, withCluster, withMasters } from "./cluster.ts";
import { headpondBin } from "./role-process.ts";

export type CommandRequest = {
  readonly bin: string;
  readonly args: readonly string[];
  readonly directory: string;
  readonly environment: NodeJS.ProcessEnv;
  readonly endMark: string;
};

type ReusedCli = { runCli: typeof runCli; withCluster: typeof withCluster; withMasters: typeof withMasters };

/** Returns replacements of these functions. Call it at the top level of a test file: its processes end with the file. */
export function reusedCli(): ReusedCli {
  const run = pooledRunner();
  return {
    runCli: run,
    withCluster: (count, use, options) => withCluster(count, use, { runCli: run, ...options }),
    withMasters: (count, use, options) => withMasters(count, use, { runCli: run, ...options }),
  };
}

function pooledRunner(): typeof runCli {
  const hosts: ChildProcess[] = [];
  const idle: ChildProcess[] = [];
  after(() => Promise.all(hosts.filter((host) => host.kill("SIGKILL")).map((host) => once(host, "exit"))));
  const startHost = (): ChildProcess => {
    const host = fork(new URL("./cli-host.ts", import.meta.url), {
      execArgv: [],
      stdio: ["ignore", "pipe", "pipe", "ipc"],
    });
    hosts.push(host);
    return host;
  };
  return async (args, directory, input, variables) => {
    // Standard input can end only once.
    if (input !== undefined) return runCli(args, directory, input, variables);
    const host = idle.pop() ?? startHost();
    const environment = cliEnvironment(directory, variables);
    const result = await runIn(host, { bin: headpondBin, args, directory, environment, endMark: randomUUID() });
    if (host.exitCode === null && host.signalCode === null) idle.push(host);
    return result;
  };
}

/** Resolves when both streams have the end mark, or when the command has ended the process. */
async function runIn(host: ChildProcess, request: CommandRequest): Promise<CliResult> {
  const exit = Promise.withResolvers<number | null>();
  host.once("exit", exit.resolve).send(request);
  const [out, err] = await Promise.all([
    readOutput(host.stdout as Readable, request.endMark),
    readOutput(host.stderr as Readable, request.endMark),
  ]);
  const code = out.code ?? (await exit.promise) ?? -1;
  host.off("exit", exit.resolve);
  return { code, bytes: out.bytes, stdout: out.bytes.toString(), stderr: err.bytes.toString() };
}

/** Reads up to the end mark and the exit code behind it, or to the end of the stream. */
async function readOutput(stream: Readable, endMark: string): Promise<{ bytes: Buffer; code?: number }> {
  const chunks: Buffer[] = [];
  let tail = "";
  for await (const chunk of stream.iterator({ destroyOnReturn: false }) as AsyncIterable<Buffer>) {
    chunks.push(chunk);
    tail = (tail + chunk.toString("latin1")).slice(-2 * endMark.length);
    const [end, code] = new RegExp(`${endMark}(\\d+)\\n$`).exec(tail) ?? [];
    if (end !== undefined) return { bytes: Buffer.concat(chunks).subarray(0, -end.length), code: Number(code) };
  }
  return { bytes: Buffer.concat(chunks) };
}
