/** Runs a benchmark in a process group of its own, so that one that fails or hangs cannot disturb the next. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";

const stopSignals = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

/** `args` are those of `npm run bench`, and `output` is the file descriptor for its results. Throws unless it succeeds in time. */
export async function runInOwnProcess(args: readonly string[], output: number, timeoutMs: number): Promise<void> {
  const child = spawn(process.execPath, [...process.execArgv, join(import.meta.dirname, "../run.ts"), ...args], {
    stdio: ["ignore", output, "inherit"],
    detached: true,
    timeout: timeoutMs,
    killSignal: "SIGKILL",
  });
  const killGroup = (): void => {
    try {
      if (child.pid !== undefined) process.kill(-child.pid, "SIGKILL");
    } catch {
      // All its processes have ended.
    }
  };
  const interrupt = (): void => {
    killGroup();
    process.exit(130);
  };
  for (const signal of stopSignals) process.on(signal, interrupt);
  try {
    const [code, signal] = await once(child, "exit");
    if (child.killed) throw new Error(`it took more than ${timeoutMs / 60_000} minutes`);
    if (code !== 0) throw new Error(`it ended with ${code ?? signal}`);
  } finally {
    for (const signal of stopSignals) process.off(signal, interrupt);
    killGroup();
  }
}
