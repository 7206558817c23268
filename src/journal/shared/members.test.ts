import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryElections } from "../../testing/memory/memory-election.ts";
import { SharedMembers } from "./members.ts";

async function threeMasters() {
  const elections = new MemoryElections();
  const epochs: Record<string, number> = {};
  const leading = new Set<string>();
  const join = async (id: string) => {
    const election = elections.join(id);
    await election.start();
    const members = new SharedMembers({
      id,
      election,
      clock: new ManualClock(),
      timeoutMs: 1000,
      isLeading: () => leading.has(id),
      epoch: () => epochs[id] ?? 0,
      own: () => ({ appliedIndex: 0 }),
    });
    return { election, members };
  };
  const [m1, m2, m3] = [await join("m1"), await join("m2"), await join("m3")];
  return { m1, m2, m3, epochs, leading };
}

test("an elected master is not the leader until it announces it", async () => {
  const { m1, m2, m3 } = await threeMasters();
  assert.equal(m1.election.view.shouldLead, true);
  assert.deepEqual([m2.members.leaderId, m3.members.leaderId], [undefined, undefined]);
  m1.election.announce(1);
  assert.deepEqual([m2.members.leaderId, m3.members.leaderId], ["m1", "m1"]);
});

test("the leader of an ended epoch is not followed", async () => {
  const { m1, m2, m3, epochs } = await threeMasters();
  m1.election.announce(1);
  // It has read of a later epoch in the log.
  epochs["m3"] = 2;
  assert.deepEqual([m2.members.leaderId, m3.members.leaderId], ["m1", undefined]);
});

test("a leader that hands over redirects no client to itself", async () => {
  const { m1, m2, leading } = await threeMasters();
  leading.add("m1");
  m1.election.announce(1);
  assert.equal(m1.members.notLeader().details?.["leader"], undefined);
  assert.equal(m2.members.notLeader().details?.["leader"], "m1:7070");
});

test("a master without an update from the election service knows only itself", async () => {
  const elections = new MemoryElections();
  elections.isReachable = false;
  const election = elections.join("m1");
  const own = () => ({ appliedIndex: 7 });
  const options = { election, clock: new ManualClock(), timeoutMs: 1000, isLeading: () => false, epoch: () => 0, own };
  const [row, ...others] = new SharedMembers({ id: "m1", ...options }).members();
  assert.deepEqual([row?.id, row?.appliedIndex, row?.reachable, others], ["m1", 7, true, []]);
});
