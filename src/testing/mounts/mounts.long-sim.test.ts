/** The mount checker in the simulator, with fixed and random seeds. `npm run soak -- mounts` runs more. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { kernelNames } from "../fuse/kernels.ts";
import type { MountProduct } from "../fuse/sim-mount.ts";
import { releaseOnly } from "../release-check.ts";
import { testSeed } from "../seed.ts";
import { findPlantedBug } from "../simulators/find-planted-bug.ts";
import { plantCopy } from "../simulators/planted-copy.ts";
import { mountMutations } from "./mutations.ts";
import { simulateMounts } from "./simulation.ts";

/** A planted bug usually shows with the first or second. */
const plantedSeedsMax = 30;

for (const [index, kernel] of kernelNames.entries()) {
  test(`kernel ${kernel}: random programs on two mounts keep the rules, with and without faults`, async () => {
    for (const seed of [...[1, 2, 3].map((each) => 10 * index + each), testSeed() + index]) {
      const { violation } = await simulateMounts({ seed, kernel, hasFaults: seed % 10 !== 1 });
      assert.ok(violation === undefined, `seed ${seed}: ${violation}`);
    }
  });
}

test("an open that may create its file succeeds although another node removes it meanwhile", async () => {
  for (const seed of [2017, 2018, 2023]) {
    const options = { seed, kernel: "6.1", hasFaults: true, programs: /rename|overwrite|remove|state/ } as const;
    assert.equal((await simulateMounts(options)).violation, undefined);
  }
});

test("a seed determines the history, in which writers conflict", async () => {
  const options = { seed: 1, kernel: "current", hasFaults: true, programs: /^append$/ } as const;
  const verdict = await simulateMounts(options);
  assert.deepEqual(await simulateMounts(options), verdict);
  assert.ok("error: ESTALE at close" in verdict.counts);
});

for (const { name, edit, programs, symptom, kernel = "current" } of mountMutations) {
  test(`the checker finds that ${name}`, { skip: releaseOnly }, async (t) => {
    const load = plantCopy(name, [edit]);
    const product = {
      ...(await load<Pick<MountProduct, "Session">>("gateway/fuse/session.ts")),
      ...(await load<Pick<MountProduct, "WritableFileSystem">>("gateway/fuse/write/writable-file-system.ts")),
    };
    const options = { kernel, programs, hasFaults: false };
    const violation = await findPlantedBug(t, {
      seedsMax: plantedSeedsMax,
      withBug: (seed) => simulateMounts({ ...options, seed, product }),
      withoutBug: (seed) => simulateMounts({ ...options, seed }),
    });
    assert.match(violation, symptom);
  });
}
