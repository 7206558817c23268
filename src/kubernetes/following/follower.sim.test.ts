/** Operators, kubelets, alias moves, outages and the controller take turns at random. Judged by what the pods read. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { V1Pod } from "@kubernetes/client-node";
import { Random } from "../../base/random.ts";
import { FollowingWorld, prod, templateOf } from "../../testing/kubernetes/following-world.ts";
import { isReleaseCheck } from "../../testing/release-check.ts";
import { testSeed } from "../../testing/seed.ts";

async function simulate(seed: number): Promise<void> {
  const random = new Random(seed);
  const world = new FollowingWorld();
  // As in a RayCluster, whose workers' template is in a list and never gets a commit. Else as in a LeaderWorkerSet.
  const isListed = random.chance(0.5);
  const worker = templateOf(prod);
  const spec = { head: templateOf(prod, random.pick([[prod], []])), workers: isListed ? [worker] : worker };
  const stack = world.add("Stack", spec);
  const templates = () => structuredClone([spec.head, worker, worker]);
  const groups = (isListed ? ["a"] : ["a", "b"]).map((name) => ({
    name,
    revision: templates(),
    pods: new Map<number, V1Pod>(),
  }));
  type Group = (typeof groups)[number];
  const ranks = [0, 1, 2];
  const remove = ({ pods }: Group, rank: number): void => {
    world.pods = world.pods.filter((pod) => pod !== pods.get(rank));
    pods.delete(rank);
  };
  const advance = ({ name, revision, pods }: Group, rank: number): void => {
    const pod = pods.get(rank);
    if (pod === undefined) pods.set(rank, world.createPod(stack, revision[rank] ?? {}, name));
    else world.start(pod);
  };
  let [moves, recreations] = [0, 0];
  const update = (group: Group): void => {
    if (JSON.stringify(group.revision) === JSON.stringify(templates())) return;
    for (const rank of ranks) remove(group, rank);
    group.revision = templates();
    recreations++;
  };

  const moveChance = random.pick([0, 0.02, 0.08]);
  for (let step = 0; step < 150; step++) {
    const [group, rank] = [random.pick(groups), random.pick(ranks)];
    if (random.chance(moveChance)) {
      world.versions.set(prod, random.pick([1, 2, 3]));
      moves++;
    }
    if (random.chance(0.8)) advance(group, rank);
    else if (random.chance(0.5)) remove(group, rank);
    else update(group);
    if (random.chance(0.03)) world.restart();
    world.areMastersDown = random.chance(world.areMastersDown ? 0.8 : 0.03);
    if (random.chance(0.4)) await world.pass();
    const read = new Set([...group.pods.values()].flatMap((pod) => world.reads(pod)));
    assert.ok(read.size <= 1, `SEED=${seed}: at step ${step}, one group reads ${[...read].join(" and ")}`);
  }

  world.areMastersDown = false;
  for (let round = 0; round < 10; round++) {
    await world.pass(10_000);
    for (const group of groups) {
      update(group);
      for (const rank of ranks) advance(group, rank);
    }
  }
  const { writes } = world;
  const read = [...new Set(world.pods.flatMap((pod) => world.reads(pod)))];
  const outcome = [read, await world.findings(), world.report.rows[0]?.state, world.writes];
  assert.deepEqual([seed, ...outcome], [seed, [world.versions.get(prod) ?? 1], "", "available", writes]);
  assert.ok(recreations <= moves * groups.length, `SEED=${seed}: ${recreations} restarts for ${moves} moves`);
}

test("a group never reads two versions, restarts only when its alias moves, and ends on the alias's version", async () => {
  const first = testSeed();
  for (let i = 0; i < (isReleaseCheck ? 1000 : 60); i++) await simulate(first + i);
});
