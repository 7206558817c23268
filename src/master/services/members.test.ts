import assert from "node:assert/strict";
import { test } from "node:test";
import { isHeadpondError } from "../../base/errors.ts";
import type { ClusterId, MasterId } from "../../base/ids.ts";
import { NodeClock } from "../../io/node-clock.ts";
import type { JournalCluster, JournalMember, MemberChange } from "../../journal/journal.ts";
import type { Leadership } from "../leader/leadership.ts";
import { MemberService } from "./members.ts";

const { signal } = new AbortController();

function member(id: string, fields: Partial<JournalMember> = {}): JournalMember {
  return {
    id,
    address: `${id}:7072`,
    rpc: `${id}:7070`,
    http: `${id}:7071`,
    voter: true,
    leader: id === "m1",
    appliedIndex: 90,
    digestIndex: undefined,
    digest: undefined,
    reachable: true,
    featureLevel: 19,
    ...fields,
  };
}

/** The members as the leader, m1, sees them. */
function service(
  members: readonly JournalMember[] | undefined,
  removed: readonly string[] = [],
): { members: MemberService; changes: MemberChange[]; transfers: (string | undefined)[] } {
  const changes: MemberChange[] = [];
  const transfers: (string | undefined)[] = [];
  const cluster: JournalCluster | undefined =
    members === undefined
      ? undefined
      : {
          members: () => members,
          removed: () => removed,
          onMembersChange: () => {},
          changeMembers: async (change) => void changes.push(change),
          transferLeadership: async (id) => void transfers.push(id),
          freshnessMs: () => 0,
        };
  const leadership = {
    namespace: { applied: { index: 100, term: 3 }, digest: () => "abcd" },
    journal: { role: "leader", status: () => ({ role: "leader", commitIndex: 100 }), health: () => undefined, cluster },
  } as unknown as Leadership;
  const addresses = (): { rpc: string; http: string } => ({ rpc: "own:7070", http: "own:7071" });
  const id = "m1" as MasterId;
  const clusterId = "c" as ClusterId;
  const clocks = { problemOf: () => undefined, ownProblem: undefined };
  const common = {
    leadership,
    clusterId,
    id,
    clock: new NodeClock(),
    clocks,
    addresses,
    trouble: () => undefined,
    declaredDigest: () => undefined,
    workerStorageProblem: () => undefined,
  };
  return { members: new MemberService(common), changes, transfers };
}

const code = (wanted: string) => (error: unknown) => isHeadpondError(error, wanted as "invalid");

test("a master reports its own status directly, and that of the others from their reports", () => {
  const { members } = service([
    member("m1", { appliedIndex: 1 }),
    member("m2", { digest: "ffff", digestIndex: 80 }),
    member("m3", { voter: false, rpc: undefined, http: undefined, appliedIndex: undefined, reachable: false }),
  ]);
  assert.deepEqual(members.members(), {
    clusterId: "c",
    commitIndex: 100,
    removed: [],
    members: [
      {
        id: "m1",
        address: "own:7070",
        role: "leader",
        appliedIndex: 100,
        digest: "abcd",
        digestIndex: 100,
        lagEntries: 0,
        voter: true,
        journalAddress: "m1:7072",
        http: "own:7071",
        reachable: true,
      },
      {
        id: "m2",
        address: "m2:7070",
        role: "standby",
        appliedIndex: 90,
        digest: "ffff",
        digestIndex: 80,
        lagEntries: 10,
        voter: true,
        journalAddress: "m2:7072",
        http: "m2:7071",
        reachable: true,
      },
      {
        id: "m3",
        address: "m3:7072",
        role: "standby",
        appliedIndex: 0,
        digest: "",
        lagEntries: 100,
        voter: false,
        journalAddress: "m3:7072",
        reachable: false,
      },
    ],
  });
});

test("membership requests are idempotent", async () => {
  const { members, changes } = service([member("m1"), member("m2")]);
  assert.deepEqual(await members.addMember({ id: "m2", address: "m2:7072" }, signal), { changed: false });
  assert.deepEqual(await members.promoteMember({ id: "m2" }, signal), { changed: false });
  assert.deepEqual(await members.removeMember({ id: "m7" }, signal), { changed: false });
  assert.deepEqual(changes, []);
  assert.deepEqual(await members.addMember({ id: "m3", address: "h3:7072" }, signal), { changed: true });
  assert.deepEqual(changes, [{ kind: "add", id: "m3", address: "h3:7072" }]);
});

