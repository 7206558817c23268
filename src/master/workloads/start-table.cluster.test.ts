/** Engines under plain `run`, as the leader and `doctor` see them. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { engineLimits, type StartReport } from "../../base/models/engine-report.ts";
import type { Policy } from "../../base/models/policies.ts";
import type { Path } from "../../base/path.ts";
import { checkRollouts } from "../../base/status/rollouts.ts";
import { masterService } from "../../rpc/master-service.ts";
import { startHooked } from "../../testing/fixtures/hooks.ts";
import { eventually, FakeWorker } from "../../testing/fixtures/master.ts";
import { safetensors } from "../../testing/fixtures/weight-files.ts";
import { FollowingFleet } from "../../testing/sites/following-fleet.ts";
import { StartTable } from "./start-table.ts";

const { methods } = masterService;
const chat = "/models/acme/chat";

/** `prod` has moved from v1 to v2. */
async function start(t: TestContext) {
  const limits = { jobs: { tickMs: 5 }, replication: { intervalMs: 5 }, publishing: { quietMs: 10 }, settleMaxMs: 50 };
  const { test: master } = await startHooked({ limits });
  await master.client.call(methods.mount, { path: "/models", uri: "memory://test", options: { sync: "20ms" } });
  const worker = await FakeWorker.attach(master, { id: "w1" });
  t.after(async () => {
    await worker.close();
    await master.close();
  });
  const govern = (policy: Partial<Policy>) =>
    master.client.call(methods.setPolicy, {
      name: "chat",
      match: [chat],
      to: "all",
      keep: 2,
      alias: "prod",
      ...policy,
    });
  const list = () => master.client.call(methods.rollouts, { isUnsettled: true });
  await govern({ autoAbort: true });
  for (const [i, name] of ["v1", "v2"].entries()) {
    master.memory.put(`acme/chat/${name}/model.safetensors`, Buffer.from(safetensors([1000 + i])));
    await eventually(`prod is ${name}`, async () => {
      const [alias] = (await master.client.call(methods.aliases, {})).aliases;
      return alias?.target.path === `${chat}/${name}` && (await list()).rollouts.length === 0;
    });
  }
  const exit = async (command: string, version: string, stage: StartReport["stage"], times = 1, alias = "prod") => {
    const report = { path: `${chat}/${version}`, commit: "", alias, worker: "w1" as WorkerId, command, stage };
    for (let i = 0; i < times; i++) await master.client.call(methods.reportStart, { ...report, hasExited: true });
  };
  const problems = async () =>
    checkRollouts(await list()).flatMap(({ state, message }) => (state === "problem" ? message : []));
  return { master, worker, govern, list, exit, problems };
}

test("doctor names the rollback while an engine keeps exiting, also after a failover, and moves nothing", async (t) => {
  const { master, worker, govern, list, exit, problems } = await start(t);
  await exit("server", "v1", "stayed");
  await exit("server", "v2", "started");
  await exit("server", "v2", "answered");
  assert.deepEqual(await problems(), []);
  await exit("server", "v2", "started");
  const expected = [
    "engines under `headpond run` that served v1 keep exiting on v2 (1, e.g. on worker w1): to go back, run `headpond rollback acme/chat@prod --to v1`",
  ];
  assert.deepEqual(await problems(), expected);
  const [status] = (await list()).rollouts;
  assert.match(await (await fetch(`${master.http}/rollouts`)).text(), /keep exiting on v2/);
  assert.deepEqual([status?.state, status?.serving?.path, status?.rejected], ["failed", `${chat}/v2`, []]);

  await govern({});
  await eventually("it needs --auto-abort", async () => (await problems()).length === 0);
  await govern({ autoAbort: true });
  await eventually("it is journaled", () => master.namespace.documents.settings("exiting-engines/", 1).length > 0);
  await master.restart();
  await worker.reattach();
  await eventually("the next leader reports it", async () => (await problems()).length > 0);
  assert.deepEqual(await problems(), expected);
  await master.client.call(methods.setAlias, { path: `${chat}@prod`, target: `${chat}/v1`, rollback: true });
  assert.deepEqual(await problems(), []);
});

