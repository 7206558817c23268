import assert from "node:assert/strict";
import { test } from "node:test";
import type { Command } from "commander";
import { buildProgram } from "../program.ts";

const { signal } = new AbortController();

function leavesOf(command: Command): Command[] {
  return command.commands.length === 0 ? [command] : command.commands.flatMap(leavesOf);
}

function wordsOf(command: Command): string[] {
  return command.parent === null ? [] : [...wordsOf(command.parent), command.name()];
}

/** Parses a command line without running it. */
async function parsed(line: string): Promise<{ args: unknown[]; flags: Record<string, unknown> }> {
  const words = line.split(" ");
  const program = await buildProgram(signal, words[0]);
  let result: Awaited<ReturnType<typeof parsed>> | undefined;
  for (const command of leavesOf(program)) {
    for (const option of command.options) option.mandatory = false;
    command.action(() => {
      result = { args: command.processedArgs.flat(), flags: command.opts() };
    });
  }
  await program.parseAsync(words, { from: "user" });
  return result ?? assert.fail(line);
}

test("no option of any command takes the required arguments that follow its values", async () => {
  let count = 0;
  for (const command of leavesOf(await buildProgram(signal))) {
    const args = command.registeredArguments.filter(({ required }) => required).map((_, i) => `argument${i}`);
    for (const option of args.length === 0 ? [] : command.options.filter(({ variadic }) => variadic)) {
      const values = option.flags.includes("=") ? ["a=b", "c=d"] : ["a", "b"];
      for (const before of [0, args.length - 1, args.length]) {
        const line = [...wordsOf(command), ...args.toSpliced(before, 0, option.long ?? "", ...values)].join(" ");
        const found = await parsed(line);
        assert.deepEqual([found.args.slice(0, args.length), found.flags[option.attributeName()]], [args, values], line);
      }
      count++;
    }
  }
  assert.ok(count > 50);
});

test("a list ends at an argument that cannot be one of its values", async () => {
  const cases: [line: string, args: string[], flag: string, values: string[]][] = [
    ["run --set a=b org/m -- vllm serve --set x y", ["org/m", "vllm", "serve", "--set", "x", "y"], "set", ["a=b"]],
    ["run --label a=b x/y=z /runs/lr=3 -- vllm serve", ["/runs/lr=3", "vllm", "serve"], "label", ["a=b", "x/y=z"]],
    ["run --set a=b c=d -- org/m vllm", ["org/m", "vllm"], "set", ["a=b", "c=d"]],
    ["models --set a=b org/m", ["org/m"], "set", ["a=b"]],
    ["mount --option a=b /m --secret k l s3://b", ["/m", "s3://b"], "secret", ["k", "l"]],
    ["fs attr set --set a=b /p k=v", ["/p", "k=v"], "set", ["a=b"]],
    ["logs level --node m1 m2 debug", ["debug"], "node", ["m1", "m2"]],
    ["report --node m1 incident.tar.gz", ["incident.tar.gz"], "node", ["m1"]],
  ];
  for (const [line, args, flag, values] of cases) {
    const found = await parsed(line);
    assert.deepEqual([found.args, found.flags[flag]], [args, values], line);
  }
});

test("an optional value is not taken from the required arguments", async () => {
  const cases: [line: string, name: string, flag: string, value: unknown][] = [
    ["load --artifacts 01-ai/m", "01-ai/m", "artifacts", true],
    ["load --artifacts org/m --pin", "org/m", "artifacts", true],
    ["load --artifacts h100 org/m", "org/m", "artifacts", "h100"],
    ["load org/m --artifacts h100", "org/m", "artifacts", "h100"],
    ["policy set --match a/b --free chat", "chat", "free", true],
    ["policy set --wait-for-sites chat --free 5m", "chat", "waitForSites", true],
    ["policy set --match a/b chat --free 5m", "chat", "free", "5m"],
  ];
  for (const [line, name, flag, value] of cases) {
    const found = await parsed(line);
    assert.deepEqual([found.args, found.flags[flag]], [[name], value], line);
  }
});
