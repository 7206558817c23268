import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { masterService } from "../rpc/master-service.ts";
import { withFeatureLevelRaising } from "./feature-level.ts";
import type { MasterCalls } from "./master-calls.ts";

const { methods } = masterService;

/** Masters at level 19, for which every request needs level 20. `obstacle` is their answer to a raise. */
function start(obstacle?: HeadpondError) {
  let level = 19;
  const call = async (method: object, request: { level: number }) => {
    if (method === methods.raiseFeatureLevel) {
      if (obstacle !== undefined) throw obstacle;
      return { from: level, to: (level = request.level), enables: [] };
    }
    if (level === 20) return "done";
    const details = { featureLevel: level, needed: 20 };
    throw new HeadpondError("unsupported", "it needs feature level 20: finish the upgrade", { details });
  };
  const raises: string[] = [];
  const calls = { call } as unknown as MasterCalls;
  const masters = withFeatureLevelRaising(calls, ({ from, to }) => raises.push(`${from} to ${to}`));
  return { masters, raises };
}

const mount = { path: "/m", uri: "workers://" };

test("a call that turns on a feature raises the level and reports it once, and other calls never do", async () => {
  const { masters, raises } = start();
  await assert.rejects(masters.call(methods.mkdir, { path: "/a" }), { code: "unsupported" });
  for (let call = 0; call < 2; call++) assert.equal(await masters.call(methods.mount, mount), "done");
  assert.deepEqual(raises, ["19 to 20"]);
});

test("a raise that fails names the node that holds it back, or else the first remedy", async () => {
  const blocked = new HeadpondError("unsupported", "worker w1: upgrade it", { details: { featureLevel: 19 } });
  await assert.rejects(start(blocked).masters.call(methods.mount, mount), /needs feature level 20: worker w1/);
  const denied = new HeadpondError("denied", "not an administrator");
  await assert.rejects(start(denied).masters.call(methods.mount, mount), /finish the upgrade/);
});