test("a team's reports push out no other team's, in memory or in the journal", async (t) => {
  const { master, worker, govern, exit, problems } = await start(t);
  const receive = t.mock.method(StartTable.prototype, "receive", { times: 1 });
  await exit("first", "v1", "started");
  const starts = receive.mock.calls[0]?.this as StartTable;
  const report = (team: string, command: string, version: string, stage: StartReport["stage"]): void => {
    const started = { path: `${chat}/${version}`, commit: "", alias: "prod", worker: "w1" as WorkerId };
    starts.receive({ ...started, command, stage, hasExited: true }, team, team);
  };
  const crash = (team: string, command: string): void => {
    report(team, command, "v1", "stayed");
    for (let i = 0; i < 3; i++) report(team, command, "v2", "started");
  };
  crash("other", "server");
  await eventually("every team counts", async () => (await problems()).length === 1);
  await govern({ autoAbort: true, verdictTeams: ["chat"] });
  await eventually("only the named team counts", async () => (await problems()).length === 0);
  crash("chat", "server");
  for (let i = 0; i < engineLimits.enginesMax; i++) report("other", `job ${i}`, "v2", "answered");
  for (let i = 0; i < 5; i++) crash("other", `server ${i}`);
  assert.equal((await problems()).length, 1);
  await eventually("it is journaled", () => master.namespace.documents.settings("exiting-engines/", 2).length === 2);
  await master.restart();
  await worker.reattach();
  await eventually("the next leader reports it", async () => (await problems()).length === 1);
});

test("exits that say nothing about the version fail no check", async (t) => {
  const { exit, problems } = await start(t);
  const histories = {
    "broken before": ["v1 stayed", "v1 started", "v2 started"],
    "a new or edited command": ["v2 started"],
    "broken later": ["v1 stayed", "v2 stayed", "v2 started"],
    "another alias": ["v1 stayed test", "v2 started test"],
    // Last, because it counts as a working engine.
    "a short job": ["v1 answered", "v2 answered"],
  };
  for (const [command, history] of Object.entries(histories)) {
    for (const [version = "", stage, alias] of history.map((each) => each.split(" ")))
      await exit(command, version, stage as StartReport["stage"], 3, alias);
    assert.deepEqual(await problems(), [], command);
  }
});

test("the finding ends when the engine recovers, or as many others work", async (t) => {
  const { exit, problems } = await start(t);
  for (const command of ["a", "b"]) {
    await exit(command, "v1", "answered");
    await exit(command, "v2", "started", 3);
  }
  assert.match((await problems()).join(), /\(2, /);
  await exit("a", "v2", "answered");
  assert.deepEqual(await problems(), []);
});

test("home names the way back for an engine that keeps exiting at a site, in its wave and afterwards", async (t) => {
  const fleet = await FollowingFleet.start([{ name: "eu", paths: ["/models" as Path] }], new Set());
  t.after(() => fleet.close());
  const [{ home }, eu] = [fleet, await fleet.startSite("eu", "/models", [{}])];
  const policy = {
    name: "chat",
    match: [chat],
    to: "all",
    keep: 2,
    alias: "prod",
    autoAbort: true,
    waves: [{ sites: ["eu"] }],
  };
  await home.master.client.call(methods.setPolicy, policy);
  for (const [i, stage] of (["stayed", "started"] as const).entries()) {
    const path = `${chat}/v${i + 1}`;
    home.put(`${path}/model.safetensors`, safetensors([1000 + i]));
    await eu.until(
      "it has switched",
      async () => (await eu.master.client.call(methods.aliases, {})).aliases[0]?.target.path === path,
    );
    const report = { path, commit: "", alias: "prod", worker: "w1" as WorkerId, command: "", stage, hasExited: true };
    for (let exits = 0; exits < 3; exits++) await eu.master.client.call(methods.reportStart, report);
  }
  const names = (command: string) =>
    home.until(`doctor names ${command}`, async () =>
      checkRollouts(await home.master.client.call(methods.rollouts, { isUnsettled: true })).some(
        ({ state, message }) => state === "problem" && message.endsWith(`site eu): to go back, run \`${command}\``),
      ),
    );
  await names("headpond rollout abort acme/chat@prod");
  await home.master.client.call(methods.changeRollout, { path: `${chat}@prod`, action: "promote" });
  await names("headpond rollback acme/chat@prod --to v1");
});
