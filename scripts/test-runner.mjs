/**
 * Runs jobs with node:test in the given order, one process each. A job is a test file, or a list of files that share a
 * process (`test-batch.mjs`). At least `atOnceMin` jobs run at a time, and up to `atOnceMax` while CPUs are idle, because
 * many tests mostly wait.
 *
 * Each job gets one seed (`src/testing/seed.ts`). A failed job is rerun alone at the end, with the same seed. If it then
 * passes, it is reported as flaky with its first output: still a bug, but not of the change under test. A failed checker
 * (`test-checkers.mjs`) is never rerun, and if many jobs fail, none is.
 *
 * Usage: `node test-runner.mjs '{ "atOnceMin": 2, "atOnceMax": 4, "timeoutMs": 1000, "jobs": ["a.ts", ["b.ts", "c.ts"]] }'`
 */

import { randomInt } from "node:crypto";
import { availableParallelism, cpus } from "node:os";
import { resolve } from "node:path";
import { PassThrough } from "node:stream";
import { run } from "node:test";
import { fileURLToPath } from "node:url";
import { isChecker } from "./test-checkers.mjs";
import reporter from "./test-reporter.mjs";

const rerunsMax = 5;
/** Interval of the check for idle CPUs. */
const pollMs = 1000;
/** Idle fraction of the CPUs above which another file starts. */
const idleMin = 0.25;
/** A failed test often leaves a server running. Its job is stopped after this long without another event. */
const silenceAfterFailureMs = 180_000;

const { atOnceMin, atOnceMax, timeoutMs, jobs } = JSON.parse(process.argv[2]);
const batchPath = fileURLToPath(new URL("./test-batch.mjs", import.meta.url));
const execArgv = [
  // By default every 64 MB of buffers cause a full garbage collection, which takes a quarter of a data test's CPU time.
  "--external-memory-accounted-in-global-limit",
  "--initial-old-space-size=512",
  "--min-semi-space-size=16",
  `--import=${new URL("./test-usage.mjs", import.meta.url).href}`,
];
const abort = new AbortController();
// Ending this process also ends the test processes.
process.once("SIGTERM", () => {
  waiting.length = 0;
  abort.abort();
});

const events = new PassThrough({ objectMode: true });
events.compose(reporter).pipe(process.stdout);

const waiting = [...jobs];
const seeds = new Map(jobs.map((job) => [job, process.env.HEADPOND_TEST_SEED ?? String(randomInt(1, 2 ** 31))]));
/** The events of each failed job. */
const failed = new Map();
let running = 0;
let sample = cpuTimes();
const poll = setInterval(() => {
  const before = sample;
  sample = cpuTimes();
  const busy = (sample.busyMs - before.busyMs) / (sample.atMs - before.atMs);
  if (running < atOnceMax && 1 - busy / availableParallelism() > idleMin) begin();
}, pollMs);
while (running < Math.min(atOnceMin, jobs.length)) begin();

function begin() {
  const job = waiting.shift();
  if (job === undefined) return;
  running++;
  void runJob(job).then(() => {
    running--;
    while (running < atOnceMin && waiting.length > 0) begin();
    if (running > 0) return;
    clearInterval(poll);
    void rerunFailed().then(() => events.end());
  });
}

async function runJob(job) {
  const recorded = await eventsOf(job);
  if (recorded.some(isFailure)) failed.set(job, recorded);
  else report(recorded);
}

async function rerunFailed() {
  for (const [job, recorded] of failed) {
    const isFinal = failed.size > rerunsMax || abort.signal.aborted || failedFiles(job, recorded).some(isChecker);
    const rerun = isFinal ? recorded : await eventsOf(job);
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

async function eventsOf(job) {
  const recorded = [];
  const stuck = new AbortController();
  const signal = AbortSignal.any([abort.signal, stuck.signal]);
  let timer;
  const [file, ...argv] = Array.isArray(job) ? [batchPath, ...job] : [resolve(job)];
  const name = Array.isArray(job) ? `the batch that begins with ${job[0]}` : file;
  const env = { ...process.env, HEADPOND_TEST_SEED: seeds.get(job) };
  const seed = env.SEED === undefined ? `HEADPOND_TEST_SEED=${env.HEADPOND_TEST_SEED}` : `SEED=${env.SEED}`;
  // Without this variable, a test that only the release check runs would be skipped, and seem to pass.
  const variables = env.HEADPOND_TEST_RELEASE === undefined ? seed : `HEADPOND_TEST_RELEASE=1 ${seed}`;
  const files = [job].flat();
  let testFile = files[0];
  for await (const event of run({ files: [file], argv, timeout: timeoutMs, signal, execArgv, env })) {
    // In a batch, each file is a suite. A test's own location may be in a shared helper.
    if (event.type === "test:start" && files.includes(event.data.name)) testFile = event.data.name;
    recorded.push({ ...event, job: name, testFile, repeat: `${variables} npm run test:file -- ${testFile}` });
    if (timer !== undefined) timer.refresh();
    else if (isFailure(event)) timer = setTimeout(() => stuck.abort(), silenceAfterFailureMs);
    // Printed now, but counted only after the rerun.
    if (isFailure(event)) events.write({ ...event, type: "headpond:failure" });
    // Shows the parent process that the run is progressing.
    if (event.type === "test:pass") events.write({ type: "headpond:progress" });
  }
  clearTimeout(timer);
  return recorded;
}

/** If the process of a batch fails, any of its files may be the cause. */
function failedFiles(job, recorded) {
  const failures = recorded.filter(isFailure);
  return failures.some(({ data }) => data.name === batchPath) ? job : failures.map(({ testFile }) => testFile);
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
