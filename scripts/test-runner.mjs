/**
 * Runs test files with node:test in the given order, one process each. At least `atOnceMin` run at a time, and up to
 * `atOnceMax` while CPUs are idle, because many tests mostly wait.
 *
 * A failed file is rerun alone at the end. If it then passes, it is reported as flaky ("unsteady") with its first
 * output: still a bug, but not of the change under test. If many files fail, none is rerun.
 *
 * Usage: `node test-runner.mjs '{ "atOnceMin": 2, "atOnceMax": 4, "timeoutMs": 1000 }' FILE...`
 */

import { availableParallelism, cpus } from "node:os";
import { resolve } from "node:path";
import { PassThrough } from "node:stream";
import { run } from "node:test";
import reporter from "./test-reporter.mjs";

const againMax = 5;
/** How often it is asked whether one more may begin. */
const lookMs = 1000;
/** Processors without work, of all, that let one more begin. */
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
/** What the files that failed have said. */
const failed = new Map();
let running = 0;
let seen = processorTimes();
const look = setInterval(() => {
  const before = seen;
  seen = processorTimes();
  const busy = (seen.busyMs - before.busyMs) / (seen.atMs - before.atMs);
  if (running < atOnceMax && 1 - busy / availableParallelism() > idleMin) begin();
}, lookMs);
while (running < Math.min(atOnceMin, files.length)) begin();

function begin() {
  const file = waiting.shift();
  if (file === undefined) return;
  running++;
  void runFile(file).then(() => {
    running--;
    while (running < atOnceMin && waiting.length > 0) begin();
    if (running > 0) return;
    clearInterval(look);
    void runFailedAgain().then(() => events.end());
  });
}

async function runFile(file) {
  const said = await eventsOf(file);
  if (said.some(isFailure)) failed.set(file, said);
  else tell(said);
}

async function runFailedAgain() {
  for (const [file, said] of failed) {
    const again = failed.size > againMax || abort.signal.aborted ? said : await eventsOf(file);
    if (again.some(isFailure)) process.exitCode = 1;
    else
      tell(
        said.flatMap((event) =>
          isFailure(event) ? { ...event, type: "headpond:unsteady" } : isOutput(event) ? event : [],
        ),
      );
    tell(again);
  }
}

async function eventsOf(file) {
  const said = [];
  const stuck = new AbortController();
  const signal = AbortSignal.any([abort.signal, stuck.signal]);
  let timer;
  for await (const event of run({ files: [file], timeout: timeoutMs, signal, execArgv })) {
    said.push(event);
    if (timer !== undefined) timer.refresh();
    else if (isFailure(event)) timer = setTimeout(() => stuck.abort(), silenceAfterFailureMs);
    // Shows the parent process that the run is progressing.
    if (event.type === "test:pass") events.write({ type: "headpond:goes-on" });
  }
  clearTimeout(timer);
  return said;
}

function tell(said) {
  for (const event of said) events.write(event);
}

/** Seeds are there. */
function isOutput({ type }) {
  return type === "test:stdout" || type === "test:stderr";
}

function isFailure({ type, data }) {
  return type === "test:fail" && data.todo === undefined;
}

/** Totals over all CPUs and all processes. */
function processorTimes() {
  const busyMs = cpus().reduce((sum, { times }) => sum + times.user + times.nice + times.sys + times.irq, 0);
  return { busyMs, atMs: performance.now() };
}
