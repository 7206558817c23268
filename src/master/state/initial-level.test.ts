import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { newestFeatureLevel, oldestFeatureLevel } from "../../base/releases.ts";
import type { JournalCluster, JournalMember } from "../../journal/journal.ts";
import { changeTimesLevel } from "../../namespace/feature-level.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";
import { initialLevelCommands, olderMasterProblem } from "./initial-level.ts";

function commandsFor(featureLevel: number, version = 7) {
  const mounts = (() => [{ id: 3, uri: "file:///models" }]) as unknown as Namespace["mounts"];
  return initialLevelCommands({ featureLevel, version, mounts }, { nowMs: 500, wallMs: 900 });
}

test("a new cluster gets the newest level, an old one the oldest supported, and any other keeps its own", () => {
  const raise = { kind: "set-feature-level", level: oldestFeatureLevel, timeMs: 0 };
  assert.deepEqual(commandsFor(1, 0), [{ ...raise, level: newestFeatureLevel, timeMs: 500 }]);
  assert.deepEqual(commandsFor(changeTimesLevel), [raise]);
  assert.deepEqual(commandsFor(oldestFeatureLevel), []);
});

test("before etags get change times, the raise records which files keep theirs", () => {
  const [start, raise] = commandsFor(changeTimesLevel - 1);
  const value = JSON.stringify({ sinceMs: 900, lastMountId: 3 });
  assert.deepEqual(start, { kind: "set-setting", key: "change-times", value, timeMs: 0 });
  assert.equal(raise?.kind, "set-feature-level");
});

test("only a running master that the raise would stop holds it back", () => {
  const problem = (featureLevel: number, other: Partial<JournalMember>) => {
    const cluster = { members: () => [{ id: "m2", reachable: true, ...other }] } as unknown as JournalCluster;
    return olderMasterProblem({ featureLevel }, { cluster });
  };
  const old = oldestFeatureLevel - 1;
  assert.match(problem(old, { featureLevel: old }) ?? "", /^master m2 is older than .*: upgrade it/);
  assert.equal(problem(old, { featureLevel: old, reachable: false }), undefined);
  assert.equal(problem(old, { featureLevel: oldestFeatureLevel }), undefined);
  assert.equal(problem(old, { featureLevel: undefined }), undefined);
  assert.equal(problem(oldestFeatureLevel, { featureLevel: old }), undefined, "it stops when it reads the level");
});

test("a leader raises an old cluster before it serves, and keeps what the cluster had", async (context) => {
  const master = await TestMaster.start({ featureLevel: 1 });
  context.after(() => master.close());
  await master.client.call(masterService.methods.mkdir, { path: "/a" });
  assert.equal(master.namespace.featureLevel, 1);
  await master.upgrade();
  const status = await master.client.call(masterService.methods.clusterStatus, {});
  assert.equal(status.featureLevel, oldestFeatureLevel);
  assert.equal(master.namespace.find("/a" as Path)?.kind, "directory");
});
