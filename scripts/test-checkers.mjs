/**
 * Recognizes the tests that search for rare violations: simulations, checkers of linearizability or integrity, and tests
 * of the boundary between teams. A violation may depend on timing, so a second run that passes proves nothing.
 */

import { existsSync, readFileSync } from "node:fs";
import { dirname, resolve } from "node:path";

const checkerFiles = [
  /\.(sim|long-sim|soak)\.test\.\w+$/,
  /\/testing\/(simulators|linearizability)\/(?!planted-)/,
  /\/testing\/(integrity|mounts|fleet)\/[^/]+\.test\.\w+$/,
  /\b(checker|oracle)\.\w+$/,
  // Runs its checkers in another process.
  /\/fault-scenario\.ts$/,
  // These look for lost or damaged data after faults at random moments.
  /\b(crash|crashes|kill|killed|hazards|damage)\b[^/]*\.test\.\w+$/,
  /\/journal\/.*\bfaults\b[^/]*\.test\.\w+$/,
  /\b(teams?|access|permissions)\b[^/]*\.test\.\w+$/,
];
/** A test of that boundary has to give somebody access, so a new one is recognized without a list. */
const grantsAccess = /\b(changeAccess|permissions\.change|MemoryPolicy|access(", "| )grant|tokens(", "| )add)\b/;
const relativeImport = /^import (?!type )[^;]*?"(\.[^"]+)";/gm;

/** Whether the test file is a checker, or imports one through any number of test helpers. */
export function isChecker(file) {
  // Not through helpers: they also give tokens to the tests of engines and mounts.
  if (existsSync(file) && grantsAccess.test(readFileSync(file, "utf8"))) return true;
  const reached = new Set([resolve(file)]);
  for (const path of reached) {
    if (checkerFiles.some((pattern) => pattern.test(path))) return true;
    if (!existsSync(path)) continue;
    for (const [, specifier] of readFileSync(path, "utf8").matchAll(relativeImport)) {
      const imported = resolve(dirname(path), specifier);
      if (imported.includes("/testing/")) reached.add(imported);
    }
  }
  return false;
}
