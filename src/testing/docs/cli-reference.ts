/** Generates the command reference from the command tree, with the same texts as `--help`. */

import { commandGroups, commonOptions } from "../../cli/core/help.ts";
import { buildProgram } from "../../cli/program.ts";
import { code, prose, table } from "./markdown.ts";

type Command = Awaited<ReturnType<typeof buildProgram>>;
type Option = Command["options"][number];

export async function cliReference(): Promise<string> {
  const program = await buildProgram(new AbortController().signal);
  const groups = new Map(
    Object.keys(commandGroups).map((heading) => [
      heading.replace(/:$/, ""),
      subcommands(program).filter((command) => command.helpGroup() === heading),
    ]),
  );
  const index = [...groups].map(([group, commands]) => [
    group,
    commands.map((command) => `[${code(command.name())}](#headpond-${command.name()})`).join(", "),
  ]);
  const commands = [...groups.values()].flat().flatMap(withDescendants);
  const common = commands.flatMap(visibleOptions).filter(isCommon);
  return [
    table(["Area", "Commands"], index),
    "## Common options",
    "Most commands accept these options. `--help` shows which ones apply.",
    optionTable([...new Map(common.map((option) => [option.flags, option])).values()]),
    ...commands.flatMap(describe),
  ].join("\n\n");
}

function describe(command: Command): string[] {
  const isTopLevel = command.parent?.parent === null;
  const parameters = command.registeredArguments.filter(({ description }) => description !== "");
  const options = visibleOptions(command).filter((option) => !isCommon(option));
  const argumentRows = parameters.map((argument) => [code(argument.name()), argument.description]);
  const examples = textAfterHelp(command);
  return [
    `${isTopLevel ? "##" : "###"} ${fullName(command)}`,
    prose(command.description()),
    `\`\`\`\n${fullName(command)} ${command.usage()}\n\`\`\``,
    parameters.length === 0 ? "" : table(["Argument", "Description"], argumentRows),
    options.length === 0 ? "" : optionTable(options, command),
    examples === "" ? "" : `\`\`\`\n${examples}\n\`\`\``,
  ].filter((part) => part !== "");
}

function optionTable(options: readonly Option[], command?: Command): string {
  const help = command?.createHelp();
  const rows = options.map((option) => [code(option.flags), help?.optionDescription(option) ?? option.description]);
  return table(["Option", "Description"], rows);
}

/** Commander exposes the text of `addHelpText` only by printing it. */
function textAfterHelp(command: Command): string {
  let printed = "";
  command.configureOutput({ writeOut: (text) => void (printed += text), getOutHasColors: () => false });
  command.outputHelp();
  return printed.replace(command.helpInformation(), "").trim();
}

function subcommands(command: Command): Command[] {
  return command
    .createHelp()
    .visibleCommands(command)
    .filter((child) => child.name() !== "help");
}

function withDescendants(command: Command): Command[] {
  return [command, ...subcommands(command).flatMap(withDescendants)];
}

function visibleOptions(command: Command): Option[] {
  return command.options.filter(({ hidden }) => !hidden);
}

function isCommon(option: Option): boolean {
  return option.helpGroupHeading === commonOptions;
}

function fullName(command: Command): string {
  return command.parent === null ? command.name() : `${fullName(command.parent)} ${command.name()}`;
}
