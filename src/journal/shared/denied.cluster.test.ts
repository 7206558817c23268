/** A store that denies writes to one master, and a store that is full for all. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { RunningClock } from "../../testing/memory/running-clock.ts";
import { SharedGroup, type SharedMaster } from "../../testing/memory/shared-group.ts";
import { testSeed } from "../../testing/seed.ts";

const seed = testSeed();
console.log(`seed ${seed}`);

test("a primary that may not write to the store any more lets another one lead, which loses nothing", async () => {
  const clock = new RunningClock();
  const group = new SharedGroup({ clock, random: new Random(seed), ids: ["m1", "m2"] });
  try {
    for (const id of ["m1", "m2"]) await group.format(id);
    let isDenied = false;
    const first = await group.open("m1", {
      before: async (call) => {
        if (isDenied && call === "create") throw new HeadpondError("denied", "read-only file system");
      },
    });
    const second = await group.open("m2");
    await group.until("m1 leads", 5000, () => first.journal.role === "leader");
    await first.journal.propose(Buffer.from("acknowledged"));
    isDenied = true;
    for (const text of ["refused", "at once"]) {
      await assert.rejects(first.journal.propose(Buffer.from(text)), { code: "unavailable", outcome: "none" });
    }
    await group.until("m2 leads", 20_000, () => {
      first.journal.propose(Buffer.from("again")).catch(() => {});
      return second.journal.role === "leader";
    });
    await second.journal.propose(Buffer.from("of the second"));
    assert.equal(second.machine.list.length, 2);
    await group.settled();
    assert.deepEqual(first.machine.list, second.machine.list);
    assert.deepEqual(first.fatal, []);
  } finally {
    await group.killAll();
    clock.stop();
  }
});

test("a primary whose store is full can be stopped: it leaves the end of its epoch to the next one", async () => {
  const clock = new RunningClock();
  const group = new SharedGroup({ clock, random: new Random(seed), ids: ["m1", "m2"] });
  try {
    let isFull = false;
    const fate = (call: string): "no-space" | "works" => (isFull && call === "create" ? "no-space" : "works");
    for (const id of ["m1", "m2"]) {
      await group.format(id);
      await group.open(id, { fate });
    }
    const first = await group.leader();
    await first.journal.propose(Buffer.from("acknowledged"));
    isFull = true;
    await assert.rejects(first.journal.propose(Buffer.from("refused")), { code: "no-space" });
    const late = clock.sleep(10_000).then(() => assert.fail("it does not end"));
    await Promise.race([group.close(first.id), late]);
    isFull = false;
    const second = await group.leader();
    await second.journal.propose(Buffer.from("of the second"));
    assert.deepEqual(
      second.machine.list.map(({ text }) => text),
      ["acknowledged", "of the second"],
    );
  } finally {
    await group.killAll();
    clock.stop();
  }
});

test("an elected master that finds the store full reports it, and leads when there is space", async () => {
  const clock = new RunningClock();
  const group = new SharedGroup({ clock, random: new Random(seed), ids: ["m1", "m2"] });
  try {
    let isFull = false;
    const fate = (call: string): "no-space" | "works" => (isFull && call === "create" ? "no-space" : "works");
    for (const id of ["m1", "m2"]) {
      await group.format(id);
      await group.open(id, { fate });
    }
    const first = await group.leader();
    const second = group.masters.find(({ id }) => id !== first.id) as SharedMaster;
    isFull = true;
    await assert.rejects(first.journal.propose(Buffer.from("refused")), { code: "no-space" });
    assert.match(first.journal.status().election?.problem ?? "", /the store is full/);
    await group.kill(first.id);
    const problem = (): string | undefined => second.journal.status().election?.problem;
    await group.until("it says why no master leads", 5000, () => /the store is full/.test(problem() ?? ""));
    isFull = false;
    await group.until("it leads", 5000, () => second.journal.role === "leader");
    assert.equal(problem(), undefined);
    await second.journal.propose(Buffer.from("taken"));
  } finally {
    await group.killAll();
    clock.stop();
  }
});
