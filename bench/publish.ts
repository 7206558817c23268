/**
 * `npm run bench -- --publish` runs the commands that the tables of docs/benchmarks.md name, each in a process of its
 * own, and writes their results into that page and those that depend on it. A command whose results are saved for this
 * commit runs again only if its benchmark is named. With names, the other rows remain, and so do their commit and
 * machine. `--commit COMMIT` continues with the results of an earlier commit.
 */

import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { messageOf } from "../src/base/errors.ts";
import { withOrigin } from "../src/testing/docs/benchmark-origins.ts";
import { benchmarkOf, benchmarksPage, commandsOf, fillRows } from "../src/testing/docs/benchmark-tables.ts";
import { root } from "../src/testing/docs/sources.ts";
import { runInOwnProcess } from "./lib/own-process.ts";
import { missingPrerequisites } from "./lib/prerequisites.ts";
import { SavedResults, thisMachine } from "./lib/saved-results.ts";

type Options = {
  readonly known: readonly string[];
  /** The benchmarks to measure again. If there are none, all that lack results are measured. */
  readonly names: readonly string[];
  readonly commit: string;
};

const commandTimeoutMs = 30 * 60_000;
/** They simulate 1,000 workers, or add 5,000 customers. */
const longBenchmarks = ["fleet-sim", "many-teams"];
const longTimeoutMs = 90 * 60_000;
const productPaths = ["src", "bin", "package-lock.json", "scripts/build.mjs", ":!src/testing", ":!*.test.ts"];
/** `fleet-sim` uses their results, so it is repeated with them. */
const simulatorInputs = ["load-unshaped", "load-rates", "fast-links"];

/** Returns the exit code. */
export async function publish(options: Options): Promise<number> {
  const names = options.names.flatMap((name) => (simulatorInputs.includes(name) ? [name, "fleet-sim"] : name));
  const saved = new SavedResults(git("rev-parse", "--verify", `${options.commit}^{commit}`).slice(0, 8));
  const commands = commandsOf(readFileSync(benchmarksPage, "utf8"));
  const due = commands.filter((each) => (names.length === 0 ? !saved.has(each) : names.includes(benchmarkOf(each))));
  say(`${due.length} of ${commands.length} commands to run; results are saved in ${saved.directory}`);
  const obstacles = await obstaclesTo(due.map(benchmarkOf), saved, options);
  if (obstacles.length > 0) return fail(obstacles);

  const failures: string[] = [];
  const rewritten = names.length === 0 ? commands.map(benchmarkOf) : names;
  for (const [index, command] of due.entries()) {
    // Also before each command, because `fleet-sim` reads its costs from the page.
    writePage(saved, rewritten);
    const step = `[${index + 1}/${due.length}] ${command}`;
    const beganSeconds = process.uptime();
    say(step);
    let outcome = "done";
    await saved
      .save(command, (path) => measure(command, path))
      .catch((error: unknown) => {
        outcome = "FAILED";
        failures.push(`${command}: ${messageOf(error)}`);
      });
    const seconds = process.uptime();
    say(`${step}: ${outcome} after ${Math.round(seconds - beganSeconds)} s, ${(seconds / 60).toFixed(1)} min in all`);
  }
  failures.push(...writePage(saved, rewritten).map((problem) => `empty row: ${problem}`));
  const missing = names.filter((name) => commands.some((each) => benchmarkOf(each) === name && !saved.has(each)));
  const again = names.length > 0 && missing.length === 0 ? options.names : missing;
  const remedy = `to resume: ${["npm run bench -- --publish", ...again].join(" ")} --commit ${saved.commit}`;
  if (failures.length > 0) return fail([...failures, remedy]);
  execFileSync(process.execPath, [join(root, "src/testing/docs/generate.ts")], { stdio: "inherit" });
  say("wrote docs/benchmarks.md and the pages that depend on it");
  return 0;
}

async function obstaclesTo(due: readonly string[], saved: SavedResults, { known, names }: Options): Promise<string[]> {
  const obstacles = [
    ...names.filter((name) => !due.includes(name)).map((name) => `docs/benchmarks.md has no row of ${name}`),
    ...due.filter((name) => !known.includes(name)).map((name) => `there is no benchmark ${name}`),
  ];
  if (due.length === 0) return obstacles;
  const changed = git("diff", "--name-only", saved.commit, "--", ...productPaths).split("\n")[0];
  if (changed !== "")
    obstacles.push(`${changed} differs from commit ${saved.commit}: restore it, or measure a new commit`);
  if (saved.machine !== thisMachine())
    obstacles.push(`the saved results are of ${saved.machine}: remove their directory`);
  return obstacles.length > 0 ? obstacles : missingPrerequisites(due);
}

/** Returns the reasons for its empty rows. */
function writePage(saved: SavedResults, benchmarks: readonly string[]): string[] {
  const { text, problems } = fillRows(readFileSync(benchmarksPage, "utf8"), (command) =>
    benchmarks.includes(benchmarkOf(command)) ? saved.of(command) : undefined,
  );
  writeFileSync(benchmarksPage, withOrigin(text, benchmarks, saved.commit, saved.machine));
  return problems;
}

async function measure(command: string, outputPath: string): Promise<void> {
  await using output = await open(outputPath, "w");
  await runInOwnProcess(
    command.split(" "),
    output.fd,
    longBenchmarks.includes(benchmarkOf(command)) ? longTimeoutMs : commandTimeoutMs,
  );
}

function git(...args: readonly string[]): string {
  return execFileSync("git", args, { cwd: root, encoding: "utf8" }).trim();
}

function say(text: string): void {
  process.stderr.write(`publish: ${text}\n`);
}

function fail(problems: readonly string[]): number {
  for (const problem of problems) say(problem);
  return 1;
}
