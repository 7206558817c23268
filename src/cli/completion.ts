/** `completion bash|zsh|fish`: generates completion scripts from the command tree, so they are always current. */

import type { Command } from "commander";
import { HeadpondError } from "../base/errors.ts";
import { parsePath } from "../base/path.ts";
import { type Commands, leaf } from "./core/command.ts";
import type { Context } from "./core/context.ts";

/** Maximum number of paths offered for one completion. */
const pathsMax = 500;

export function addCompletion({ program, signal, wholeProgram }: Commands): void {
  leaf(program, "completion", "Print a shell completion script", "source <(headpond completion bash)", {
    details: "The scripts complete Headpond paths by calling `headpond completion paths PREFIX`.",
  })
    .argument("<shell>", "bash, zsh or fish; or paths")
    .argument("[begin]", "With paths: the prefix to complete")
    .run(signal, async (context, _flags, shell: string, begin: string | undefined) => {
      if (shell === "paths") await printPaths(context, begin ?? "/");
      else context.output.raw(completionScript(await wholeProgram(), shell));
    });
}

/** Prints the paths that start with `begin`. Directories end with a slash. */
async function printPaths(context: Context, begin: string): Promise<void> {
  const slash = begin.lastIndexOf("/");
  const parent = parsePath(begin.slice(0, slash) || "/");
  let count = 0;
  for await (const { path, kind } of context.client().list(parent, { signal: context.signal })) {
    if (!path.startsWith(begin)) continue;
    context.output.raw(`${path}${kind === "directory" ? "/" : ""}\n`);
    if (++count === pathsMax) return;
  }
}

type Node = { readonly words: string; readonly children: readonly string[]; readonly flags: readonly string[] };

export function completionScript(program: Command, shell: string): string {
  const nodes = collect(program, "");
  switch (shell) {
    case "bash":
      return bashScript(nodes);
    case "zsh":
      return `#compdef headpond\nautoload -U +X bashcompinit && bashcompinit\n${bashScript(nodes)}`;
    case "fish":
      return fishScript(nodes);
    default:
      throw new HeadpondError("invalid", `no completion for ${shell}: use bash, zsh or fish`);
  }
}

function collect(command: Command, words: string): Node[] {
  const visible = new Set(command.createHelp().visibleCommands(command));
  const children = command.commands.filter((child) => visible.has(child));
  const node = {
    words,
    children: children.map((child) => child.name()),
    flags: command.options.map((option) => option.long ?? option.short ?? "").filter((flag) => flag !== ""),
  };
  return [node, ...children.flatMap((child) => collect(child, `${words} ${child.name()}`.trim()))];
}

function bashScript(nodes: readonly Node[]): string {
  const cases = nodes.map(
    ({ words, children, flags }) => `    "${words}") words="${[...children, ...flags].join(" ")}" ;;`,
  );
  return `_headpond() {
  local current="\${COMP_WORDS[COMP_CWORD]}" path="" word words="" i
  for ((i = 1; i < COMP_CWORD; i++)); do
    word="\${COMP_WORDS[i]}"
    [[ "$word" == -* || "$word" == /* ]] && continue
    path="\${path:+$path }$word"
  done
  case "$path" in
${cases.join("\n")}
  esac
  if [[ "$current" == /* ]]; then
    local IFS=$'\\n'
    COMPREPLY=($(headpond completion paths "$current" --timeout 2s 2>/dev/null))
    [[ "\${COMPREPLY[*]}" == */ ]] && compopt -o nospace 2>/dev/null
    return
  fi
  COMPREPLY=($(compgen -W "$words" -- "$current"))
}
complete -o default -F _headpond headpond
`;
}

function fishScript(nodes: readonly Node[]): string {
  const lines = [
    "complete -c headpond -f",
    "complete -c headpond -n 'string match -q -- \"/*\" (commandline -ct)' -a '(headpond completion paths (commandline -ct) --timeout 2s 2>/dev/null)'",
  ];
  for (const { words, children, flags } of nodes) {
    const seen = words.split(" ").filter((word) => word !== "");
    const condition =
      seen.length === 0
        ? "__fish_use_subcommand"
        : seen.map((word) => `__fish_seen_subcommand_from ${word}`).join("; and ");
    for (const child of children) lines.push(`complete -c headpond -n '${condition}' -a ${child}`);
    for (const flag of flags) lines.push(`complete -c headpond -n '${condition}' -l ${flag.replace(/^-+/, "")}`);
  }
  return `${lines.join("\n")}\n`;
}
