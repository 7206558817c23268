import assert from "node:assert/strict";
import { test } from "node:test";
import { isHeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import { configurationOf, describeConfiguration } from "../../raft/membership.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { propose, proposeSomewhere, standbyOf, three, withGroup } from "../../testing/memory/running-raft-group.ts";
import type { PeerIdentity } from "../peers/peers.ts";
import { RaftIdentity } from "./identity.ts";

async function codeOf(promise: Promise<unknown>): Promise<string | undefined> {
  return promise.then(
    () => undefined,
    (error: unknown) => (isHeadpondError(error) ? error.code : String(error)),
  );
}

test("one master grows to three: each joins as a learner, catches up, and votes", async () => {
  await withGroup(["m1"], async (group) => {
    const first = await group.described();
    for (let n = 0; n < 200; n++) await propose(first, `early ${n} ${"x".repeat(300)}`);
    // The entries that the new members need are compacted, so they start with a snapshot.
    await first.journal.checkpoint();
    for (let n = 0; n < 200; n++) await propose(first, `later ${n} ${"x".repeat(300)}`);
    await first.journal.checkpoint();
    assert.ok(first.journal.status().firstIndex > 1);
    const { cluster } = first.journal;
    for (const id of ["m2", "m3"]) {
      await group.format(id, { joins: true });
      await group.open(id);
      await cluster.changeMembers({ kind: "add", id, address: `${id}:1` });
      await cluster.changeMembers({ kind: "promote", id });
    }
    assert.equal(describeConfiguration(first.journal.configuration), "(m1 m2 m3)");
    await group.described();
    await group.settled();
    const members = first.journal.cluster.members();
    assert.deepEqual(
      members.map(({ id, voter, leader, reachable, rpc }) => [id, voter, leader, reachable, rpc]),
      three.map((id) => [id, true, id === "m1", true, `${id}:7070`]),
    );
    // They are enough without the first.
    await group.kill("m1");
    await proposeSomewhere(group, "without the first");
    await group.open("m1");
    await group.settled();
    assert.deepEqual(group.master("m3").machine.list, group.master("m1").machine.list);
  });
});

test("a master that is dead with its disk is replaced by a new one under a new name", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const dead = standbyOf(group, leader).id;
    await group.kill(dead);
    await group.format("m4", { joins: true });
    await group.open("m4");
    const { cluster } = leader.journal;
    await cluster.changeMembers({ kind: "add", id: "m4", address: "m4:1" });
    await cluster.changeMembers({ kind: "promote", id: "m4" });
    await cluster.changeMembers({ kind: "remove", id: dead });
    const voters = [...three.filter((id) => id !== dead), "m4"];
    assert.deepEqual(leader.journal.configuration.voters, voters);
    await propose(leader, "with the new one");
    await group.described();
    await group.settled();
    assert.deepEqual(group.master("m4").machine.list, leader.machine.list);
  });
});

test("a removed master's id cannot be reused by another disk, unless that master never started", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const { cluster } = leader.journal;
    const gone = standbyOf(group, leader).id;
    await group.kill(gone);
    await cluster.changeMembers({ kind: "remove", id: gone });
    await cluster.changeMembers({ kind: "add", id: "m9", address: "m9:1" });
    await cluster.changeMembers({ kind: "remove", id: "m9" });
    assert.deepEqual(cluster.removed?.(), [gone]);
    // Also the next leader knows, and a master that came later.
    await group.format("m4", { joins: true });
    await group.open("m4");
    await cluster.changeMembers({ kind: "add", id: "m4", address: "m4:1" });
    await cluster.changeMembers({ kind: "promote", id: "m4" });
    await group.settled();
    assert.deepEqual(group.master("m4").journal.cluster.removed?.(), [gone]);
    await group.format(gone);
    const wiped = await group.open(gone);
    await group.until("it is refused", 5000, () => wiped.refusals.length > 0);
    for (const reason of wiped.refusals) assert.match(reason, /was removed .* new master.id and --join HOST:PORT$/);
  });
});

