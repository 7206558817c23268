import assert from "node:assert/strict";
import { test } from "node:test";
import type { Command } from "commander";
import { buildProgram } from "./program.ts";

const { signal } = new AbortController();

function helpOf(command: Command): string[] {
  return [command.helpInformation(), ...command.commands.flatMap(helpOf)];
}

test("each command is the same whether it is loaded alone or with all others", async () => {
  const whole = await buildProgram(signal);
  assert.ok(whole.commands.length > 15);
  for (const command of whole.commands) {
    const part = await buildProgram(signal, command.name());
    assert.ok(
      part.commands.length < whole.commands.length,
      `${command.name()} loads every file: name it in program.ts`,
    );
    const alone = part.commands.find((one) => one.name() === command.name());
    assert.ok(alone !== undefined, command.name());
    assert.deepEqual(helpOf(alone), helpOf(command));
  }
});

test("an unknown command loads the whole tree, to suggest a similar one", async () => {
  const whole = helpOf(await buildProgram(signal));
  for (const word of ["laod", "help", "--help"]) assert.deepEqual(helpOf(await buildProgram(signal, word)), whole);
});

test("every command has a one-line summary, and explains its arguments and options", async () => {
  const check = (command: Command): void => {
    const summary = command.summary() || command.description();
    assert.match(summary, /^[A-Z].{5,80}$/, command.name());
    for (const item of [...command.registeredArguments, ...command.options.filter(({ hidden }) => !hidden)]) {
      assert.notEqual(item.description, "", `${command.name()}: ${item.name()}`);
    }
    command.commands.forEach(check);
  };
  check(await buildProgram(signal));
});
