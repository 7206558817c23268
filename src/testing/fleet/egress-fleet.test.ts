import assert from "node:assert/strict";
import { after, test } from "node:test";
import type { EgressBudget } from "../../base/egress/budget.ts";
import type { Path } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { GiB, MiB } from "../../base/units.ts";
import { testSeed } from "../seed.ts";
import { EgressFleet } from "./egress-fleet.ts";

const seed = testSeed();
after(() => console.log(`egress-fleet: SEED=${seed}`));

test("lost messages, lost entries and changes of leader neither lose a byte nor count one twice", async () => {
  await using fleet = await EgressFleet.start(new Random(seed), 4);
  fleet.faults = 0.2;
  for (let i = 0; i < 6; i++) {
    await fleet.clock.sleep(2500);
    fleet.failOver();
  }
  await fleet.settle();
  assert.ok(fleet.movedBytes > GiB / 2);
  assert.equal(fleet.ledger().bytes, fleet.movedBytes);
});

test("killed workers lose nothing of the count, and add less than half a percent", async () => {
  await using fleet = await EgressFleet.start(new Random(seed + 1), 3);
  fleet.faults = 0.1;
  const kills = 3;
  for (let i = 0; i < kills; i++) {
    await fleet.clock.sleep(10_000);
    const worker = fleet.random.pick(fleet.workers);
    await worker.kill();
    await worker.begin();
    if (i % 2 === 0) fleet.failOver();
  }
  await fleet.clock.sleep(10_000);
  await fleet.settle();
  const surplus = fleet.ledger().bytes / fleet.movedBytes - 1;
  assert.ok(surplus >= 0, `${-surplus * 100} % are missing`);
  assert.ok(surplus < 0.005, `${surplus * 100} % too many`);
});

for (const unit of ["bytes", "dollars"] as const) {
  test(`a hard limit in ${unit} holds, across reads, crashes and leader changes, and nearly all of it is spent`, async () => {
    const limitBytes = 1.5 * GiB;
    const budget: EgressBudget = {
      name: "hard",
      path: "/m" as Path,
      from: "aws/*",
      to: "*",
      per: "month",
      unit,
      limit: unit === "bytes" ? limitBytes : Math.round((limitBytes / 1000) * 0.09),
      hard: true,
      readers: "refuse",
    };
    await using fleet = await EgressFleet.start(new Random(seed + 2), 8, budget);
    fleet.faults = 0.1;
    for (let i = 0; i < 12; i++) {
      await fleet.clock.sleep(4000);
      if (i % 3 === 0) fleet.failOver();
      if (i % 4 !== 3) continue;
      const worker = fleet.random.pick(fleet.workers);
      await worker.kill();
      await worker.begin();
    }
    assert.ok(fleet.movedBytes <= limitBytes, `${fleet.movedBytes - limitBytes} bytes more than the budget has`);
    assert.ok(fleet.movedBytes > limitBytes - 200 * MiB, `only ${fleet.movedBytes} bytes were let through`);
    assert.ok(fleet.workers.every(({ refusals }) => refusals > 0));
    await fleet.settle();
  });
}
