import assert from "node:assert/strict";
import { test } from "node:test";
import { newestFeatureLevel, oldestFeatureLevel } from "../../base/releases.ts";
import { silentLogger } from "../../io/logger.ts";
import { laterLevels, UpgradeService, type UpgradeServiceDependencies } from "./upgrade.ts";

const context = { peer: { software: "test", role: "client", name: "test" }, remote: "here" };
const levels = [20, 21].map((level) => ({ level, release: `1.${level}.0`, enables: `feature ${level}` }));
const upgraded = { reachable: true, featureLevel: 21 };

/** The service of leader m1, which supports two more levels. `missing` are recorded workers that have not attached. */
function service(masters: object[], workers: object[], missing: string[] = []) {
  const namespace = { featureLevel: 19 };
  const propose = async ({ level }: { level: number }): Promise<void> => {
    namespace.featureLevel = level;
  };
  const proposer = { nowMs: () => 1, alone: (work: (each: typeof propose) => Promise<void>) => work(propose) };
  const journal = { cluster: { members: () => [{ id: "m1", ...upgraded }, ...masters] } };
  const upgrade = new UpgradeService({
    id: "m1",
    levels,
    leadership: { namespace, proposer, journal, leads: true },
    registry: { all: () => workers, get: () => undefined },
    known: { missing: () => missing },
    logger: silentLogger,
  } as unknown as UpgradeServiceDependencies);
  return { upgrade, namespace };
}

test("every level has a description", () => {
  const described = [oldestFeatureLevel, ...laterLevels.map(({ level }) => level)];
  assert.deepEqual(
    described,
    Array.from({ length: newestFeatureLevel - oldestFeatureLevel + 1 }, (_, i) => oldestFeatureLevel + i),
  );
});

test("a confirmation names every node that is too old or unreachable, and changes nothing", async () => {
  const { upgrade, namespace } = service(
    [
      { id: "m2", reachable: true, featureLevel: 20 },
      { id: "m3", ...upgraded, reachable: false },
      { id: "m4", reachable: true },
      { id: "m5", ...upgraded },
    ],
    [
      { id: "w1", state: "live", version: "0.13.0", featureLevel: 19 },
      { id: "w2", state: "lost", version: "1.21.0", featureLevel: 21 },
      { id: "w3", state: "live", version: "1.21.0", featureLevel: 21 },
    ],
    ["w4"],
  );
  const blockers = [
    "master m2 supports only level 20: upgrade it",
    "master m3 is unreachable: start or remove it",
    "master m4 is unreachable: start or remove it",
    "worker w1 runs 0.13.0: upgrade it",
    "worker w4 is unreachable: start it, or use --ignore-lost-workers",
    "worker w2 is unreachable: start it, or use --ignore-lost-workers",
  ];
  await assert.rejects(upgrade.raise({}, context), {
    code: "unsupported",
    message: `cannot raise the feature level from 19 to 21: ${blockers.join("; ")}`,
  });
  assert.equal(namespace.featureLevel, 19);
  assert.deepEqual(upgrade.status().featureLevelBlockers, blockers);
});

test("lost workers can be ignored, a dry run changes nothing, and the level never goes down", async () => {
  const { upgrade, namespace } = service([], [{ id: "w1", state: "lost", version: "0.13.0", featureLevel: 19 }]);
  const request = { level: 20, ignoreLostWorkers: true };
  const planned = await upgrade.raise({ ...request, dryRun: true }, context);
  assert.deepEqual(planned, { from: 19, to: 20, enables: ["feature 20"], oldestRelease: "1.20.0" });
  assert.equal(namespace.featureLevel, 19);
  assert.deepEqual(await upgrade.raise(request, context), planned);
  assert.deepEqual(await upgrade.raise({ level: 19 }, context), { from: 20, to: 20, enables: [] });
  await assert.rejects(upgrade.raise({ level: 22 }, context), /the leader supports/);
});
