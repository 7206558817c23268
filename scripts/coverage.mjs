/** `npm run coverage -- [FOLDER]`: runs a folder's unit and cluster tests, and prints the lines of its sources that they miss. */

import { relative, resolve } from "node:path";
import { findFiles } from "./gates.mjs";
import { run } from "./run.mjs";
import { projectEnvironment, root } from "./setup.mjs";
import { testEnvironment } from "./test-environment.mjs";
import { kindOf } from "./test-plan.mjs";

const folder = relative(root, resolve(root, process.argv[2] ?? "src"));
const [first, ...others] = findFiles(
  root,
  folder,
  (file) => file.endsWith(".test.ts") && ["unit", "cluster"].includes(kindOf(file)),
);
if (first === undefined) {
  console.error(`${folder} is not a folder with unit tests. Example: npm run coverage -- src/raft`);
  process.exit(2);
}
const nodeOptions = [
  "--test",
  "--experimental-test-coverage",
  `--test-coverage-include=${folder}/**`,
  "--test-coverage-exclude=**/*.test.ts",
];
run(first, others, nodeOptions, testEnvironment(projectEnvironment()));
