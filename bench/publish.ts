/**
 * `npm run bench -- --publish [NAME...]` runs the commands that the tables of docs/benchmarks.md name, or those of some
 * benchmarks, and writes their results into the page. Each command runs in a process of its own.
 */

import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { commandsOf, fillRows } from "../src/testing/docs/benchmark-tables.ts";
import type { Result } from "./lib/benchmark.ts";

const pageUrl = new URL("../docs/benchmarks.md", import.meta.url);
const runPath = fileURLToPath(new URL("run.ts", import.meta.url));

/** Returns the exit code. The page is saved after each command, so a failure loses no earlier result. */
export function publish(names: readonly string[]): number {
  const readPage = (): string => readFileSync(pageUrl, "utf8");
  const commands = commandsOf(readPage()).filter(
    (command) => names.length === 0 || names.includes(command.split(" ")[0] as string),
  );
  const problems = commands.length === 0 ? [`docs/benchmarks.md has no row of ${names.join(", ")}`] : [];
  for (const [index, command] of commands.entries()) {
    process.stderr.write(`[${index + 1}/${commands.length}] ${command}\n`);
    try {
      const results = measure(command);
      writeFileSync(pageUrl, fillRows(readPage(), command, results));
    } catch (error) {
      problems.push(`the rows of ${command} keep their old figures: ${(error as Error).message}`);
    }
  }
  for (const problem of problems) process.stderr.write(`${problem}\n`);
  return problems.length === 0 ? 0 : 1;
}

function measure(command: string): Result[] {
  const args = [...process.execArgv, runPath, ...command.split(" ")];
  const { status, signal, stdout } = spawnSync(process.execPath, args, {
    encoding: "utf8",
    stdio: ["ignore", "pipe", "inherit"],
  });
  process.stdout.write(stdout);
  if (status !== 0) throw new Error(`it ended with ${status ?? signal}`);
  return stdout
    .split("\n")
    .filter((line) => line.startsWith("{"))
    .map((line) => JSON.parse(line) as Result);
}
