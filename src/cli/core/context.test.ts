import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { Context } from "./context.ts";

const names = ["HEADPOND_CLUSTERS", "HEADPOND_MASTERS", "HEADPOND_WORKER_MASTERS"] as const;
const before = names.map((name) => process.env[name]);

afterEach(() => {
  for (const [i, name] of names.entries()) {
    if (before[i] === undefined) delete process.env[name];
    else process.env[name] = before[i];
  }
});

function mastersOf(environment: Readonly<Partial<Record<(typeof names)[number], string>>>): readonly string[] {
  for (const name of names) delete process.env[name];
  Object.assign(process.env, environment);
  return new Context({}, new AbortController().signal).masters();
}

test("a single-cluster command does not pick a cluster arbitrarily when several are named", () => {
  const several = { HEADPOND_CLUSTERS: "clusters.yaml" };
  assert.throws(() => mastersOf(several), /works on one cluster: select it with --cluster NAME/);
  assert.deepEqual(mastersOf({}), ["localhost:7070"]);
  assert.deepEqual(mastersOf({ ...several, HEADPOND_MASTERS: "h1:7070" }), ["h1:7070"]);
  assert.deepEqual(mastersOf({ ...several, HEADPOND_WORKER_MASTERS: "h2:7070" }), ["h2:7070"]);
});
