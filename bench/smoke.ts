/** `npm run bench -- --smoke`: checks that each benchmark still runs, and names all that do not. */

import { messageOf } from "../src/base/errors.ts";
import { runInOwnProcess } from "./lib/own-process.ts";

/** Long enough to install a peer on a busy machine. */
const timeoutMs = 15 * 60_000;

/** Prints the lines that `scripts/test.mjs` reads, and returns the exit code. */
export async function smokeRuns(names: readonly string[]): Promise<number> {
  const failedOnce = await failuresOf(names);
  // Tests run beside it, so third-party servers may not have started in time.
  const failed = await failuresOf([...failedOnce.keys()]);
  for (const name of failedOnce.keys()) {
    process.stdout.write(failed.has(name) ? `failed: ${name}: ${failed.get(name)}\n` : `flaky: ${name}\n`);
  }
  process.stdout.write(`${names.length - failed.size} passed, ${failed.size} failed\n`);
  return failed.size === 0 ? 0 : 1;
}

async function failuresOf(names: readonly string[]): Promise<Map<string, string>> {
  const failures = new Map<string, string>();
  for (const name of names) {
    await runInOwnProcess([name, "--smoke"], process.stdout.fd, timeoutMs).catch((error: unknown) => {
      failures.set(name, messageOf(error));
    });
  }
  return failures;
}
