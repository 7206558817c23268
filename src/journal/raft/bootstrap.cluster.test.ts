import assert from "node:assert/strict";
import { test } from "node:test";
import type { ClusterId } from "../../base/ids.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { configurationOf } from "../../raft/membership.ts";
import { FaultyDisk } from "../../testing/memory/faulty-disk.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import type { Master } from "../../testing/memory/raft-group.ts";
import { propose, proposeSomewhere, three, withGroup } from "../../testing/memory/running-raft-group.ts";
import { RaftIdentity, readIdentity, writeIdentity } from "./identity.ts";

test("initial members elect a leader when they have met, and it records every member's disk and addresses", async () => {
  await withGroup(three, async (group) => {
    await group.described();
    await group.settled();
    for (const { journal } of group.masters) {
      assert.deepEqual(journal.configuration.members, {
        m1: { address: "m1:1", incarnation: "disk-1", rpc: "m1:7070", http: "m1:7071" },
        m2: { address: "m2:1", incarnation: "disk-2", rpc: "m2:7070", http: "m2:7071" },
        m3: { address: "m3:1", incarnation: "disk-3", rpc: "m3:7070", http: "m3:7071" },
      });
    }
    const leader = await group.leader();
    for (const { journal } of group.masters) assert.equal(journal.leaderAddress, `${leader.id}:7070`);
  });
});

test("initial members that have not all met elect no leader", async () => {
  await withGroup(
    three,
    async (group) => {
      await group.open("m1");
      await group.open("m2");
      await group.clock.sleep(3000);
      for (const { journal } of group.masters) assert.deepEqual([journal.role, journal.status().term], ["standby", 0]);
      // The third completes them; then a majority is enough, also after a restart of all.
      await group.open("m3");
      await group.described();
      await group.settled();
      await group.closeAll();
      await group.open("m1");
      await group.open("m3");
      await proposeSomewhere(group, "two of three");
    },
    false,
  );
});

test("initial members that met and crashed before writing anything need not meet again", async () => {
  await withGroup(three, async (group) => {
    await group.until("all have met", 5000, () => group.masters.every(({ journal }) => journal.status().term > 0));
    for (const id of three) await group.kill(id, true);
    await group.open("m2");
    await group.open("m1");
    await proposeSomewhere(group, "two of three");
  });
});

test("an initial member that lost power during the bootstrap votes once another confirms that they had met", async () => {
  await withGroup(
    three,
    async (group) => {
      const written = { others: Promise.withResolvers<void>(), m2: Promise.withResolvers<void>() };
      const open = (id: string): Promise<Master> => {
        const until = (id === "m2" ? written.m2 : written.others).promise;
        const wrap = (disk: Disk): Disk => {
          const slow = new FaultyDisk({ disk, clock: group.clock });
          slow.inject({ operation: "open", path: "raft.json.new", effect: { kind: "hang", until } });
          return slow;
        };
        return group.open(id, { wrap });
      };
      await Promise.all(three.map(open));
      await group.clock.sleep(1000);
      group.network.isolate("m2");
      written.others.resolve();
      const leader = await group.leader();
      await propose(leader, "on the disks of the other two");
      const killed = group.kill("m2", true);
      written.m2.resolve();
      await killed;
      assert.equal((await readIdentity(group.disk("m2"), "/journal"))?.met, undefined);
      // Only one master that knows of the bootstrap is left, and it needs a vote to lead.
      await group.kill(leader.id);
      group.network.heal();
      await group.open("m2");
      await proposeSomewhere(group, "two of three");
      await group.settled();
      const kept = group.master("m2").machine.list.map(({ text }) => text);
      assert.deepEqual(
        kept.filter((text) => text !== ""),
        ["on the disks of the other two", "two of three"],
      );
    },
    false,
  );
});

test("a member that was fresh while another initial member still had its former disk is asked again", () => {
  const founders = configurationOf(three);
  const file = { id: "m1", incarnation: "disk-1", founders, met: undefined };
  const clusterId = "ours" as ClusterId;
  const identity = new RaftIdentity({ disk: new MemoryDisk(), directory: "/", clusterId, file, address: undefined });
  const disks = { m1: "disk-1", m2: "disk-2", m3: "disk-4" };
  identity.connected({ clusterId, id: "m2", incarnation: "disk-2" });
  // It may have had the vote of the former disk since then.
  assert.equal(identity.reported("m2", { sees: { ...disks, m3: "disk-3" } }), false);
  identity.connected({ clusterId, id: "m3", incarnation: "disk-4" });
  assert.equal(identity.reported("m3", { sees: disks }), false);
  // It leads or has voted, so it no longer reports the disks that it sees.
  assert.equal(identity.reported("m2", {}), false);
  assert.equal(identity.reported("m2", { founded: { ...disks, m1: "disk-0" } }), false);
  assert.equal(identity.reported("m2", { sees: disks }), true);
});

test("an initial member whose disk was wiped after the bootstrap never votes again under its id", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    await group.settled();
    const others = three.filter((id) => id !== leader.id) as [string, string];
    const [wiped, behind] = others;
    await group.kill(behind);
    await propose(leader, "on two disks of three");
    await group.kill(leader.id);
    await group.kill(wiped);
    await group.format(wiped);
    // It and the one that missed the entry would be a majority that knows nothing of it.
    await group.open(wiped);
    await group.open(behind);
    await group.clock.sleep(3000);
    for (const { journal } of group.masters) assert.equal(journal.role, "standby");
    // The one that has it and the one that missed it are a majority.
    await group.open(leader.id);
    await proposeSomewhere(group, "after");
    assert.equal(group.master(wiped).machine.list.length, 0);
    const kept = group.master(behind).machine.list.map(({ text }) => text);
    assert.ok(kept.includes("on two disks of three"), kept.join());
  });
});

test("two wiped initial members do not bootstrap another cluster with the one that has data", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    await propose(leader, "data");
    await group.settled();
    for (const id of ["m1", "m2"]) {
      await group.kill(id);
      await group.format(id);
    }
    for (const id of ["m1", "m2"]) await group.open(id);
    await group.clock.sleep(3000);
    for (const { journal } of group.masters) assert.equal(journal.role, "standby");
  });
});

test("an initial member that was wiped while the others were still bootstrapping is accepted with its new disk", async () => {
  await withGroup(
    three,
    async (group) => {
      await group.open("m1");
      await group.open("m2");
      await group.clock.sleep(200);
      await group.kill("m2");
      await group.format("m2");
      await group.open("m2");
      await group.open("m3");
      await group.described();
      assert.equal(group.master("m1").journal.configuration.members["m2"]?.incarnation, "disk-4");
    },
    false,
  );
});

test("members that never met all initial members, but have a membership that names them, vote after a power failure of all", async () => {
  await withGroup(three, async (group) => {
    await group.described();
    await group.settled();
    await propose(await group.leader(), "before");
    for (const id of three) await group.kill(id, true);
    for (const id of ["m2", "m3"]) {
      const identity = await readIdentity(group.disk(id), "/journal");
      assert.ok(identity !== undefined);
      await writeIdentity(group.disk(id), "/journal", { ...identity, met: undefined });
      await group.open(id);
    }
    // Nothing on the disks says what was committed, and no leader can say it before they vote.
    for (const { machine } of group.masters) assert.equal(machine.applied.index, 0);
    await proposeSomewhere(group, "after");
  });
});
