/**
 * A quiet reporter for node:test: a dot per test, the details of a failure as it happens, the output (with seeds) of
 * failed files at the end, and running counts as JSON for `gates.mjs`, which strips them.
 */

import { resolve } from "node:path";
import { inspect } from "node:util";

/** Begins the counts, which end the line. */
export const resultMark = "@@gate-result ";
const dotsPerLine = 100;
/** How many of the slowest tests are reported. */
const slowestMax = 10;
/** How much of a failure's message the closing summary repeats. */
const messageLinesMax = 12;
const messageCharactersMax = 800;

export default async function* reporter(events) {
  const result = { passed: 0, failures: [], skipped: [], flaky: [], slowest: [], ended: false };
  // After every test, because the runner may be killed before the end.
  const soFar = () => `${resultMark}${JSON.stringify(result)}\n`;
  const printed = new Map();
  const failedJobs = new Set();
  const flakyJobs = new Set();
  const jobsWithTests = new Set();
  let dots = 0;
  /** Results since the last one of the top level. A suite is reported after its tests. */
  let testsOfSuite = 0;
  const withoutTests = (file) => {
    result.failures.push({ name: "there is no test in it", file });
    dots = 0;
    return `\n✖ ${file}: there is no test in it\n`;
  };
  for await (const { type, data, job, repeat } of events) {
    if (type === "test:stdout" || type === "test:stderr") {
      const before = printed.get(job) ?? "";
      // Enough for seeds and the last messages; a file that floods its output does not fill our memory.
      printed.set(job, (before + data.message).slice(-20_000));
      continue;
    }
    if (type === "headpond:progress") yield soFar();
    if (type === "headpond:failure" && data.details?.error?.failureType !== "subtestsFailed") {
      yield `${dots > 0 ? "\n" : ""}✖ ${data.name}\n  ${relative(data.file)}${data.line === undefined ? "" : `:${data.line}`}\n`;
      yield `${indent(errorTexts(data.details?.error).join("\n"))}\n`;
      dots = 0;
    }
    if (type === "headpond:flaky" && data.details?.error?.failureType !== "subtestsFailed") {
      // A file that fails after one of its tests has failed is not counted again.
      const isRepeated = flakyJobs.has(job) && resolve(data.name) === data.file;
      if (!isRepeated) result.flaky.push(summaryOf(data, repeat));
      flakyJobs.add(job);
      yield `${dots > 0 ? "\n" : ""}? ${data.name}\n  ${relative(data.file)} failed, and passed when it ran alone\n`;
      yield soFar();
      dots = 0;
    }
    if (type !== "test:pass" && type !== "test:fail") continue;
    const isEmpty = testsOfSuite === 0;
    testsOfSuite = data.nesting === 0 ? 0 : testsOfSuite + 1;
    if (data.details?.type === "suite" && type === "test:pass" && data.skip === undefined) {
      // In a batch, each file is a suite of the top level.
      if (isEmpty && data.nesting === 0 && job !== data.file && data.name.includes(".test."))
        yield withoutTests(data.name);
      continue;
    }
    // A failing suite repeats the failures of its tests, unless it failed by itself.
    if (data.details?.type === "suite" && data.details.error?.failureType === "subtestsFailed") continue;
    const isFile = data.file !== undefined && resolve(data.name) === data.file;
    if (!isFile) {
      jobsWithTests.add(job);
      noteDuration(result.slowest, data);
    }
    if (data.skip !== undefined || data.todo !== undefined) {
      const why = data.skip ?? data.todo;
      const reason = why === true || why === "" ? "no reason given" : String(why);
      result.skipped.push({ name: data.name, file: relative(data.file), reason });
    } else if (type === "test:fail") {
      // The file that holds failing tests fails, too: that is not one more.
      if (isFile && failedJobs.has(job) && jobsWithTests.has(job)) continue;
      if (data.details?.error?.failureType === "subtestsFailed" && !isFile) continue;
      result.failures.push(summaryOf(data, repeat));
      failedJobs.add(job);
      yield soFar();
    } else if (isFile) {
      if (jobsWithTests.has(job)) continue;
      yield withoutTests(relative(data.file));
    } else {
      result.passed++;
      yield `.${++dots % dotsPerLine === 0 ? "\n" : ""}${soFar()}`;
    }
  }
  if (dots % dotsPerLine !== 0) yield "\n";
  for (const job of new Set([...failedJobs, ...flakyJobs])) {
    if (printed.has(job)) yield `${relative(job)} printed:\n${indent(printed.get(job).trimEnd())}\n`;
  }
  result.ended = true;
  yield soFar();
}

/** Keeps the slowest, the slowest first. */
function noteDuration(slowest, { name, file, details }) {
  const seconds = Math.round((details?.duration_ms ?? 0) / 100) / 10;
  const at = slowest.findIndex((other) => other.seconds < seconds);
  slowest.splice(at === -1 ? slowest.length : at, 0, { name, file: relative(file), seconds });
  slowest.length = Math.min(slowest.length, slowestMax);
}

/** A failed test with the start of each message, and the first stack frame in the test's own file. */
function summaryOf({ name, file, details }, repeat) {
  const isFrame = (line) => /^\s+at /.test(line);
  const parts = errorTexts(details?.error).flatMap((text) => {
    const lines = text.split("\n");
    const message = lines.filter((line) => line.trim() !== "" && !isFrame(line)).slice(0, messageLinesMax);
    const frame = lines.filter((line) => isFrame(line) && line.includes(file)).slice(0, 1);
    return [message.join("\n").slice(0, messageCharactersMax), ...frame];
  });
  return { name, file: relative(file), message: parts.join("\n"), repeat };
}

/** The error and its causes, because some tests wrap a failed assertion in an error with a server's log. */
function errorTexts(error) {
  const thrown = error?.cause ?? error;
  // A file that ended badly after its tests, or before them, says no more than this.
  if (error?.exitCode !== undefined) return [`${thrown}: its process ended with ${error.signal ?? error.exitCode}`];
  const textOf = (each) => (each instanceof Error ? (each.stack ?? each.message) : inspect(each));
  const chain = new Set([thrown]);
  for (const each of chain) if (each?.cause !== undefined) chain.add(each.cause);
  return Array.from(chain, (each, i) => (i === 0 ? "" : "caused by ") + textOf(each));
}

function relative(file) {
  return file?.startsWith(`${process.cwd()}/`) ? file.slice(process.cwd().length + 1) : (file ?? "");
}

function indent(text) {
  return text.replaceAll(/^/gm, "    ");
}
