/**
 * How `--help` is laid out: commands by what they are for, and of a command its own options first. Those that every command has come last,
 * so that nobody looks for the others among them.
 */

import { Command, type Help, Option } from "commander";

export const commonOptions = "Common options:";

/** The commands at the top of the tree, by what people come for. */
export const commandGroups: Readonly<Record<string, readonly string[]>> = {
  "Run:": ["up", "master", "worker", "format"],
  "Data:": ["mount", "unmount", "mounts", "fs", "load", "free", "jobs"],
  "Models:": ["models", "policy", "alias", "rollback", "artifacts"],
  "Costs and webhooks:": ["egress", "hooks"],
  "Operations:": ["status", "cluster", "journal", "doctor", "config"],
  "Security:": ["login", "logout", "access", "tokens", "certs", "secrets", "audit"],
  "This program:": ["version", "completion", "help"],
};

/** For `configureHelp` of the program; every command inherits it. */
export const helpLayout: Partial<Help> = {
  groupItems<T extends Command | Option>(_unsorted: T[], visible: T[], groupOf: (item: T) => string): Map<string, T[]> {
    const groups = Map.groupBy(visible, groupOf);
    const order = [...Object.keys(commandGroups), commonOptions];
    return new Map([...groups].toSorted(([a], [b]) => order.indexOf(a) - order.indexOf(b)));
  },
};

/** Gives the commands at the top their headings. */
export function groupCommands(program: Command): void {
  const help = new Command("help").argument("[command]").description("display help for command");
  program.addHelpCommand(help);
  for (const command of [...program.commands, help]) {
    const [heading] = Object.entries(commandGroups).find(([, names]) => names.includes(command.name())) ?? [];
    if (heading !== undefined) command.helpGroup(heading);
  }
}

export function commonOption(flags: string, description: string): Option {
  return new Option(flags, description).helpGroup(commonOptions);
}
