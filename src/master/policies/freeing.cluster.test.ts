/** Policies must not free data that is still needed, or override manual alias switches. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Policy } from "../../base/models/policies.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import type { Decision } from "../rollout/decisions.ts";
import { PolicyDecider } from "./policy-decider.ts";

const { methods } = masterService;

async function withPolicies(
  run: (master: TestMaster, worker: FakeWorker) => Promise<void>,
  { intervalMs = 10, settleMs = 10 } = {},
): Promise<void> {
  const master = await TestMaster.start({
    limits: {
      settleMs,
      jobs: { tickMs: 10 },
      replication: { intervalMs, healAfterMs: 20 },
      publishing: { quietMs: 10, retryMs: 20 },
    },
  });
  await master.mount({ sync: "20ms" });
  const worker = await FakeWorker.attach(master, { id: "w1" });
  try {
    await run(master, worker);
  } finally {
    await worker.close();
    await master.close();
  }
}

const set = (master: TestMaster, name: string, policy: Policy) =>
  master.client.call(methods.setPolicy, { name, ...policy });

function publish(master: TestMaster, version: string, weights = version): void {
  master.memory.put(`${version}/config.json`, Buffer.from("{}"));
  master.memory.put(`${version}/model.safetensors`, Buffer.from(`weights of ${weights}`));
}

async function leadsTo(master: TestMaster, alias: string, path: string): Promise<void> {
  await eventually(`${alias} leads to ${path}`, async () => {
    const { aliases } = await master.client.call(methods.aliases, {});
    return aliases.some((each) => each.path === alias && each.target.path === path);
  });
}

const heldBy = ({ held }: FakeWorker): ReadonlySet<string> =>
  new Set([...held.values()].map(({ file }) => file.path.replace(/\/[^/]*$/, "")));

test("replaced versions with a pin or a replica target are not freed", () =>
  withPolicies(async (master, worker) => {
    await set(master, "chat", { match: ["/m/chat"], to: "all", freeAfterMs: 0, alias: "prod" });
    const publishNext = async (version: string): Promise<void> => {
      publish(master, `chat/${version}`);
      await leadsTo(master, "/m/chat@prod", `/m/chat/${version}`);
    };
    await publishNext("v1");
    await master.client.call(methods.pin, { path: "/m/chat/v1", pinned: true });
    await publishNext("v2");
    await master.client.call(methods.replicas, { path: "/m/chat/v2", min: 1, max: 1 });
    await publishNext("v3");
    await publishNext("v4");
    await publishNext("v5");
    await eventually("v3 is freed", () => !heldBy(worker).has("/m/chat/v3"));
    assert.deepEqual([...heldBy(worker)].sort(), ["/m/chat/v1", "/m/chat/v2", "/m/chat/v4", "/m/chat/v5"]);
  }));

for (const step of ["decide", "verdicts"] as const) {
  test(`a version that gets an alias during the step "${step}" of the evaluation that would free it stays`, (t) =>
    withPolicies(async (master, worker) => {
      const v1 = "/m/chat/v1";
      const setAlias = (name: string, target: string) =>
        master.client.call(methods.setAlias, { path: `/m/chat@${name}`, target, check: false });
      const original = PolicyDecider.prototype[step] as (...args: unknown[]) => Promise<unknown>;
      let rounds = 0;
      t.mock.method(PolicyDecider.prototype, step, async function (this: PolicyDecider, ...args: unknown[]) {
        const result = await original.apply(this, args);
        const [first, options] = args as [{ loads?: { decisions: Decision[] } }, object | undefined];
        // Requests decide too, with further options.
        const isOfLoop = step === "decide" && Object.keys(options ?? {}).join() === "within";
        const decisions = isOfLoop ? (result as Decision[]) : (first.loads?.decisions ?? []);
        if (!decisions.some(({ leaving }) => leaving.some(({ path }) => path === v1))) return result;
        // An evaluation has three rounds.
        const isLast = ++rounds === (step === "decide" ? 3 : 1);
        await setAlias(`r${rounds}`, isLast ? v1 : "/m/chat/v3");
        return result;
      });
      const policy = { match: ["/m/chat"], to: "all", alias: "prod" };
      await set(master, "chat", policy);
      for (const version of ["v1", "v2", "v3"]) {
        publish(master, `chat/${version}`);
        await leadsTo(master, "/m/chat@prod", `/m/chat/${version}`);
      }
      const { mock } = t.mock.method(worker.held, "delete");
      const weights = [...worker.held].find(([, { file }]) => file.path === `${v1}/model.safetensors`) ?? assert.fail();
      await set(master, "chat", { ...policy, freeAfterMs: 0 });
      await leadsTo(master, `/m/chat@r${step === "decide" ? 3 : 1}`, v1);
      publish(master, "chat/v4");
      await eventually("v2 is freed", () => !heldBy(worker).has("/m/chat/v2"));
      assert.ok(!mock.calls.some((call) => call.arguments[0] === weights[0]), "v1 was freed");
    }));
}

test("an old version that a client loads again is not freed at once", () =>
  withPolicies(async (master, worker) => {
    for (const version of ["v1", "v2"]) publish(master, `chat/${version}`);
    await set(master, "chat", { match: ["/m/chat"], to: "all", freeAfterMs: 0, alias: "prod" });
    await leadsTo(master, "/m/chat@prod", "/m/chat/v2");
    await master.client.call(methods.load, { path: "/m/chat/v1", to: "all" });
    publish(master, "chat/v3");
    await leadsTo(master, "/m/chat@prod", "/m/chat/v3");
    publish(master, "chat/v4");
    await leadsTo(master, "/m/chat@prod", "/m/chat/v4");
    await eventually("v2 is freed", () => !heldBy(worker).has("/m/chat/v2"));
    assert.deepEqual([...heldBy(worker)].sort(), ["/m/chat/v1", "/m/chat/v3", "/m/chat/v4"]);
  }));

test("files that a version shares with its predecessor stay, also without pins", () =>
  withPolicies(async (master, worker) => {
    const weights = (): string[] =>
      [...worker.held.values()].flatMap(({ file }) => (file.path.endsWith(".safetensors") ? file.etag : []));
    await set(master, "one", { match: ["/m/one"], to: "all", freeAfterMs: 0, pin: false });
    publish(master, "one", "a");
    await eventually("the first is ready", async () =>
      (await master.client.call(methods.versions, {})).versions.some(({ state }) => state === "ready"),
    );
    const [first] = weights();
    master.memory.put("one/model.safetensors", Buffer.from("weights of b"));
    await eventually("the first is replaced", () => weights().length === 1 && !weights().includes(first ?? ""));
    assert.equal(worker.held.size, 2, "with the configuration of both");
  }));

test("an alias that two policies give to one model follows the newest of all its versions", () =>
  withPolicies(async (master) => {
    for (const version of ["v1", "v2"]) publish(master, `chat/${version}`);
    await set(master, "old", { match: ["/m/chat/v1"], alias: "prod" });
    await set(master, "chat", { match: ["/m/chat"], alias: "prod" });
    await leadsTo(master, "/m/chat@prod", "/m/chat/v2");
    publish(master, "other");
    await set(master, "other", { match: ["/m/other"], alias: "prod" });
    await leadsTo(master, "/m/other@prod", "/m/other");
    const { aliases } = await master.client.call(methods.aliases, { path: "/m/chat" });
    const ways = aliases[0]?.history.map(({ to }) => to.path.slice(-2));
    assert.ok(["v2", "v1,v2"].includes(ways?.join() ?? ""), `it went ${ways}`);
  }));

test("a rollback right after a leader change is not undone", () =>
  withPolicies(
    async (master, worker) => {
      await set(master, "chat", { match: ["/m/chat"], to: "all", keep: 2, alias: "prod" });
      for (const version of ["v1", "v2"]) {
        publish(master, `chat/${version}`);
        await leadsTo(master, "/m/chat@prod", `/m/chat/${version}`);
      }
      await master.restart();
      await master.client.call(methods.setAlias, { path: "/m/chat@prod", target: "/m/chat/v1" });
      await worker.reattach();
      publish(master, "other");
      await set(master, "other", { match: ["/m/other"], alias: "prod" });
      await leadsTo(master, "/m/other@prod", "/m/other");
      await leadsTo(master, "/m/chat@prod", "/m/chat/v1");
    },
    { settleMs: 300 },
  ));

test("an alias keeps its commit, however many others are published and requested before the next pass", () =>
  withPolicies(
    async (master, worker) => {
      publish(master, "one", "the first");
      const commitNow = async (): Promise<string> => {
        for await (const _step of master.client.openStream(methods.sync, { path: "/m", recursive: true }));
        return (await master.client.call(methods.revision, { path: "/m/one", revision: "main" })).commit;
      };
      const first = await commitNow();
      await master.client.call(methods.load, { path: "/m/one", to: "all" });
      await master.client.call(methods.setAlias, { path: "/m/one@prod", target: "/m/one" });
      await eventually("it is held", () => worker.orders.some((order) => order.kind === "pin" && order.pinned));
      for (let i = 0; i < 12; i++) {
        publish(master, "one", `number ${i}`);
        await commitNow();
      }
      const prod = { path: "/m/one@prod", revision: "main" };
      assert.equal((await master.client.call(methods.revision, prod)).commit, first);
    },
    { intervalMs: 1000 },
  ));
