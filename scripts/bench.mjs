/** `npm run bench`: installs missing peers, builds the bundle that users get, and runs a benchmark against it. */

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buildProgram } from "./build.mjs";
import { installPrograms } from "./debian.mjs";
import { run } from "./run.mjs";
import { setup } from "./setup.mjs";

const args = process.argv.slice(2);
const onlyLists = args.length === 0 || args.includes("--help") || args.includes("-h");
setup();
const missing = onlyLists ? [] : await installPrograms(["bench"]);
if (args.includes("--publish") && missing.length > 0) {
  console.error(`--publish needs ${missing.map((entry) => entry.package).join(", ")}`);
  process.exit(1);
}
// Published figures name a commit, so they must come from a build of it.
if (args.includes("--publish")) delete process.env.HEADPOND_PROGRAM;
if (!onlyLists && process.env.HEADPOND_PROGRAM === undefined) {
  const directory = mkdtempSync(join(tmpdir(), "headpond-program-"));
  process.on("exit", () => rmSync(directory, { recursive: true, force: true }));
  process.env.HEADPOND_PROGRAM = await buildProgram(directory);
}
// The simulation of 1,000 workers outgrows the default heap.
run("bench/run.ts", args, ["--max-old-space-size=10000"]);
