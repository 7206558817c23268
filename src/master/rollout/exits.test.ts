import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { engineLimits } from "../../base/models/engine-report.ts";
import type { Path } from "../../base/path.ts";
import { exitingEngines } from "./exits.ts";
import type { EngineStarts } from "./facts.ts";
import type { NameLoads } from "./name-loads.ts";
import { emptyName } from "./state.ts";

const series = "/models/acme/chat" as Path;
const [v1, v2] = [{ path: `${series}/v1` as Path }, { path: `${series}/v2` as Path }];
const engine: EngineStarts = {
  worker: "w1" as WorkerId,
  team: "other",
  good: v1,
  stage: "stayed",
  exits: { version: v2, count: 3, timeMs: 0 },
};

function exiting({ nowMs = 0, verdictTeams = undefined as string[] | undefined, leases = [] as object[] }) {
  const loads = {
    facts: { nowMs, startsOf: () => [engine], leasesOf: () => leases },
    driving: () => [{ governing: { rule: { policy: { verdictTeams } } } }],
  };
  return exitingEngines({ ...emptyName(series, "prod"), serving: v2 }, loads as unknown as NameLoads)?.engines;
}

test("only the engines of the verdict's teams count", () => {
  assert.deepEqual([exiting({ verdictTeams: ["other"] }), exiting({ verdictTeams: ["owner"] })], [1, undefined]);
});

test("an engine that is no longer restarted is reported for a limited time", () => {
  const { exitsShownMs } = engineLimits;
  assert.deepEqual([exiting({ nowMs: exitsShownMs - 1 }), exiting({ nowMs: exitsShownMs })], [1, undefined]);
});

test("an engine that has never reported counts as working once its lease has lasted", () => {
  const since = (createdMs: number) => exiting({ leases: [{ ...v2, kind: "renewed", createdMs }] });
  assert.deepEqual([since(-1000), since(-engineLimits.exitsShownMs)], [1, undefined]);
});
