/** The ranks of a StatefulSet with a group label read one version, and can still reach the next. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { FollowingWorld, prod, templateOf } from "../../testing/kubernetes/following-world.ts";

const onDelete = { updateStrategy: { type: "OnDelete" } };
const partition = { updateStrategy: { rollingUpdate: { partition: 1 } } };

type GroupOf = (pod: number, present: readonly (string | undefined)[]) => string | undefined;

/** Its pods run v1. `settle` creates the missing ones from the present template, and returns what each pod reads. */
async function running(kind: string, more: object, groupOf: GroupOf = () => "g") {
  const world = new FollowingWorld();
  const spec = { replicas: 2, template: templateOf(prod), ...more };
  const owner = world.add(kind, spec);
  const revision = (): string => spec.template.metadata?.annotations?.["headpond.dev/commit"] ?? "first";
  Object.defineProperty(owner, "status", { enumerable: true, get: () => ({ updateRevision: revision() }) });
  const create = (group: string | undefined): void => {
    const { metadata = {} } = world.createPod(owner, spec.template, group);
    metadata.labels = { ...metadata.labels, "controller-revision-hash": revision() };
  };
  let count = 0;
  const settle = async (podCount = spec.replicas): Promise<string> => {
    for (let round = 0; round < 3; round++) {
      while (world.pods.length < podCount)
        create(
          groupOf(
            count++,
            world.pods.map(({ metadata }) => metadata?.labels?.["group"]),
          ),
        );
      await world.pass(20_000);
      const read = world.pods.flatMap((pod) => world.reads(world.start(pod)));
      if (groupOf(0, []) === "g" && podCount === spec.replicas) assert.ok(new Set(read).size <= 1, `it reads ${read}`);
    }
    return world.pods.map((pod) => world.reads(pod)).join("");
  };
  const move = async (version: number): Promise<void> => {
    world.versions.set(prod, version);
    await world.pass();
  };
  await settle();
  return { world, spec, settle, move };
}

const cases = [
  ["a StatefulSet with OnDelete", "StatefulSet", onDelete, "g", "11", "paused"],
  ["a StatefulSet with a partition", "StatefulSet", partition, "g", "11", "paused"],
  ["a rolling StatefulSet", "StatefulSet", {}, "g", "22", "available"],
  ["a StatefulSet without a group", "StatefulSet", {}, undefined, "12", "progressing"],
  ["a StatefulSet whose pods are each a group", "StatefulSet", {}, "own", "12", "progressing"],
] as const;

for (const [what, kind, more, group, reads, state] of cases)
  test(`after a move, one replaced pod leaves ${what} on ${[...reads].map((each) => `v${each}`).join(" and ")}`, async () => {
    const { world, settle, move } = await running(kind, more, (pod) => (group === "own" ? `g${pod}` : group));
    await move(2);
    world.pods.pop();
    assert.deepEqual([await settle(), world.report.rows[0]?.state], [reads, state]);
    if (state === "paused") assert.match(world.report.rows[0]?.problem?.message ?? "", /delete them together/);
    world.pods = [];
    assert.deepEqual([await settle(), world.report.rows[0]?.state, await world.findings()], ["22", "available", ""]);
  });

test("a rolling StatefulSet's ranks also return together", async () => {
  const { world, settle, move } = await running("StatefulSet", {});
  for (const version of [2, 1]) {
    await move(version);
    world.pods.pop();
    assert.equal(await settle(), `${version}${version}`);
  }
});

test("a rolling StatefulSet loses only the group that its update has reached", async () => {
  const groupOf: GroupOf = (_, present) => (present.filter((group) => group === "a").length < 2 ? "a" : "b");
  const { world, settle, move } = await running("StatefulSet", { replicas: 4 }, groupOf);
  await move(2);
  assert.equal(await settle(), "1111");
  world.pods.pop();
  assert.equal(await settle(), "1122");
  world.pods.shift();
  assert.equal(await settle(), "2222");
});

for (const [type, finding] of [
  ["RollingUpdate", /^workload-cannot-follow .*two versions.*Recreate/],
  ["Recreate", /^$/],
] as const)
  test(`a Deployment of ranks with ${type} gets the new version, and doctor says whether they can differ`, async () => {
    const { world, settle, move } = await running("Deployment", { strategy: { type } }, () => "ranks");
    assert.match(await world.findings(), finding);
    await move(2);
    for (const count of type === "Recreate" ? [2] : [1, 1]) {
      world.pods.splice(0, count);
      await settle();
    }
    assert.deepEqual([await settle(), world.report.rows[0]?.state], ["22", "available"]);
  });

test("the surge pod of a single replica gets the new version, although it has the old pod's label", async () => {
  const { settle, move } = await running("Deployment", { replicas: 1 });
  await move(2);
  assert.equal(await settle(2), "12");
});

test("a group whose template has a final commit, as 0.12.0 wrote it, is neither patched nor restarted", async () => {
  const { world, spec, settle, move } = await running("StatefulSet", {});
  await move(2);
  delete spec.template.metadata?.annotations?.["headpond.dev/provisional"];
  world.pods = [];
  await settle();
  const before = [world.writes, ...world.pods];
  world.restart();
  assert.deepEqual([await settle(), world.writes, ...world.pods], ["22", ...before]);
});

test("doctor says that a group cannot follow by the label, which gives each pod its template's commit", async () => {
  const world = new FollowingWorld();
  const template = templateOf(undefined);
  const owner = world.add("StatefulSet", { replicas: 2, template }, { labels: { "headpond.dev/follow": "true" } });
  for (const _ of [0, 1]) world.createPod(owner, template, "g");
  assert.match(await world.findings(), /^workload-cannot-follow .*another version than its group.*headpond.dev\/model/);
});
