import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../io/logger.ts";
import { featureLevelMax } from "../../namespace/feature-level.ts";
import { featureLevels, UpgradeService, type UpgradeServiceDependencies } from "./upgrade.ts";

const context = { peer: { software: "test", role: "client", name: "test" }, remote: "here" };
const upgraded = { reachable: true, featureLevel: featureLevelMax };

/** The service of leader m1 in a cluster at level 1. `missing` are recorded workers that have not attached. */
function service(masters: object[], workers: object[], missing: string[] = []) {
  const namespace = { featureLevel: 1 };
  const propose = async ({ level }: { level: number }): Promise<void> => {
    namespace.featureLevel = level;
  };
  const proposer = { nowMs: () => 1, alone: (work: (each: typeof propose) => Promise<void>) => work(propose) };
  const journal = { cluster: { members: () => [{ id: "m1", ...upgraded }, ...masters] } };
  const upgrade = new UpgradeService({
    id: "m1",
    leadership: { namespace, proposer, journal, leads: true, mounts: () => [], clock: { wallMs: () => 1 } },
    registry: { all: () => workers, get: () => undefined },
    known: { missing: () => missing },
    logger: silentLogger,
  } as unknown as UpgradeServiceDependencies);
  return { upgrade, namespace };
}

test("every level has a description", () => {
  const described = featureLevels.map(({ level }) => level);
  assert.deepEqual(
    [1, ...described],
    Array.from({ length: featureLevelMax }, (_, index) => index + 1),
  );
});

test("a confirmation names every node that is too old or unreachable, and changes nothing", async () => {
  const { upgrade, namespace } = service(
    [
      { id: "m2", reachable: true, featureLevel: 5 },
      { id: "m3", ...upgraded, reachable: false },
      { id: "m4", reachable: true },
      { id: "m5", ...upgraded },
    ],
    [
      { id: "w1", state: "live", version: "0.1.0", keeps: true },
      { id: "w2", state: "lost", version: "0.2.0" },
      { id: "w3", state: "live", version: "0.13.0" },
    ],
    ["w4"],
  );
  const blockers = [
    "master m2 supports only level 5: upgrade it",
    "master m3 is unreachable: start or remove it",
    "master m4 is unreachable: start or remove it",
    "worker w1 runs 0.1.0: upgrade it",
    "worker w4 is unreachable: start it, or use --ignore-lost-workers",
    "worker w2 is unreachable: start it, or use --ignore-lost-workers",
  ];
  await assert.rejects(upgrade.raise({}, context), {
    code: "unsupported",
    message: `cannot raise the feature level from 1 to ${featureLevelMax}: ${blockers.join("; ")}`,
  });
  assert.equal(namespace.featureLevel, 1);
  assert.deepEqual(upgrade.status().featureLevelBlockers, blockers);
});

test("the two builds of 0.1.0 support different levels", async () => {
  const worker = { id: "w1", state: "live", version: "0.1.0" };
  assert.equal((await service([], [{ ...worker, keeps: true }]).upgrade.raise({ level: 5 }, context)).to, 5);
  await assert.rejects(service([], [{ ...worker, keeps: false }]).upgrade.raise({ level: 2 }, context), /worker w1/);
});

test("lost workers can be ignored, a dry run changes nothing, and the level never goes down", async () => {
  const { upgrade, namespace } = service([], [{ id: "w1", state: "lost", version: "0.2.0" }]);
  const request = { level: 6, ignoreLostWorkers: true };
  const planned = await upgrade.raise({ ...request, dryRun: true }, context);
  assert.deepEqual([planned.from, planned.to, planned.oldestRelease, namespace.featureLevel], [1, 6, "0.2.0", 1]);
  assert.deepEqual(await upgrade.raise(request, context), planned);
  assert.deepEqual(await upgrade.raise({ level: 3 }, context), { from: 6, to: 6, enables: [] });
  await assert.rejects(upgrade.raise({ level: featureLevelMax + 1 }, context), /the leader supports/);
});