test("an id that another disk has, a wrong address and an unknown member are refused", async () => {
  const { members, changes } = service([member("m1"), member("m2")]);
  await assert.rejects(members.addMember({ id: "m2", address: "elsewhere:7072" }, signal), code("already-exists"));
  await assert.rejects(members.addMember({ id: "m 3", address: "h3:7072" }, signal), code("invalid"));
  await assert.rejects(members.addMember({ id: "m3", address: "h3" }, signal), code("invalid"));
  for (const address of [":7072", "0.0.0.0:7072", "[::]:7072", "h3:0"]) {
    await assert.rejects(members.addMember({ id: "m3", address }, signal), /by which other masters reach it/);
  }
  await assert.rejects(members.addMember({ id: "m3", address: "m2:7072" }, signal), /m2:7072 is the address of m2/);
  await assert.rejects(members.promoteMember({ id: "m9" }, signal), /the members are m1, m2/);
  assert.deepEqual(changes, []);
});

test("a mistyped member that never connected must be removed first, whether its id or its address was wrong", async () => {
  const { members } = service([member("m1"), member("m7", { reachable: false, awaited: true })]);
  const remedy = /`headpond cluster remove m7`, then add/;
  await assert.rejects(members.addMember({ id: "m7", address: "h7:7072" }, signal), remedy);
  await assert.rejects(members.addMember({ id: "m4", address: "m7:7072" }, signal), remedy);
  const row = members.members().members.find(({ id }) => id === "m7");
  assert.match(row?.problems?.join() ?? "", /never joined: .*`headpond cluster remove m7`/);
});

test("a refused master is reported with the reason, until it can be reached", async () => {
  const refused = member("m2", { reachable: false, refused: "m2 has another disk" });
  const { members } = service([member("m1"), refused, member("m3", { refused: "long ago" })]);
  const [, second, third] = members.members().members;
  assert.deepEqual([second?.notReady, third?.notReady], ["m2 has another disk", undefined]);
});

test("the id of a removed master is refused, and listed with the members", async () => {
  const { members, changes } = service([member("m1")], ["m2"]);
  const again = members.addMember({ id: "m2", address: "h2:7072" }, signal);
  await assert.rejects(again, /m2 was removed, and ids are not used again: .*new master.id/);
  assert.deepEqual([changes, members.members().removed], [[], ["m2"]]);
});

test("a removal that leaves no live majority is refused, but a dead member can be removed", async () => {
  const { members, changes } = service([member("m1"), member("m2"), member("m3", { reachable: false })]);
  await assert.rejects(
    members.removeMember({ id: "m2" }, signal),
    /no majority would be reachable: m3 cannot be reached/,
  );
  await assert.rejects(members.removeMember({ id: "m1" }, signal), /no majority would be reachable/);
  await members.removeMember({ id: "m3" }, signal);
  assert.deepEqual(changes, [{ kind: "remove", id: "m3" }]);
  await assert.rejects(service([member("m1")]).members.removeMember({ id: "m1" }, signal), /the only voter/);
});

test("leadership goes to voters only", async () => {
  const { members, transfers } = service([member("m1"), member("m2"), member("m3", { voter: false })]);
  await assert.rejects(members.transferLeadership({ id: "m3" }, signal), /m3 is a learner: promote it first/);
  await members.transferLeadership({}, signal);
  await members.transferLeadership({ id: "m2" }, signal);
  assert.deepEqual(transfers, [undefined, "m2"]);
  const alone = service([member("m1"), member("m2", { voter: false })]);
  await assert.rejects(alone.members.transferLeadership({}, signal), /no other voter/);
});

test("a cluster with a single-master journal explains how to add masters", async () => {
  const local = service(undefined);
  await assert.rejects(local.members.addMember({ id: "m2", address: "h:1" }, signal), /journal migrate --to raft/);
  assert.equal(local.members.members().members.length, 1);
});
