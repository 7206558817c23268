/** The drive checker: a power cut in every run; all faults and the planted bugs in the release check. */

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { editedTexts } from "../simulators/planted-copy.ts";
import { driveMutations } from "./drive-mutations.ts";
import { whyNoRealDrives } from "./real-drive.ts";

const seed = String(testSeed());
/** Only ends a run that hangs. A round takes about five minutes on two slow cores, and longer beside other tests. */
const timeout = 1_200_000;

/** Returns its output. */
function soak(signal: AbortSignal, ...args: readonly string[]): Promise<string> {
  const words = [fileURLToPath(import.meta.resolve("../soak.ts")), "drives", "--seed", seed, ...args];
  return new Promise((resolve) => {
    execFile(process.execPath, words, { signal }, (_error, stdout, stderr) => resolve(stdout + stderr));
  });
}

test("after a power cut, files/ has no wrong byte, and the master and the model start", {
  timeout,
  skip: whyNoRealDrives("ext4"),
}, async ({ signal }) => {
  assert.match(await soak(signal, "--faults", "^power cut after a load"), /: no violation$/m);
});

for (const fs of ["ext4", "xfs"] as const) {
  test(`on ${fs}, engines read the right bytes or fail under every fault of a drive`, {
    timeout,
    skip: releaseOnly || whyNoRealDrives(fs),
  }, async ({ signal }) => {
    assert.match(await soak(signal, "--fs", fs), /syncs that were refused$.*: no violation$/ms);
  });
}

for (const { name, edits, symptom } of driveMutations) {
  test(`the drive checker finds that ${name}`, { timeout }, async (t) => {
    // Throws if the edit no longer applies.
    editedTexts(name, edits);
    const skip = releaseOnly || whyNoRealDrives("xfs");
    if (skip) return t.skip(skip);
    assert.match(await soak(t.signal, "--fs", "xfs", "--plant", name, "--rounds", "10"), symptom);
  });
}
