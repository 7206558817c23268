/**
 * A quiet reporter for node:test: a dot per test, full details and output (with seeds) of failures, and running counts
 * as JSON for `gates.mjs`, which strips them.
 */

import { resolve } from "node:path";
import { inspect } from "node:util";

/** Begins the counts, which end the line. */
export const resultMark = "@@gate-result ";
const dotsPerLine = 100;
/** How many of the slowest tests are reported. */
const slowestMax = 10;

export default async function* reporter(events) {
  const result = { passed: 0, failures: [], skipped: [], flaky: [], slowest: [], ended: false };
  // After every test, because the runner may be killed before the end.
  const soFar = () => `${resultMark}${JSON.stringify(result)}\n`;
  const printed = new Map();
  const failedFiles = new Set();
  const flakyFiles = new Set();
  const filesWithTests = new Set();
  let dots = 0;
  for await (const { type, data } of events) {
    if (type === "test:stdout" || type === "test:stderr") {
      const before = printed.get(data.file) ?? "";
      // Enough for seeds and the last messages; a file that floods its output does not fill our memory.
      printed.set(data.file, (before + data.message).slice(-20_000));
      continue;
    }
    if (type === "headpond:progress") yield soFar();
    if (type === "headpond:flaky" && data.details?.error?.failureType !== "subtestsFailed") {
      // A file that fails after one of its tests has failed is not counted again.
      const isRepeated = flakyFiles.has(data.file) && resolve(data.name) === data.file;
      if (!isRepeated) result.flaky.push({ name: data.name, file: relative(data.file) });
      flakyFiles.add(data.file);
      yield `${dots > 0 ? "\n" : ""}? ${data.name}\n  ${relative(data.file)} failed, and passed when it ran alone\n`;
      yield `${indent(errorText(data.details?.error))}\n${soFar()}`;
      dots = 0;
    }
    if (type !== "test:pass" && type !== "test:fail") continue;
    if (data.details?.type === "suite" && type === "test:pass") continue;
    // A failing suite repeats the failures of its tests, unless it failed by itself.
    if (data.details?.type === "suite" && data.details.error?.failureType === "subtestsFailed") continue;
    const isFile = data.file !== undefined && resolve(data.name) === data.file;
    if (!isFile) {
      filesWithTests.add(data.file);
      noteDuration(result.slowest, data);
    }
    if (data.skip !== undefined || data.todo !== undefined) {
      const why = data.skip ?? data.todo;
      result.skipped.push({ name: data.name, reason: why === true || why === "" ? "no reason given" : String(why) });
    } else if (type === "test:fail") {
      // The file that holds failing tests fails, too: that is not one more.
      if (isFile && failedFiles.has(data.file) && filesWithTests.has(data.file)) continue;
      if (data.details?.error?.failureType === "subtestsFailed" && !isFile) continue;
      result.failures.push({ name: data.name, file: relative(data.file) });
      failedFiles.add(data.file);
      yield `${dots > 0 ? "\n" : ""}✖ ${data.name}\n  ${relative(data.file)}${data.line === undefined ? "" : `:${data.line}`}\n`;
      yield `${indent(errorText(data.details?.error))}\n${soFar()}`;
      dots = 0;
    } else if (isFile) {
      if (filesWithTests.has(data.file)) continue;
      result.failures.push({ name: "there is no test in it", file: relative(data.file) });
      yield `${dots > 0 ? "\n" : ""}✖ ${relative(data.file)}: there is no test in it\n`;
      dots = 0;
    } else {
      result.passed++;
      yield `.${++dots % dotsPerLine === 0 ? "\n" : ""}${soFar()}`;
    }
  }
  if (dots % dotsPerLine !== 0) yield "\n";
  for (const file of new Set([...failedFiles, ...flakyFiles])) {
    if (printed.has(file)) yield `${relative(file)} printed:\n${indent(printed.get(file).trimEnd())}\n`;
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

function errorText(error) {
  const cause = error?.cause ?? error;
  // A file that ended badly after its tests, or before them, says no more than this.
  if (error?.exitCode !== undefined) return `${cause}: its process ended with ${error.signal ?? error.exitCode}`;
  return cause instanceof Error ? (cause.stack ?? cause.message) : inspect(cause);
}

function relative(file) {
  return file?.startsWith(`${process.cwd()}/`) ? file.slice(process.cwd().length + 1) : (file ?? "");
}

function indent(text) {
  return text.replaceAll(/^/gm, "    ");
}
