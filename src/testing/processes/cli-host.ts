/**
 * The child process of `reused-cli.ts`: runs the program's entry point once per message. A command ends when its
 * process would, with an empty event loop. Both output streams then get the request's end mark and the exit code.
 */

import { existsSync } from "node:fs";
import { pathToFileURL } from "node:url";
import type { CommandRequest } from "./reused-cli.ts";

/** Node's exit code for a top-level `await` that never settles. */
const unsettledExitCode = 13;

process.on("message", ({ bin, args, directory, environment, endMark }: CommandRequest) => {
  process.argv = [process.execPath, bin, ...args];
  process.chdir(directory);
  for (const name of Object.keys(process.env)) delete process.env[name];
  for (const [name, value] of Object.entries(environment)) if (value !== undefined) process.env[name] = value;
  let hasReturned = false;
  process.channel?.unref();
  process.once("beforeExit", () => {
    const end = `${endMark}${hasReturned ? (process.exitCode ?? 0) : unsettledExitCode}\n`;
    process.exitCode = undefined;
    process.stdout.removeAllListeners("error");
    process.channel?.ref();
    process.stdout.write(end);
    process.stderr.write(end);
  });
  const sources = new URL("../src/cli/main.ts", pathToFileURL(bin));
  const main = existsSync(sources) ? sources : new URL("../dist/cli/main.js", pathToFileURL(bin));
  // With a new query, Node evaluates the entry point again, but not the modules that it imports.
  void import(`${main.href}?${endMark}`).then(() => (hasReturned = true));
});
