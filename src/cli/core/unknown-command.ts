/**
 * Suggestions for mistyped commands: a missing group (`headpond mkdir`), an unknown verb (`headpond policy show`), or
 * options before the command.
 */

import type { Command } from "commander";
import { nearestName } from "../../base/nearest-name.ts";

const meantMax = 3;

/** Searches the whole tree: `headpond budget` suggests `headpond egress budget`. */
export function explainWrongCommands(program: Command): void {
  explain(program, (message, code) => {
    if (code === "commander.unknownOption") return `${message}${hintOfOrder(program, message)}`;
    if (code !== "commander.unknownCommand") return message;
    const word = program.args[0] ?? "";
    const meant = commandsNamed(program, word);
    return meant.length === 0 ? message : `error: unknown command '${word}'\n(Did you mean ${listed(meant)}?)`;
  });
}

/** `--version` is valid after any command, so `publish DIR MODEL --version v1` would otherwise succeed and do nothing. */
export function refuseVersionValue(program: Command, words: readonly string[]): void {
  const own = words.includes("--") ? words.slice(0, words.indexOf("--")) : words;
  const at = own.indexOf("--version");
  const value = at > 0 ? own[at + 1] : undefined;
  if (value === undefined || value.startsWith("-")) return;
  program.error(`error: --version takes no value\n(a model's version is part of its name, e.g. acme/chat@${value})`);
}

/** For a group with a default command, which would otherwise report an unknown verb as an excess argument. */
export function explainWrongVerbs(group: Command, defaultCommand: Command): void {
  explain(defaultCommand, (message, code) => {
    const word = defaultCommand.args[0] ?? "";
    if (code !== "commander.excessArguments" || group.args[0] === defaultCommand.name() || !/^[a-z-]+$/i.test(word)) {
      return message;
    }
    const verbs = group.commands.map((command) => command.name());
    if (verbs.includes(word)) return `error: options go after the command: ${pathOf(group)} ${word} --help`;
    const nearest = nearestName(word, verbs);
    const hint = nearest === undefined ? `there are ${verbs.join(", ")}` : `Did you mean ${nearest}?`;
    return `error: unknown command '${word}'\n(${hint})`;
  });
}

/** For a command that starts a program, whose options would otherwise be taken for its own. */
export function explainForeignOptions(command: Command): void {
  explain(command, (message, code) =>
    code === "commander.unknownOption" ? `${message}\n(the engine's command and its options go after --)` : message,
  );
}

function explain(command: Command, explained: (message: string, code: string | undefined) => string): void {
  const error = command.error.bind(command);
  command.error = (message, options) => error(explained(message, options?.code), options);
}

/** Explains a valid option in the wrong position, as in `headpond --clusters FILE models`. */
function hintOfOrder(program: Command, message: string): string {
  const flag = /'(--?[\w-]+)/.exec(message)?.[1];
  const isKnown = leavesOf(program).some(({ options }) =>
    options.some(({ long, short }) => [long, short].includes(flag)),
  );
  return isKnown ? "\n(options go after the command, e.g. headpond models ls --json)" : "";
}

/** Finds commands with exactly this name, or else its singular or plural. */
function commandsNamed(program: Command, word: string): readonly string[] {
  const all = leavesOf(program);
  const same = all.filter((command) => command.name() === word);
  const found = same.length > 0 ? same : all.filter((command) => stem(command.name()) === stem(word));
  return found.map(pathOf);
}

function leavesOf(command: Command): readonly Command[] {
  return command.commands.flatMap((child) => [child, ...leavesOf(child)]);
}

function stem(word: string): string {
  return word.toLowerCase().replace(/ies$/, "y").replace(/s$/, "");
}

function pathOf(command: Command): string {
  return command.parent === null ? command.name() : `${pathOf(command.parent)} ${command.name()}`;
}

function listed(commands: readonly string[]): string {
  const shown = commands.slice(0, meantMax);
  return commands.length === 1
    ? shown.join()
    : `one of ${shown.join(", ")}${commands.length > meantMax ? ", ..." : ""}`;
}
