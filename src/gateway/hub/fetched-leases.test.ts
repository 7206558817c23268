import assert from "node:assert/strict";
import { test } from "node:test";
import { parsePath } from "../../base/path.ts";
import { NodeClock } from "../../io/node-clock.ts";
import type { EngineAccess } from "./engine-repositories.ts";
import { FetchedLeases, type FetchedModel, type LeaseHost } from "./fetched-leases.ts";

const access = {} as EngineAccess;
const version = (n: number, model = "sql"): FetchedModel => ({
  source: "cluster",
  path: parsePath(`/models/acme/${model}/v${n}`),
  name: `acme/${model}.at.v${n}`,
  commit: `${model}${n}`,
});

function setUp() {
  const held = new Map<string, { commit: string; isEvictable: boolean }>();
  const worker = { isDown: false };
  const host: LeaseHost = {
    acquire: async (id, { commit }) => {
      assert.ok(!worker.isDown);
      held.set(id, { commit, isEvictable: false });
    },
    makeEvictable: async (id) => {
      assert.ok(!worker.isDown);
      Object.assign(held.get(id) ?? {}, { isEvictable: true });
    },
    release: async (id) => void held.delete(id),
  };
  const start = () => new FetchedLeases({ host, clock: new NodeClock(), earlier: [...held.keys()] });
  const commits = (isEvictable: boolean): string[] =>
    [...held.values()].filter((each) => each.isEvictable === isEvictable).map(({ commit }) => commit);
  return { start, commits, worker };
}

test("an adapter has two leased and 32 evictable versions, also across a restart, and other models keep theirs", async () => {
  const { start, commits } = setUp();
  let leases = start();
  await leases.lease(version(1, "chat"), true, access);
  for (const n of [1, 2, 3]) await leases.lease(version(n, "base"), false, access);
  for (let n = 1; n <= 100; n++) {
    if (n === 90) leases = start();
    await leases.lease(version(n), true, access);
  }
  assert.deepEqual(commits(false), ["chat1", "base1", "base2", "base3", "sql99", "sql100"]);
  assert.deepEqual([commits(true).length, commits(true)[0]], [32, "sql67"]);
});

test("a version that the engine looks up again is leased again, and a lookup alone leases nothing new", async () => {
  const { start, commits } = setUp();
  const leases = start();
  for (const n of [1, 2, 3]) await leases.lease(version(n), true, access);
  for (const n of [1, 9]) await leases.noteRequested(version(n), access);
  assert.deepEqual([commits(false), commits(true)], [["sql1", "sql3"], ["sql2"]]);
});

test("what failed while the worker was down is made up for", async () => {
  const { start, commits, worker } = setUp();
  const leases = start();
  for (const n of [1, 2]) await leases.lease(version(n), true, access);
  worker.isDown = true;
  await leases.lease(version(3), true, access);
  worker.isDown = false;
  await leases.lease(version(3), true, access);
  assert.deepEqual([commits(false), commits(true)], [["sql2", "sql3"], ["sql1"]]);
});
