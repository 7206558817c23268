/**
 * Runs one tier of gates and closes with `N passed, N failed`, followed by `N skipped` and `N flaky` if there are any.
 * The exit code is 0 only if something passed and nothing failed. CONTRIBUTING.md describes the tiers.
 *
 *   npm run test:quick               static checks and unit tests
 *   npm test                         those, short simulations, and the main job with real processes
 *   npm run test:system              the rest of CI: clusters, long simulations, faults, third-party clients, Kubernetes
 *   npm run test:release             every gate, with all clients; a flaky test fails it
 *   npm test -- --static             static checks only
 *   npm test -- --background         beside other work: one test process at a time, and more only while CPUs are idle
 *   npm test -- --strict             a skip fails, unless this machine cannot run the test; CI and the release check do this
 *   npm test -- --only unit,types    chosen gates, of any tier
 *   npm test -- --only unit src/io   tests below some paths
 *   npm test -- --only soak          fault runs of several minutes each, which only the release check includes
 */

import { existsSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { availableParallelism, tmpdir } from "node:os";
import { join, relative, resolve } from "node:path";
import { auditPackages } from "./audit.mjs";
import { buildProgram } from "./build.mjs";
import { installPrograms } from "./debian.mjs";
import { findFiles, runProgram, runTests } from "./gates.mjs";
import { projectEnvironment, root, setup } from "./setup.mjs";
import { testEnvironment } from "./test-environment.mjs";
import { kindOf, planJobs, testKinds } from "./test-plan.mjs";
import { failUnexpectedSkips } from "./test-skips.mjs";
import { slowFiles } from "./test-slow.mjs";

const codeDirectories = ["src", "bench", "examples", "scripts"];

const staticGates = [
  { name: "format", command: "biome", args: ["check", "--error-on-warnings", "."] },
  { name: "lint", command: "oxlint", args: ["--type-aware", "--deny-warnings", ...codeDirectories.filter(hasCode)] },
  { name: "types", command: "tsc", args: [] },
  { name: "dead-code", command: "knip", args: ["--no-config-hints", "--no-progress"] },
];

const staticNames = staticGates.map(({ name }) => name);
const gateNames = [...staticNames, "audit", ...testKinds, "bench"];
const tiers = {
  quick: [...staticNames, "unit"],
  main: [...staticNames, "audit", "unit", "simulation", "smoke"],
  system: ["cluster", "long-simulation", "integration", "e2e", "system", "browser", "kubernetes"],
};
/** The skip reason of `src/testing/release-check.ts`. */
const releaseOnly = "release check only";

const { wanted, paths, isBackground, isRelease, isStrict } = parseArguments(process.argv.slice(2));
setup();
const node = process.execPath;
const builtDirectory = mkdtempSync(join(tmpdir(), "headpond-built-"));
process.on("exit", () => rmSync(builtDirectory, { recursive: true, force: true }));
const environment = {
  ...testEnvironment(projectEnvironment()),
  // Test files share compiled code. Each run starts empty, because planted bugs leave entries that are never used again.
  NODE_COMPILE_CACHE: join(builtDirectory, "compiled"),
  // Python packages are installed uncompiled. Images often set this variable, and each start then compiles its imports.
  PYTHONDONTWRITEBYTECODE: undefined,
  // For what the files of one run share, such as the installed package.
  HEADPOND_TEST_DIRECTORY: builtDirectory,
  HEADPOND_TEST_RELEASE: isRelease ? "1" : undefined,
};
const total = { passed: 0, failures: [], skipped: [], deferred: 0, flaky: [], slowest: [], usages: [] };
const lines = [];
let building;

// Installs while the static gates run, which need none of these programs.
const programs = timed("debian", () => installPrograms(isRelease ? [...wanted, "release"] : wanted));

for (const { name, command, args } of staticGates) {
  await gate(name, [name], () => runProgram({ command, args, cwd: root, env: environment }));
}
await gate("audit", ["audit"], () => auditPackages({ cwd: root, env: environment }));
const kindsAtOnce = testKinds.filter((kind) => kind !== "soak" && kind !== "kubernetes");
// The Kubernetes tests mostly wait, but their bursts would disturb the system tests. So they run first, and the lighter
// kinds, the smoke runs and the installations for the system tests use the CPU time that they leave idle.
const hasKubernetes = wanted.includes("kubernetes") && testFiles("kubernetes").length > 0;
const lightKinds = hasKubernetes ? kindsAtOnce.filter((kind) => kind !== "system" && kind !== "browser") : [];
const otherKinds = kindsAtOnce.filter((kind) => !lightKinds.includes(kind));
const cpuCount = availableParallelism();
const whileIdle = { atOnceMin: 1, atOnceMax: Math.min(16, 4 * cpuCount), timeoutMs: 600_000 };
const endOfBenches = await startBenches();
const installs = startInstalls();
const lightTests = testGate("light tests", lightKinds, whileIdle);
await gate("kubernetes", ["kubernetes"], runOnKubernetes);
// The kinds share one run, so that CPU-bound files overlap with idle ones.
await testGate("tests", otherKinds, { ...whileIdle, atOnceMin: isBackground ? 1 : Math.min(4, cpuCount + 1) });
await lightTests;
await testGate("soak", ["soak"], { atOnceMin: 1, atOnceMax: 1, timeoutMs: 600_000 });
await gate("bench", ["bench"], () => endOfBenches?.());
await installs;

console.log(`\nstages:\n${lines.join("\n")}\n`);
// Repeated here, because CI shows only the end of a long log.
if (total.failures.length > 0) {
  console.log("failed:");
  for (const { gate, name, file, message, repeat } of total.failures) {
    console.log(`  ${gate}: ${name}${file === "" ? "" : ` (${file})`}`);
    printMessage(message);
    printMessage(repeat && `repeat it: ${repeat}`);
  }
  console.log("");
}
if (total.skipped.length > 0) {
  console.log("skipped:");
  for (const { name, reason } of total.skipped) console.log(`  ${name}: ${reason}`);
  console.log("");
}
if (total.flaky.length > 0) {
  console.log("flaky (failed beside others, passed alone; to be fixed):");
  for (const { name, file, message, repeat } of total.flaky) {
    console.log(`  ${name} (${file})`);
    printMessage(message);
    printMessage(repeat && `repeat it: ${repeat}`);
  }
  console.log("");
}
if (total.slowest.length > 0) {
  console.log("slowest:");
  for (const { name, file, seconds } of total.slowest.sort((a, b) => b.seconds - a.seconds).slice(0, 10))
    console.log(`  ${seconds.toFixed(1).padStart(6)} s  ${name} (${file})`);
  console.log("");
}
if (total.usages.length > 0) printCpuTimes(total.usages);
for (const [tier, command] of [
  ["main", "npm test"],
  ["system", "npm run test:system"],
]) {
  const left = tiers[tier].filter((name) => !wanted.includes(name));
  if (left.length > 0) console.log(`not run: ${left.join(", ")} (${command})`);
}
const forRelease = ["soak", "bench"].filter((name) => !wanted.includes(name));
if (total.deferred > 0) forRelease.push(`${total.deferred} slow tests`);
const slowFileCount =
  isRelease || paths.length > 0 ? 0 : [...slowFiles].filter((f) => wanted.includes(kindOf(f))).length;
if (slowFileCount > 0) forRelease.push(`${slowFileCount} slow files`);
if (forRelease.length > 0) console.log(`not run: ${forRelease.join(", ")} (npm run test:release)`);
const isTooFlaky = isRelease && total.flaky.length > 0;
if (isTooFlaky) console.log("the release check has failed: fix the flaky tests above");
const skippedText = total.skipped.length > 0 ? `, ${total.skipped.length} skipped` : "";
const flakyText = total.flaky.length > 0 ? `, ${total.flaky.length} flaky` : "";
console.log(`${total.passed} passed, ${total.failures.length} failed${skippedText}${flakyText}`);
process.exitCode = total.failures.length === 0 && total.passed > 0 && !isTooFlaky ? 0 : 1;

/** Indents every line, because an empty one would end the section that `.ci/run` repeats. */
function printMessage(message) {
  if (message !== undefined) console.log(message.replaceAll(/^/gm, "      "));
}

function printCpuTimes(usages) {
  console.log("CPU time by kind:");
  for (const kind of testKinds) {
    const jobs = usages.filter(({ files }) => kindOf(files[0]) === kind);
    const seconds = jobs.reduce((sum, { cpuSeconds }) => sum + cpuSeconds, 0);
    const count = jobs.flatMap(({ files }) => files).length;
    if (count > 0) console.log(`  ${seconds.toFixed(1).padStart(6)} s  ${kind}, ${count} files`);
  }
  console.log("\nmost CPU time:");
  for (const { files, seconds, cpuSeconds } of usages.sort((a, b) => b.cpuSeconds - a.cpuSeconds).slice(0, 20)) {
    const name = relative(root, resolve(root, files[0])) + (files.length > 1 ? ` and ${files.length - 1} more` : "");
    console.log(`  ${cpuSeconds.toFixed(1).padStart(6)} s  ${name}, which took ${seconds.toFixed(0)} s`);
  }
  console.log("");
}

/** Builds the program once. Tests and benchmarks start the bundle that users get, which starts twice as fast as the sources. */
function prepare() {
  building ??= build();
  return building;
}

async function build() {
  if (environment.HEADPOND_PROGRAM !== undefined) return;
  await programs;
  try {
    environment.HEADPOND_PROGRAM = await buildProgram(join(builtDirectory, "headpond"));
  } catch (error) {
    total.failures.push({ gate: "build", name: error.message, file: "" });
  }
}

/**
 * Smoke runs judge no figures and are mostly idle, so they run beside the tests, one at a time.
 * Returns a function that waits for them and prints their output.
 */
async function startBenches() {
  const program = { command: node, args: ["bench/run.ts", "--smoke"], cwd: root, env: environment };
  if (!wanted.includes("bench") || !existsSync(join(root, "bench", "run.ts"))) return undefined;
  await prepare();
  const path = join(builtDirectory, "bench.log");
  const running = timed("smoke runs", () => runProgram({ ...program, output: openSync(path, "w") }));
  return async () => {
    const result = await running;
    // Without the figures, which mean nothing at this size and would fill the end of the log that CI shows.
    const output = readFileSync(path, "utf8").replaceAll(/^\{"bench".*\n/gm, "");
    process.stdout.write(output);
    const flaky = [...output.matchAll(/^flaky: (.*)$/gm)].map(([, name]) => ({ name, file: "smoke run" }));
    const failures = [...output.matchAll(/^failed: (.*?): (.*)$/gm)].map(([, name, message]) => ({
      name,
      file: "smoke run",
      message,
      repeat: `npm run bench -- ${name} --smoke`,
    }));
    return { ...result, flaky, ...(failures.length > 0 && { failures, failed: failures.length }) };
  };
}

async function startInstalls() {
  if (!wanted.includes("kubernetes") || !wanted.includes("system") || paths.length > 0) return;
  await programs;
  const program = { command: node, args: ["src/testing/processes/install-tools.ts"], cwd: root, env: environment };
  await timed("installs", () => runProgram(program));
}

/** Adds work that runs beside the gates to the table of stages. */
async function timed(name, run) {
  const startMs = performance.now();
  const result = await run();
  lines.push(`${name.padEnd(12)} ${secondsSince(startMs)}  beside the gates`);
  return result;
}

function secondsSince(startMs) {
  return `${((performance.now() - startMs) / 1000).toFixed(1)} s`.padStart(8);
}

/** Runs the files one at a time on one cluster, with one image. The cluster ends with this process at the latest. */
async function runOnKubernetes() {
  const files = testFiles("kubernetes");
  if (files.length === 0) return undefined;
  await programs;
  const env = { ...environment, HEADPOND_TEST_CLUSTER: join(tmpdir(), `headpond-kube-${process.pid}`) };
  const kube = (...args) =>
    runProgram({ command: node, args: ["src/testing/kubernetes/command.ts", ...args], cwd: root, env });
  try {
    const started = await kube("up", "--for-tests", String(process.pid));
    if (started.failed > 0) return started;
    return await runTests({ node, jobs: files, atOnceMin: 1, atOnceMax: 1, timeoutMs: 900_000, cwd: root, env });
  } finally {
    await kube("down");
  }
}

async function testGate(name, kinds, { atOnceMin, atOnceMax, timeoutMs }) {
  const chosen = kinds.filter((kind) => wanted.includes(kind));
  if (chosen.length === 0) return;
  await gate(name, chosen, async () => {
    const files = chosen.map(testFiles);
    console.log(chosen.map((kind, i) => `${kind}: ${files[i].length || "no"} files`).join(", "));
    if (files.flat().length === 0) return undefined;
    await prepare();
    return runTests({
      node,
      jobs: planJobs(files.flat()),
      atOnceMin,
      atOnceMax,
      timeoutMs,
      cwd: root,
      env: environment,
    });
  });
}

/** Runs if one of its `parts` is wanted. */
async function gate(name, parts, run) {
  if (!parts.some((part) => wanted.includes(part))) return;
  const startMs = performance.now();
  console.log(`\n== ${name}`);
  const result = await run();
  const seconds = secondsSince(startMs);
  if (result === undefined) {
    console.log("none yet");
    lines.push(`${name.padEnd(12)} ${seconds}  none yet`);
    return;
  }
  const due = { ...result, skipped: result.skipped.filter(({ reason }) => reason !== releaseOnly) };
  total.deferred += result.skipped.length - due.skipped.length;
  const { passed, failed, failures, skipped, flaky = [], slowest, usages } = isStrict ? failUnexpectedSkips(due) : due;
  total.passed += passed;
  total.failures.push(...failures.map((failure) => ({ ...failure, gate: name })));
  total.skipped.push(...skipped);
  total.flaky.push(...flaky);
  total.slowest.push(...slowest);
  total.usages.push(...usages);
  const counts = `${passed} passed, ${failed} failed${skipped.length > 0 ? `, ${skipped.length} skipped` : ""}`;
  lines.push(`${name.padEnd(12)} ${seconds}  ${counts}`);
}

function testFiles(kind) {
  const isChosen = (file) =>
    paths.length > 0 ? paths.some((path) => file.startsWith(path)) : isRelease || !slowFiles.has(file);
  return findFiles(root, "src", (file) => file.endsWith(".test.ts") && kindOf(file) === kind && isChosen(file));
}

function parseArguments(args) {
  let wanted;
  let isRelease = false;
  let isStrict = false;
  let isBackground = false;
  const paths = [];
  for (let i = 0; i < args.length; i++) {
    if (args[i] === "--static") wanted = staticNames;
    else if (args[i] === "--quick") wanted = tiers.quick;
    else if (args[i] === "--system") wanted = tiers.system;
    else if (args[i] === "--release") isRelease = true;
    else if (args[i] === "--strict") isStrict = true;
    else if (args[i] === "--background") isBackground = true;
    else if (args[i] === "--only") wanted = (args[++i] ?? "").split(",");
    else if (args[i].startsWith("-")) usage(`unknown option ${args[i]}`);
    else paths.push(args[i]);
  }
  wanted ??= isRelease ? gateNames : tiers.main;
  const unknown = wanted.filter((name) => !gateNames.includes(name));
  if (unknown.length > 0) usage(`unknown gate ${unknown.join(", ")}`);
  return { wanted, paths, isBackground, isRelease, isStrict: isStrict || isRelease };
}

function usage(problem) {
  console.error(
    `${problem}\nusage: node scripts/test.mjs [--static | --quick | --system | --only ${gateNames.join(",")}] [--release] [--strict] [--background] [PATH...]`,
  );
  process.exit(2);
}

function hasCode(directory) {
  return findFiles(root, directory, (file) => /\.(ts|mjs)$/.test(file)).length > 0;
}
