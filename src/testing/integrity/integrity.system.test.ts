/** A short run of the integrity checker in each mode, and the planted bugs. `npm run soak -- integrity` is the long one. */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { editedTexts } from "../simulators/planted-copy.ts";
import { checkIntegrity } from "./checker.ts";
import { integrityMutations } from "./mutations.ts";
import { whyNoMounts } from "./stage.ts";

const seed = testSeed();
const timeout = 500_000;
/** A planted bug usually shows in the first or second. */
const plantedRoundsMax = 40;

// The runs wait for pauses and partitions much of the time.
describe(`the integrity checker (seed ${seed})`, { concurrency: 3 }, () => {
  for (const isStrict of [false, true]) {
    const claim = isStrict
      ? "with the strict options, every read under faults is right"
      : "with the defaults, every read under faults is right or within a documented limit";
    test(claim, { timeout, skip: isStrict && releaseOnly }, async (t) => {
      const { violation, counts } = await checkIntegrity({ seed, isStrict, rounds: 1, workers: 2, signal: t.signal });
      t.diagnostic(JSON.stringify(counts));
      assert.ok(violation === undefined, `seed ${seed}: ${violation}`);
      await t.test("also through FUSE, and on full or silently damaged disks", { skip: whyNoMounts }, () => {
        for (const name of ["read: FUSE", "fault: disk full", "fault: disk flips a bit silently"]) {
          assert.ok(name in counts, name);
        }
      });
    });
  }

  for (const { name, edits, focus, symptom, rounds = plantedRoundsMax } of integrityMutations) {
    test(`it finds that ${name}`, { timeout }, async (t) => {
      // Throws if the edit no longer applies.
      editedTexts(name, edits);
      if (releaseOnly) return t.skip(releaseOnly);
      const { signal } = t;
      const { violation } = await checkIntegrity({ seed, isStrict: false, rounds, workers: 2, focus, edits, signal });
      assert.match(violation?.split("\n")[0] ?? "no violation", symptom, `seed ${seed}: ${violation}`);
    });
  }
});
