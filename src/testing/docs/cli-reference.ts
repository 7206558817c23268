/** Generates the command reference from the command tree, with the same texts as `--help`. */

import { commandGroups, commonOptions, modelHelp } from "../../cli/core/help.ts";
import { buildProgram } from "../../cli/program.ts";
import { code, prose, table } from "./markdown.ts";

type Command = Awaited<ReturnType<typeof buildProgram>>;
type Option = Command["options"][number];
type Row = readonly [parameter: string, description: string];

const modelLink = "Path or [model name](hub-api.md#model-names)";
/** The list that `mount --help` prints after the options is a table of the manual. */
const uriLink = ["under store (see below)", "[under store](mount-options.md)"] as const;

/** An option that this many commands describe in the same words is described once. */
const sharedUsesMin = 3;

/** Only the Helm chart runs these, with options that it derives from its values. */
const chartCommands = /^headpond kubernetes (?:csi|keeper|credentials|controller|prepare)$/;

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
  const all = [...groups.values()].flat().flatMap(withDescendants);
  const commands = all.filter((command) => !chartCommands.test(fullName(command)));
  const common = commands.flatMap(visibleOptions).filter(isCommon);
  const shared = sharedRows(commands);
  return [
    table(["Area", "Commands"], index),
    "## Common options",
    "Most commands accept these options. `--help` shows which ones apply.",
    list([...new Map(common.map((option) => [code(option.flags), option.description]))]),
    "## Shared options",
    "These options have the same meaning in each command that links here.",
    list([...shared.values()]),
    ...commands.flatMap((command) => describe(command, shared)),
  ].join("\n\n");
}

/** The option rows that several commands have in common, by their text. An option is listed with one meaning only. */
function sharedRows(commands: readonly Command[]): Map<string, Row> {
  const uses = Map.groupBy(commands.flatMap(optionRows), String);
  const frequent = [...uses.values()].filter((rows) => rows.length >= sharedUsesMin).flat();
  const byFlags = new Map(frequent.map((row) => [row[0], row]));
  return new Map([...byFlags.values()].map((row) => [String(row), row]));
}

function describe(command: Command, shared: ReadonlyMap<string, Row>): string[] {
  const isTopLevel = command.parent?.parent === null;
  const options = optionRows(command);
  const rows = [...argumentRows(command), ...options.filter((row) => !shared.has(String(row)))];
  const linked = options.filter((row) => shared.has(String(row))).map(([flags]) => flags.replace(/ [<[].*/, "`"));
  return [
    `${isTopLevel ? "##" : "###"} ${fullName(command)}`,
    prose(command.description()),
    rows.length === 0 ? "" : list(rows),
    linked.length === 0 ? "" : `[Shared options](#shared-options): ${linked.join(", ")}.`,
  ].filter((part) => part !== "");
}

function list(rows: readonly Row[]): string {
  return rows.map((row) => `- ${prose(row.filter((part) => part !== "").join(": "))}`).join("\n");
}

function argumentRows(command: Command): Row[] {
  return command.registeredArguments.map((argument) => {
    const name = `${argument.name()}${argument.variadic ? "..." : ""}`;
    const description = argument.description === modelHelp ? modelLink : argument.description.replace(...uriLink);
    return [code(argument.required ? `<${name}>` : `[${name}]`), description];
  });
}

function optionRows(command: Command): Row[] {
  const help = command.createHelp();
  return visibleOptions(command)
    .filter((option) => !isCommon(option))
    .map((option) => [code(option.flags), help.optionDescription(option)]);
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
