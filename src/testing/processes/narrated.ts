/** Narration for the programs in examples/: prints steps, commands as a user would type them, and their output. */

import { spawn } from "node:child_process";
import { headpondBin } from "./role-process.ts";

export function say(line: string): void {
  process.stdout.write(`${line}\n`);
}

export function step(text: string): void {
  say(`\n== ${text}`);
}

/** Runs a command and shows it. Throws when it fails. */
export async function show(masters: readonly string[], ...args: readonly string[]): Promise<void> {
  say(`  $ headpond ${args.join(" ")}`);
  const seeds = masters.length === 0 ? [] : ["--masters", masters.join(",")];
  const { code, output } = await run([...args, ...seeds]);
  for (const line of output.trimEnd().split("\n")) say(`  ${line}`.trimEnd());
  if (code !== 0) throw new Error(`headpond ${args.join(" ")} ended with ${code}`);
}

/** Returns a command's output without showing it. Throws if it fails. */
export async function outputOf(...args: readonly string[]): Promise<string> {
  const { code, output } = await run(args);
  if (code !== 0) throw new Error(`headpond ${args.join(" ")} ended with ${code}`);
  return output;
}

async function run(args: readonly string[]): Promise<{ readonly code: number | null; readonly output: string }> {
  const child = spawn(process.execPath, [headpondBin, ...args], { stdio: ["ignore", "pipe", "inherit"] });
  let output = "";
  child.stdout.on("data", (chunk: Buffer) => (output += chunk.toString()));
  const code = await new Promise<number | null>((done) => child.once("close", done));
  return { code, output };
}
