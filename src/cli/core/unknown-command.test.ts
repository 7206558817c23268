import assert from "node:assert/strict";
import { test } from "node:test";
import type { Command } from "commander";
import { buildProgram } from "../program.ts";

const { signal } = new AbortController();

/** The errors and suggestions for a wrong command line. No command runs. */
async function saidTo(line: string): Promise<string> {
  const words = line.split(" ");
  const program = await buildProgram(signal, words[0]);
  let output = "";
  const listen = (command: Command): void => {
    command.configureOutput({ writeErr: (text) => (output += text), writeOut: () => undefined });
    command.commands.forEach(listen);
  };
  listen(program);
  await assert.rejects(program.parseAsync(words, { from: "user" }), line);
  return output;
}

for (const [line, wanted] of [
  ["budget", /unknown command 'budget'\n\(Did you mean headpond egress budget\?\)/],
  ["price", /Did you mean headpond egress prices\?/],
  ["mkdir /artifacts", /Did you mean headpond fs mkdir\?/],
  ["versions acme/chat", /Did you mean headpond models versions\?/],
  ["policies", /Did you mean headpond policy\?/],
  ["ls", /Did you mean one of headpond fs ls, .*\?/],
  ["laod", /Did you mean load\?/],
  ["policy show chat", /unknown command 'show'\n\(there are ls, set, plan, rm\)/],
  ["models version acme/chat", /unknown command 'version'\n\(Did you mean versions\?\)/],
  ["egress prices add aws gcp 0.01", /unknown command 'add'/],
  ["egress price", /unknown command 'price'\n\(Did you mean prices\?\)/],
  ["policy --json ls", /options go after the command: headpond policy ls/],
  ["policy ls chat", /too many arguments for 'ls'/],
  ["models acme/chat acme/tiny", /too many arguments for 'ls'/],
  ["--clusters clusters.yaml models", /unknown option '--clusters'\n\(options go after the command/],
] as const) {
  test(`a wrong command line gets a suggestion: ${line}`, async () => assert.match(await saidTo(line), wanted));
}

for (const line of ["login hp_SECRET", "worker hp1.SECRET", "mount /m s3://b secretAccessKey=SECRET"]) {
  test(`a surplus argument is not repeated, because it may be a secret: ${line}`, async () => {
    const said = await saidTo(line);
    assert.match(said, /too many arguments for '\w+'\. Expected \d arguments? but got \d\.\n/);
    assert.doesNotMatch(said, /SECRET/);
  });
}
