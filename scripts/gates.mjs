/**
 * Runs one gate. The result is `{ passed, failed, failures: [{ name, file, message?, repeat? }], skipped: [{ name, reason }],
 * flaky: [{ name, file, message?, repeat? }], slowest: [{ name, file, seconds }], usages }`; `usages` comes from `test-usage.mjs`.
 */

import { spawn } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { resultMark } from "./test-reporter.mjs";

/** How long after the last possible timeout of a test its file may live on. */
const silenceGraceMs = 5000;

const runnerPath = fileURLToPath(new URL("./test-runner.mjs", import.meta.url));

/** Runs a program as one check, which passes on exit code 0. `output` is a file descriptor for its output. */
export async function runProgram({ command, args, cwd, env, output }) {
  const status = await spawned(command, args, { cwd, env, output });
  const failures = status === 0 ? [] : [{ name: `${[command, ...args].join(" ")} ended with ${status}`, file: "" }];
  return {
    passed: status === 0 ? 1 : 0,
    failed: failures.length,
    failures,
    skipped: [],
    flaky: [],
    slowest: [],
    usages: [],
  };
}

/** Runs the jobs of `test-runner.mjs` in this order. `timeoutMs` is for a test and for a whole job. */
export async function runTests({ node, jobs, atOnceMin, atOnceMax, timeoutMs, cwd, env }) {
  let result;
  const args = [runnerPath, JSON.stringify({ atOnceMin, atOnceMax, timeoutMs, jobs })];
  let stuck = false;
  const usageDirectory = mkdtempSync(join(tmpdir(), "headpond-usage-"));
  const usagePath = join(usageDirectory, "usage.jsonl");
  const status = await spawned(node, args, {
    cwd,
    env: { ...env, HEADPOND_TEST_USAGE: usagePath },
    silenceMsMax: timeoutMs + silenceGraceMs,
    onStuck: () => {
      stuck = true;
      console.log(`\nno test has ended for ${(timeoutMs + silenceGraceMs) / 1000} s: a file keeps its process alive`);
    },
    onLine: (line) => {
      const at = line.indexOf(resultMark);
      if (at === -1) return `${line}\n`;
      result = JSON.parse(line.slice(at + resultMark.length));
      return line.slice(0, at);
    },
  });
  const usages = readLines(usagePath).map((line) => JSON.parse(line));
  rmSync(usageDirectory, { recursive: true });
  const nothing = { passed: 0, failures: [], skipped: [], flaky: [], slowest: [], ended: false };
  const { passed, failures, skipped, flaky, slowest, ended } = result ?? nothing;
  if (!ended && !stuck) console.log(`the test runner ended with ${status} before its last test`);
  // A runner that fails without a failed test has found something that no test owns, e.g. an error after the last one.
  const itself = !ended || stuck || (status !== 0 && failures.length === 0);
  if (itself) failures.push({ name: `the test runner ended with ${status}`, file: "" });
  return { passed, failed: failures.length, failures, skipped, flaky, slowest, usages };
}

function readLines(path) {
  try {
    return readFileSync(path, "utf8").trimEnd().split("\n");
  } catch {
    return [];
  }
}

/** Every file under `directory` whose path `matches`, sorted; none if the directory is absent. */
export function findFiles(root, directory, matches) {
  let entries;
  try {
    entries = readdirSync(join(root, directory), { withFileTypes: true, recursive: true });
  } catch {
    return [];
  }
  return entries
    .filter((entry) => entry.isFile())
    .map((entry) => join(entry.parentPath, entry.name).slice(root.length + 1))
    .filter(matches)
    .sort();
}

/**
 * Runs a program and resolves with its exit status. Its output goes to `output`, or through `onLine` to stdout. After
 * `silenceMsMax` without output it gets SIGTERM, and then SIGKILL.
 */
function spawned(command, args, { cwd, env, output = "inherit", onLine, silenceMsMax, onStuck }) {
  return new Promise((resolve) => {
    const stdout = onLine === undefined ? output : "pipe";
    const child = spawn(command, args, { cwd, env, stdio: ["ignore", stdout, output] });
    let watchdog;
    const resetWatchdog = () => {
      clearTimeout(watchdog);
      if (silenceMsMax === undefined) return;
      watchdog = setTimeout(() => {
        onStuck();
        child.kill("SIGTERM");
        watchdog = setTimeout(() => child.kill("SIGKILL"), silenceGraceMs);
      }, silenceMsMax);
    };
    resetWatchdog();
    let partialLine = "";
    child.stdout?.setEncoding("utf8");
    child.stdout?.on("data", (text) => {
      resetWatchdog();
      const lines = (partialLine + text).split("\n");
      partialLine = lines.pop() ?? "";
      for (const line of lines) process.stdout.write(onLine(line));
    });
    child.on("error", (error) => {
      console.log(`cannot run ${command}: ${error.message}`);
      clearTimeout(watchdog);
      resolve(127);
    });
    child.on("close", (code, signal) => {
      clearTimeout(watchdog);
      if (partialLine !== "") process.stdout.write(partialLine);
      resolve(code ?? signal);
    });
  });
}
