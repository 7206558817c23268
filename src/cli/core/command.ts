/** Helpers that define a command and run its action. */

import { Command, Option, type ParseOptionsResult } from "commander";
import { errorTable, toHeadpondError } from "../../base/errors.ts";
import { explainSystemError } from "../../base/system-errors.ts";
import { inSpan } from "../../io/tracing/span.ts";
import { openCommandTrace } from "./command-trace.ts";
import { Context, withCommonFlags } from "./context.ts";
import { withListsEnded } from "./option-lists.ts";
import { explainWrongVerbs } from "./unknown-command.ts";

/** The context in which command files register their commands. */
export type Commands = {
  readonly program: Command;
  readonly fs: Command;
  readonly signal: AbortSignal;
  /** Builds the full tree. `program` may contain only the command that is running. */
  readonly wholeProgram: () => Promise<Command>;
};

/** The body of a command. It resolves with the exit code, or with nothing for success. */
type Action<Args extends readonly unknown[]> = (
  context: Context,
  flags: Readonly<Record<string, unknown>>,
  ...args: Args
) => Promise<number | undefined> | Promise<void>;

type Hint = (error: unknown, words: readonly string[]) => string | undefined;

/** A command without subcommands. */
export class Leaf extends Command {
  #isServer = false;
  #hint: Hint | undefined;
  #argumentPattern: RegExp | undefined;

  /** Tells an optional argument from the values of a list that precedes it. */
  argumentLike(pattern: RegExp): this {
    this.#argumentPattern = pattern;
    return this;
  }

  override parseOptions(words: string[]): ParseOptionsResult {
    // The group has taken this command's name, unless it is the default, and the arguments before the first option.
    const all = this.parent?.args ?? words;
    const givenCount = all.length - words.length - Number(all[0] === this.name());
    return super.parseOptions(withListsEnded(this, words, givenCount, this.#argumentPattern));
  }

  /** Adds advice on stderr after an error. The error and the exit code stay as they are. */
  hintOnError(hint: Hint): this {
    this.#hint = hint;
    return this;
  }

  /** Like `run`, for a command that runs until it is stopped. It has no span, because its work belongs to many traces. */
  serve<Args extends readonly unknown[]>(signal: AbortSignal, body: Action<Args>): void {
    this.#isServer = true;
    this.run(signal, body);
  }

  /** Sets the action, which creates a context for `body`, prints its error, sets the exit code and closes it. */
  run<Args extends readonly unknown[]>(signal: AbortSignal, body: Action<Args>): void {
    this.action(async (...words: readonly unknown[]) => {
      // Commander appends the options and the command to the arguments.
      const args = words.slice(0, -2) as unknown as Args;
      const context = new Context(this.optsWithGlobals(), signal);
      try {
        if (!this.#isServer) context.trace = await openCommandTrace(this, context.clock, context.output);
        process.exitCode =
          (await inSpan(context.trace?.span, async () => body(context, this.optsWithGlobals(), ...args))) ?? 0;
      } catch (thrown) {
        const error = explainSystemError(thrown) ?? thrown;
        context.trace?.span.fail(error);
        context.output.error(error, context.trace?.span.context.traceId);
        const hint = this.#hint?.(error, this.args);
        if (hint !== undefined) context.output.note(hint);
        if (context.flags.verbose === true && thrown instanceof Error) context.output.note(String(thrown.stack));
        process.exitCode = exitCodeOf(error);
      } finally {
        context.trace?.span.set({ "process.exit.code": Number(process.exitCode) });
        await context.close();
      }
    });
  }
}

export function exitCodeOf(error: unknown): number {
  const known = toHeadpondError(error);
  return known.outcome === "unknown" ? errorTable["unknown-outcome"].exitCode : errorTable[known.code].exitCode;
}

type LeafOptions = {
  /** Further sentences for the command's own help, below the summary. */
  readonly details?: string;
  /** The group runs this command when no verb is given. */
  readonly isDefault?: boolean;
  /** The command does not connect to masters, so it has no options that locate them. */
  readonly isCluster?: boolean;
};

/** Adds a command with the common options. `summary` is one line without a full stop, and appears in its group's help. */
export function leaf(parent: Command, name: string, summary: string, example: string, options: LeafOptions = {}): Leaf {
  const { details, isDefault = false, isCluster = false } = options;
  const command = new Leaf(name).copyInheritedSettings(parent);
  parent.addCommand(command, { isDefault });
  command.summary(summary).description(details === undefined ? summary : `${summary}.\n\n${details}`);
  if (isDefault) explainWrongVerbs(parent, command);
  withCommonFlags(command, { asksMasters: !isCluster });
  return command.addHelpText("after", `\nExample:\n  ${example}\n`);
}

/** A hidden flag accepted for compatibility with Unix tools, e.g. `ls -l`. `why` documents it in the code. */
export function compatibilityFlag(flag: string, why: string): Option {
  return new Option(flag, why).hideHelp();
}