test("a master that was removed may come back with the disk that it had", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const { cluster } = leader.journal;
    const { id } = standbyOf(group, leader);
    await cluster.changeMembers({ kind: "remove", id });
    await propose(leader, "without it");
    await cluster.changeMembers({ kind: "add", id, address: `${id}:1` });
    await cluster.changeMembers({ kind: "promote", id });
    assert.deepEqual(cluster.removed?.(), []);
    await group.settled();
    assert.deepEqual(group.master(id).machine.list, leader.machine.list);
  });
});

test("a live voter is not removed if the remaining voters could not commit the change, but a dead one is", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const [dead, alive] = three.filter((id) => id !== leader.id) as [string, string];
    await group.kill(dead);
    const { cluster } = leader.journal;
    await group.until("the leader misses it", 5000, () =>
      cluster.members().some(({ id, reachable }) => id === dead && !reachable) ? true : undefined,
    );
    for (const id of [alive, leader.id]) {
      await assert.rejects(
        cluster.changeMembers({ kind: "remove", id }),
        new RegExp(`no majority .*${dead} cannot be reached`),
      );
    }
    await propose(leader, "it leads on");
    await cluster.changeMembers({ kind: "remove", id: dead });
    assert.deepEqual(leader.journal.configuration.voters, [alive, leader.id].sort());
  });
});

test("a voter that has just gone silent does not count, although its connection is open", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const [silent, alive] = three.filter((id) => id !== leader.id) as [string, string];
    group.network.isolate(silent);
    const { cluster } = leader.journal;
    await assert.rejects(cluster.changeMembers({ kind: "remove", id: alive }), /no majority/);
    assert.deepEqual(leader.journal.configuration.voters, three);
  });
});

test("a leader that is removed finishes the change, and another one leads", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    await leader.journal.cluster.changeMembers({ kind: "remove", id: leader.id });
    const next = await group.until("another leader", 5000, () =>
      group.masters.find(({ id, journal }) => id !== leader.id && journal.role === "leader"),
    );
    assert.equal(next.journal.configuration.voters.length, 2);
    assert.equal(leader.journal.role, "standby");
    await propose(next, "without it");
  });
});

test("leadership is handed over on demand, to the one that was named or to the best", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const target = standbyOf(group, leader);
    await leader.journal.cluster.transferLeadership(target.id);
    assert.equal((await group.leader()).id, target.id);
    await propose(target, "under the new one");
    await target.journal.cluster.transferLeadership(undefined);
    assert.notEqual((await group.leader()).id, target.id);
  });
});

test("a transfer to a stalled master ends soon, and a master that is removed then is still notified", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const hung = standbyOf(group, leader);
    await group.settled();
    await group.kill(hung.id);
    const startMs = group.clock.monotonicMs();
    await assert.rejects(leader.journal.cluster.transferLeadership(hung.id), { code: "timeout", retryable: false });
    assert.ok(group.clock.monotonicMs() - startMs < 1000);
    await propose(leader, "it leads on");
    await leader.journal.cluster.changeMembers({ kind: "remove", id: hung.id });
    const back = await group.open(hung.id);
    await group.until("it is refused", 5000, () => back.refusals.some((reason) => /it was removed/.test(reason)));
  });
});

test("a leader that closes transfers leadership at once", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    await group.close(leader.id);
    // No election timeout had to pass.
    const startMs = group.clock.monotonicMs();
    await group.leader();
    assert.ok(group.clock.monotonicMs() - startMs < 50);
  });
});

test("an impossible change is refused with the reason", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const standby = standbyOf(group, leader);
    const led = leader.journal.cluster;
    assert.equal(await codeOf(led.changeMembers({ kind: "remove", id: "m9" })), "invalid");
    assert.equal(await codeOf(led.changeMembers({ kind: "promote", id: "m9" })), "invalid");
    assert.equal(await codeOf(led.changeMembers({ kind: "add", id: "m9", address: "nowhere" })), "invalid");
    assert.equal(await codeOf(led.transferLeadership("m9")), "invalid");
    const { cluster } = standby.journal;
    assert.equal(await codeOf(cluster.changeMembers({ kind: "remove", id: "m1" })), "not-leader");
    assert.equal(await codeOf(cluster.transferLeadership(undefined)), "not-leader");
    assert.equal(await codeOf(standby.journal.propose(new TextEncoder().encode("no"))), "not-leader");
    // An absent learner does not catch up, and the caller can give up.
    await led.changeMembers({ kind: "add", id: "m9", address: "m9:1" });
    for (let n = 0; n < 1100; n++) await propose(leader, `${n}`);
    const giveUp = new AbortController();
    const promoted = led.changeMembers({ kind: "promote", id: "m9" }, giveUp.signal);
    await group.clock.sleep(500);
    giveUp.abort(new Error("given up"));
    await assert.rejects(promoted, /given up/);
    assert.deepEqual(leader.journal.configuration.learners, ["m9"]);
  });
});

