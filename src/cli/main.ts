/** CLI entry point: runs the command tree and maps the outcome to an exit code (`errorTable`; 2 for usage errors). */

import { CommanderError } from "commander";
import { HeadpondError } from "../base/errors.ts";
import { explainSystemError } from "../base/system-errors.ts";
import { hideSecretsOfProcess } from "./core/shown-arguments.ts";
import { refuseVersionValue } from "./core/unknown-command.ts";
import { buildProgram } from "./program.ts";

const usageExitCode = 2;

async function main(argv: readonly string[]): Promise<void> {
  const abort = new AbortController();
  let interrupts = 0;
  const onSignal = (): void => {
    interrupts++;
    if (interrupts > 1) process.exit(130);
    abort.abort(new HeadpondError("cancelled", "interrupted"));
  };
  process.on("SIGINT", onSignal);
  process.on("SIGTERM", onSignal);
  process.stdout.on("error", exitOnOutputError);
  try {
    const program = await buildProgram(abort.signal, argv[2]);
    refuseVersionValue(program, argv.slice(2));
    await program.parseAsync(argv.map((word) => likeFind(argv, word)));
  } catch (error) {
    if (!(error instanceof CommanderError)) throw error;
    process.exitCode = error.exitCode === 0 ? 0 : usageExitCode;
    // The usage text went to stderr. With `--json`, also print the error as a document.
    if (error.exitCode !== 0 && argv.includes("--json")) {
      process.stdout.write(`${JSON.stringify(new HeadpondError("invalid", error.message))}\n`);
    }
  }
  process.off("SIGINT", onSignal);
  process.off("SIGTERM", onSignal);
}

function exitOnOutputError(error: NodeJS.ErrnoException): never {
  // A closed pipe (`headpond fs ls | head`) is not an error.
  if (error.code === "EPIPE") process.exit(0);
  const what = "cannot write to standard output";
  const { code, message } = explainSystemError(error, what) ?? {
    code: "internal",
    message: `${what}: ${error.message}`,
  };
  process.stderr.write(`headpond: ${message} (${code})\n`);
  process.exit(1);
}

/** Accepts the single-dash options of Unix `find`: `fs find /models -name '*.json'`. */
function likeFind(argv: readonly string[], word: string): string {
  return argv[2] === "fs" && argv[3] === "find" && /^-(name|type)$/.test(word) ? `-${word}` : word;
}

hideSecretsOfProcess();
await main(process.argv);
