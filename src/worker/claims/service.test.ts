import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { Liveness } from "../peers/liveness.ts";
import type { Members } from "../peers/members.ts";
import { ClaimService, claimServiceLimits } from "./service.ts";
import { claimLimits } from "./table.ts";
import { ClaimView } from "./view.ts";
import { type ClaimReply, type ClaimRequest, updateOf } from "./wire.ts";

const [self, a, b] = ["w0", "w1", "w2"] as unknown as readonly [WorkerId, WorkerId, WorkerId];
const file = { id: "7-1", sizeBytes: 400, blockSizeBytes: 10 } as unknown as FileDescriptor;

function request(by: WorkerId, known: Partial<ClaimReply>, more: Partial<ClaimRequest>): ClaimRequest {
  const { table = "", version = 0, claimsVersion = 0 } = known;
  return {
    ...{ by, workers: 1, skipped: [], table, version, claimsVersion, session: by, sequence: 1, madeMs: 0 },
    ...{ have: Buffer.alloc(5).toString("base64"), reading: [], arriving: [], lost: [], wanted: [], done: false },
    waitMs: 0,
    ...more,
  };
}

function openService() {
  const members = {
    ...{ self, version: 1, unchangedForMs: 60_000, place: () => undefined },
    peers: () => [a],
    address: () => "somewhere",
    coordinatorOrder: () => [self],
  } as unknown as Members;
  const clock = new ManualClock();
  const limits = { ...claimServiceLimits, table: claimLimits };
  const service = new ClaimService({ clock, members, limits, incarnation: "1", liveness: {} as Liveness });
  const { signal } = new AbortController();
  const ask = (asked: ClaimRequest): Promise<ClaimReply> => service.report(file, asked, signal);
  return { clock, service, ask };
}

test("an update wakes all long polls, except that of the worker whose report caused it", async () => {
  const { clock, service, ask } = openService();
  await ask(request(a, {}, {}));
  const known = await ask(request(b, {}, {}));
  const answered: WorkerId[] = [];
  const waits = [a, b].map((by) =>
    ask(request(by, known, { sequence: 2, waitMs: 300 })).then((reply) => {
      answered.push(by);
      return reply;
    }),
  );
  // It has fetched its first block, so some worker gets another claim.
  const [mine] = known.claims.find(([, , index]) => known.workers[index] === a) ?? assert.fail();
  const have = Buffer.alloc(5);
  have[mine >> 3] = 1 << (mine & 7);
  const update = await ask(request(a, known, { sequence: 3, have: have.toString("base64") }));
  assert.ok(update.version > known.version);
  assert.equal((await waits[1])?.version, update.version);
  assert.deepEqual(answered, [b]);
  await clock.advance(300);
  assert.equal((await waits[0])?.version, update.version);
  await service.close();
});

test("a file that was freed right after its load gets a new table, and a late worker joins the old one", async () => {
  const { service, ask } = openService();
  const finished = { sequence: 2, done: true, have: Buffer.alloc(5, 0xff).toString("base64") };
  const first = await ask(request(a, {}, {}));
  await ask(request(a, first, finished));
  assert.equal((await ask(request(b, {}, {}))).table, first.table);
  await ask(request(b, first, finished));
  const again = await ask(request(a, {}, { session: "second" }));
  assert.notEqual(again.table, first.table);
  assert.equal((await ask(request(b, {}, { session: "second" }))).table, again.table);
  await service.close();
});

test("the ring is sent again only if it has changed", async () => {
  const { service, ask } = openService();
  const alone = await ask(request(a, {}, {}));
  await ask(request(b, {}, {}));
  const known = await ask(request(a, alone, { sequence: 2 }));
  assert.deepEqual([known.ringSince, known.ring.toSorted()], [undefined, [a, b]]);
  const short = await ask(request(a, known, { sequence: 3 }));
  assert.deepEqual(short.ring, []);
  const view = new ClaimView(a);
  for (const reply of [known, short]) view.learn(reply.table, updateOf(reply, view));
  assert.deepEqual(view.participants, known.ring);
  assert.deepEqual((await ask(request(a, { ...known, table: "old" }, {}))).ring, known.ring);
  await service.close();
});