test("a master with another cluster's data, or under another's name, is refused with the reason", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const standby = standbyOf(group, leader);
    await group.kill(standby.id);
    await group.format(standby.id);
    const stranger = await group.open(standby.id);
    await group.until("it is refused", 2000, () => stranger.refusals.some((reason) => /another disk/.test(reason)));
    await propose(leader, "without it");
    assert.equal(stranger.machine.list.length, 0);
  });
});

test("only a master that returns with another disk is asked to empty it, not one dialled at a wrong address", () => {
  const file = { id: "m1", incarnation: "disk-1", founders: undefined, met: { m2: "disk-2" } };
  const clusterId = "ours" as ClusterId;
  const identity = new RaftIdentity({ disk: new MemoryDisk(), directory: "/", clusterId, file, address: undefined });
  const refused = (peer: Partial<PeerIdentity>): string =>
    identity.refuses({ clusterId, id: "m2", incarnation: "disk-2", ...peer }, configurationOf(["m1", "m2"])) ?? "";
  assert.equal(refused({}), "");
  assert.match(refused({ incarnation: "disk-3" }), /empty its directory.*--replace m2/);
  for (const peer of [{ clusterId: "theirs" as ClusterId }, { id: "m1", incarnation: "disk-1" }, { id: "m1" }]) {
    assert.match(refused(peer), /check|own master.id/);
    assert.doesNotMatch(refused(peer), /empty|erase/);
  }
});

test("a learner that was never reached is not promoted, however short the log is", async () => {
  await withGroup(["m1"], async (group) => {
    const leader = await group.leader();
    const { cluster } = leader.journal;
    await cluster.changeMembers({ kind: "add", id: "m2", address: "m2:1" });
    const giveUp = new AbortController();
    const promoted = cluster.changeMembers({ kind: "promote", id: "m2" }, giveUp.signal);
    await group.clock.sleep(500);
    giveUp.abort(new Error("given up"));
    await assert.rejects(promoted, /given up/);
    assert.deepEqual(leader.journal.configuration.learners, ["m2"]);
    // As a voter it would be missing forever, because it does not know yet that it may vote.
    await group.kill("m1", true);
    await group.open("m1");
    await proposeSomewhere(group, "alone");
  });
});

test("a learner that is removed while it is waited for does not become a voter", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const { cluster } = leader.journal;
    await cluster.changeMembers({ kind: "add", id: "m9", address: "m9:1" });
    const promoted = codeOf(cluster.changeMembers({ kind: "promote", id: "m9" }));
    await group.clock.sleep(100);
    await cluster.changeMembers({ kind: "remove", id: "m9" });
    assert.equal(await promoted, "invalid");
    assert.equal(describeConfiguration(leader.journal.configuration), "(m1 m2 m3)");
  });
});

test("a master that was removed while it was away is notified on its return, by the leader alone", async () => {
  await withGroup(three, async (group) => {
    const leader = await group.described();
    const gone = standbyOf(group, leader);
    await group.kill(gone.id);
    await leader.journal.cluster.changeMembers({ kind: "remove", id: gone.id });
    await propose(leader, "without it");
    const back = await group.open(gone.id);
    await group.until("it is refused", 5000, () => back.refusals.length > 0);
    assert.deepEqual(back.refusals, [
      `${gone.id} is no member of this cluster any more, it was removed: stop it, and erase its directory`,
    ]);
    assert.ok(back.machine.list.every(({ text }) => text !== "without it"));
  });
});
