/**
 * Runs test files with node:test in the given order, one process each. At least `atOnceMin` run at a time, and up to
 * `atOnceMax` while CPUs are idle, because many tests mostly wait.
 *
 * A failed file is rerun alone at the end. If it then passes, it is reported as flaky with its first
 * output: still a bug, but not of the change under test. If many files fail, none is rerun.
 *
 * Usage: `node test-runner.mjs '{ "atOnceMin": 2, "atOnceMax": 4, "timeoutMs": 1000 }' FILE...`
 */

import { availableParallelism, cpus } from "node:os";
import { resolve } from "node:path";
import { PassThrough } from "node:stream";
import { run } from "node:test";
import reporter from "./test-reporter.mjs";

const rerunsMax = 5;
/** Interval of the check for idle CPUs. */
const pollMs = 1000;
/** Idle fraction of the CPUs above which another file starts. */
const idleMin = 0.25;
/** A failed test often leaves a server running. Its file is stopped after this long without another event. */
const silenceAfterFailureMs = 180_000;

const [options, ...files] = process.argv.slice(2);
const { atOnceMin, atOnceMax, timeoutMs } = JSON.parse(options);
const execArgv = ["./test-usage.mjs", "./test-context.mjs"].map(
  (part) => `--import=${new URL(part, import.meta.url).href}`,
);
const abort = new AbortController();
// Ending this process also ends the test processes.
process.once("SIGTERM", () => {
  waiting.length = 0;
  abort.abort();
});

const events = new PassThrough({ objectMode: true });
events.compose(reporter).pipe(process.stdout);

const waiting = files.map((file) => resolve(file));
/** The events of each failed file. */
const failed = new Map();
let running = 0;
let sample = cpuTimes();
const poll = setInterval(() => {
  const before = sample;
  sample = cpuTimes();
  const busy = (sample.busyMs - before.busyMs) / (sample.atMs - before.atMs);
  if (running < atOnceMax && 1 - busy / availableParallelism() > idleMin) begin();
}, pollMs);
while (running < Math.min(atOnceMin, files.length)) begin();

function begin() {
  const file = waiting.shift();
  if (file === undefined) return;
  running++;
  void runFile(file).then(() => {
    running--;
    while (running < atOnceMin && waiting.length > 0) begin();
    if (running > 0) return;
    clearInterval(poll);
    void rerunFailed().then(() => events.end());
  });
}

async function runFile(file) {
  const recorded = await eventsOf(file);
  if (recorded.some(isFailure)) failed.set(file, recorded);
  else report(recorded);
}

async function rerunFailed() {
  for (const [file, recorded] of failed) {
    const rerun = failed.size > rerunsMax || abort.signal.aborted ? recorded : await eventsOf(file);
    if (rerun.some(isFailure)) process.exitCode = 1;
    else
      report(
        recorded.flatMap((event) =>
          isFailure(event) ? { ...event, type: "headpond:flaky" } : isOutput(event) ? event : [],
        ),
      );
    report(rerun);
  }
}

async function eventsOf(file) {
  const recorded = [];
  const stuck = new AbortController();
  const signal = AbortSignal.any([abort.signal, stuck.signal]);
  let timer;
  for await (const event of run({ files: [file], timeout: timeoutMs, signal, execArgv })) {
    recorded.push(event);
    if (timer !== undefined) timer.refresh();
    else if (isFailure(event)) timer = setTimeout(() => stuck.abort(), silenceAfterFailureMs);
    // Shows the parent process that the run is progressing.
    if (event.type === "test:pass") events.write({ type: "headpond:progress" });
  }
  clearTimeout(timer);
  return recorded;
}

function report(recorded) {
  for (const event of recorded) events.write(event);
}

/** The output has the seeds. */
function isOutput({ type }) {
  return type === "test:stdout" || type === "test:stderr";
}

function isFailure({ type, data }) {
  return type === "test:fail" && data.todo === undefined;
}

/** Totals over all CPUs and all processes. */
function cpuTimes() {
  const busyMs = cpus().reduce((sum, { times }) => sum + times.user + times.nice + times.sys + times.irq, 0);
  return { busyMs, atMs: performance.now() };
}
