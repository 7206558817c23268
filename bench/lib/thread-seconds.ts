/** CPU time of a process's main thread and other threads, from `/proc/PID/task/TID/schedstat`. */

import { readdirSync, readFileSync } from "node:fs";
import type { ServerProcess } from "../../src/testing/processes/role-process.ts";

export type ThreadSeconds = { readonly main: number; readonly others: number };

/** CPU time so far. Threads that have ended are not included. */
export function threadSeconds({ pid }: Pick<ServerProcess, "pid">): ThreadSeconds {
  let main = 0;
  let others = 0;
  for (const thread of readdirSync(`/proc/${pid}/task`)) {
    const seconds = secondsOf(`/proc/${pid}/task/${thread}/schedstat`);
    if (thread === String(pid)) main += seconds;
    else others += seconds;
  }
  return { main, others };
}

function secondsOf(path: string): number {
  try {
    return Number(readFileSync(path, "utf8").split(" ")[0]) / 1e9;
  } catch {
    // It has ended since it was listed.
    return 0;
  }
}
