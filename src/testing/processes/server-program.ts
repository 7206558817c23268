/** Runs a third-party server for tests, as a process on loopback with its own directory. */

import { spawn } from "node:child_process";
import fs from "node:fs";
import net from "node:net";
import os from "node:os";
import path from "node:path";
import { freePorts } from "./role-process.ts";

const startTimeoutMs = 20_000;

export type Launch = { readonly args: readonly string[]; readonly env?: Readonly<Record<string, string>> };

/** For a server on another host: its listen address and command prefix. */
export type ServerPlace = { readonly host: string; readonly prefix: readonly string[] };

export type RunningServer = {
  readonly port: number;
  readonly directory: string;
  /** Sends SIGKILL, and removes its data. */
  readonly close: () => Promise<void>;
  /** Pauses the server. Connections stay open. */
  readonly freeze: () => void;
  readonly thaw: () => void;
};

/** Resolves when it accepts connections. */
export async function startServerProgram(
  binary: string,
  launch: (port: number, directory: string) => Launch,
  { host, prefix }: ServerPlace = { host: "127.0.0.1", prefix: [] },
): Promise<RunningServer> {
  const directory = fs.mkdtempSync(path.join(os.tmpdir(), `headpond-${path.basename(binary)}-`));
  const [port = 0] = await freePorts(1);
  const { args, env } = launch(port, directory);
  const [program = binary, ...words] = [...prefix, binary, ...args];
  const child = spawn(program, words, { env: { ...process.env, ...env }, stdio: ["ignore", "ignore", "pipe"] });
  let complaints = "";
  child.stderr.on("data", (chunk: Buffer) => {
    complaints = (complaints + chunk.toString()).slice(-4000);
  });
  const exited = new Promise<void>((resolve) => child.once("exit", () => resolve()));
  // A test that dies must not leave a server behind.
  const kill = (): void => void child.kill("SIGKILL");
  process.once("exit", kill);
  const close = async (): Promise<void> => {
    process.removeListener("exit", kill);
    child.kill("SIGKILL");
    await exited;
    fs.rmSync(directory, { recursive: true, force: true });
  };
  const startedMs = Date.now();
  while (!(await accepts(host, port))) {
    if (child.exitCode !== null || Date.now() - startedMs > startTimeoutMs) {
      await close();
      throw new Error(`${path.basename(binary)} did not start: ${complaints}`);
    }
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  return {
    port,
    directory,
    close,
    freeze: () => void child.kill("SIGSTOP"),
    thaw: () => void child.kill("SIGCONT"),
  };
}

function accepts(host: string, port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = net.connect(port, host);
    socket.once("connect", () => {
      socket.destroy();
      resolve(true);
    });
    socket.once("error", () => resolve(false));
  });
}
