/** A model with many old versions: what policies read of it, how it is listed, and how it is pruned. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { Policy } from "../../base/models/policies.ts";
import { masterService } from "../../rpc/master-service.ts";
import { eventually, FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const path = "/m/rl";

async function start(t: TestContext, count: number) {
  const limits = { jobs: { tickMs: 50 }, replication: { intervalMs: 50 }, publishing: { quietMs: 50 } };
  const master = await TestMaster.start({ virtual: true, limits });
  const { client, memory, clock } = master;
  await master.mount({ sync: "500ms" });
  const worker = await FakeWorker.attach(master, { id: "w1" });
  t.after(async () => {
    await worker.close();
    await master.close();
  });
  const listed = new Set<string>();
  const list = memory.list.bind(memory);
  memory.list = (key, options) => {
    listed.add(key);
    return list(key, options);
  };
  const put = (number: number): void => {
    memory.put(`rl/v${number}/config.json`, Buffer.from("{}"));
    memory.put(`rl/v${number}/model.safetensors`, Buffer.from(`weights of ${number}`));
  };
  for (let i = 1; i <= count; i++) put(i);
  const until = (what: string, check: () => boolean | Promise<boolean>) => eventually(what, check, clock);
  return {
    master,
    client,
    listed,
    put,
    until,
    has: (number: number) => [...worker.held.values()].some(({ file }) => file.path.startsWith(`${path}/v${number}/`)),
    set: (policy: Partial<Policy> = {}) =>
      client.call(methods.setPolicy, { name: "rl", match: [path], to: "all", alias: "prod", ...policy }),
    serves: (number: number) =>
      until(`prod is v${number}`, async () => {
        const { aliases } = await client.call(methods.aliases, {});
        return aliases.some((each) => each.path === `${path}@prod` && each.target.path === `${path}/v${number}`);
      }),
  };
}

test("a policy lists only the newest and the aliased versions in the store", async (t) => {
  const { master, client, listed, put, set, serves } = await start(t, 200);
  await client.call(methods.setAlias, { path: `${path}@old`, target: `${path}/v7` });
  await set();
  await serves(200);
  put(201);
  await serves(201);
  assert.ok(listed.size < 12, [...listed].join());
  listed.clear();
  await master.clock.sleep(2000);
  assert.deepEqual([...listed].sort(), ["rl", "rl/v197", "rl/v198", "rl/v199", "rl/v200", "rl/v201", "rl/v7"]);
});

test("a policy finds the newest complete version behind many incomplete ones", async (t) => {
  const { master, set, serves } = await start(t, 60);
  master.memory.put("rl/v10/DONE", Buffer.alloc(0));
  await set({ marker: "DONE" });
  await serves(10);
  master.memory.put("rl/v30/DONE", Buffer.alloc(0));
  await serves(30);
});

test("a policy frees a cached version, however old it is", async (t) => {
  const { client, set, has, until } = await start(t, 40);
  await client.call(methods.load, { path: `${path}/v2`, to: "all" });
  await until("v2 is cached", () => has(2));
  await set({ freeAfterMs: 0 });
  await until("v2 is freed", () => !has(2));
});

test("a version is found by its name or commit, and an unknown one is refused, without listing the others", async (t) => {
  const { client, listed } = await start(t, 40);
  const { commit } = await client.call(methods.revision, { path, revision: "v3" });
  assert.equal((await client.call(methods.revision, { path, revision: commit })).path, `${path}/v3`);
  for (const revision of ["v99", "typo", "f".repeat(40)]) {
    await assert.rejects(client.call(methods.revision, { path, revision }), { code: "not-found" });
  }
  assert.deepEqual([...listed].sort(), ["rl", "rl/v3"]);
});

test("the pages of `versions` have every version once, and each says whether more follow", async (t) => {
  const { client, set, serves } = await start(t, 40);
  await set();
  await serves(40);
  const all = Array.from({ length: 40 }, (_, i) => `${path}/v${i + 1}`);
  let page = await client.call(methods.versions, { path, olderMax: 0 });
  const paths = page.versions.map((version) => version.path);
  assert.deepEqual(paths, all.slice(-5));
  while (page.next !== undefined) {
    page = await client.call(methods.versions, { path, olderMax: 9, after: page.next });
    paths.unshift(...page.versions.map((version) => version.path));
  }
  assert.deepEqual(paths, all);
});

test("pruning deletes only old versions that nothing needs, also if a need arises after the plan", async (t) => {
  const { master, client } = await start(t, 20);
  const point = (alias: string, number: number) =>
    client.call(methods.setAlias, { path: alias, target: `${path}/v${number}` });
  await point(`${path}@prod`, 2);
  await point(`${path}@prod`, 3);
  await client.call(methods.pin, { path: `${path}/v4`, pinned: true });
  for (const number of [5, 20]) master.memory.put(`rl/v${number}/publish.incomplete`, Buffer.alloc(0));
  const plan = await client.call(methods.planPrune, { path, keep: 12 });
  const needs = plan.versions.map(({ neededBy }) => neededBy?.kind ?? "-");
  assert.deepEqual(needs, ["-", "rollback", "alias", "pin", "upload", "-", "-"]);
  assert.deepEqual((await client.call(methods.planPrune, { path, olderThanMs: 86_400_000 })).versions, []);
  await assert.rejects(client.call(methods.planPrune, { path }), { code: "invalid" });
  await point("/m/other@prod", 6);
  const versions = ["v1", "v2", "v3", "v4", "v5", "v6", "v7", "v19"];
  await client.call(methods.pruneVersions, { path, versions });
  await client.call(methods.pruneVersions, { path, versions });
  assert.deepEqual(
    versions.filter((name) => !master.memory.peek(`rl/${name}/model.safetensors`)),
    ["v1", "v7"],
  );
});

test("an alias that is set during a deletion never leads to a deleted version", async (t) => {
  const { master, client } = await start(t, 12);
  for (let i = 1; i < 12; i++) {
    const [alias] = await Promise.allSettled([
      master.clock
        .sleep(i % 3)
        .then(() => client.call(methods.setAlias, { path: `${path}@a${i}`, target: `${path}/v${i}` })),
      master.clock.sleep(i % 4).then(() => client.call(methods.pruneVersions, { path, versions: [`v${i}`] })),
    ]);
    assert.equal(alias.status === "fulfilled", master.memory.peek(`rl/v${i}/model.safetensors`) !== undefined, `v${i}`);
  }
});

test("the master's caches forget pruned versions", async (t) => {
  const { mock } = t.mock.method(BoundedMap.prototype, "set");
  const { client, put, set, serves } = await start(t, 1);
  await set();
  const count = 160;
  for (let last = 10; last <= count; last += 10) {
    for (let i = Math.max(2, last - 9); i <= last; i++) put(i);
    await serves(last);
    const { versions } = await client.call(methods.planPrune, { path, keep: 3 });
    const names = versions.map((each) => each.path.slice(path.length + 1));
    await client.call(methods.pruneVersions, { path, versions: names });
  }
  const maps = [...new Set(mock.calls.map((call) => call.this as BoundedMap<unknown, unknown>))];
  const large = maps
    .map((map) => [...map].filter(([key]) => String(key).includes(`${path}/v`)))
    .filter(({ length }) => length > 100);
  assert.ok(maps.length > 0);
  assert.deepEqual(large, []);
});
