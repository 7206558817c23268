/**
 * Records the wall time and CPU time of a test process, including its reaped child processes. `test-runner.mjs` loads it into
 * each test process; it appends one JSON line to the file that HEADPOND_TEST_USAGE names. Linux only.
 */

import { appendFileSync, readFileSync } from "node:fs";
import { isMainThread } from "node:worker_threads";

/** USER_HZ of proc(5): the same on all machines that Node runs on. */
const ticksPerSecond = 100;

if (isMainThread) process.once("exit", noteUsage);

function noteUsage() {
  try {
    // The name of the program, in parentheses, may hold blanks. After it, the 12th to 15th: user and system, ours and of the children.
    const fields = readFileSync("/proc/self/stat", "latin1").split(") ").at(-1).split(" ");
    const cpuSeconds = fields.slice(11, 15).reduce((sum, ticks) => sum + Number(ticks) / ticksPerSecond, 0);
    // A batch has its files as arguments.
    const files = process.argv.slice(process.argv.length > 2 ? 2 : 1);
    const usage = { files, seconds: process.uptime(), cpuSeconds };
    appendFileSync(process.env.HEADPOND_TEST_USAGE, `${JSON.stringify(usage)}\n`);
  } catch {
    // One line less in a table; no test fails for it.
  }
}
