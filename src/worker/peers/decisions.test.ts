import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { Slots } from "../../base/slots.ts";
import { loadPriority, readerPriority } from "../../base/urgency.ts";
import type { Holding } from "../../base/worker-messages.ts";
import { Crc32c } from "../../io/hash/crc32c.ts";
import { ChangeSet } from "../cache/change-set.ts";
import { chooseSource, takesItselfForOwner } from "./source-choice.ts";

const ids = (...names: string[]): WorkerId[] => names as WorkerId[];

test("the first live worker of the order is asked, and only the first reads the origin", () => {
  const ask = (self: string, avoid: string[] = [], originOnly = false) =>
    chooseSource({ self: self as WorkerId, order: ids("a", "b", "c"), avoid: new Set(ids(...avoid)), originOnly });
  assert.deepEqual(ask("a"), { kind: "origin", firstOwner: true });
  assert.deepEqual(ask("b"), { kind: "peer", worker: "a", skipped: [] });
  assert.deepEqual(ask("c", ["a"]), { kind: "peer", worker: "b", skipped: ["a"] });
  assert.deepEqual(ask("b", ["a"]), { kind: "origin", firstOwner: false });
  assert.deepEqual(ask("new", ["a", "b", "c"]), { kind: "origin", firstOwner: false });
  assert.deepEqual(ask("c", [], true), { kind: "origin", firstOwner: true });
});

test("a worker takes itself for the owner only when all before it are named as unreachable", () => {
  const order = ids("a", "b", "c");
  assert.ok(takesItselfForOwner("a" as WorkerId, order, new Set()));
  assert.ok(!takesItselfForOwner("b" as WorkerId, order, new Set()));
  assert.ok(takesItselfForOwner("b" as WorkerId, order, new Set(ids("a"))));
  assert.ok(!takesItselfForOwner("c" as WorkerId, order, new Set(ids("b"))));
  assert.ok(takesItselfForOwner("alone" as WorkerId, [], new Set()));
});

test("a waiting reader goes before load jobs, urgent ones before others, equals in their order", async () => {
  const slots = new Slots({ name: "tests", limit: 1, waitersMax: 4 });
  const gate = Promise.withResolvers<void>();
  const ran: string[] = [];
  const first = slots.run({}, () => gate.promise);
  const cancel = new AbortController();
  const late = (name: string, priority: number, signal?: AbortSignal) =>
    slots.run({ priority: () => priority, signal }, async () => void ran.push(name));
  const work = [
    late("load 0", loadPriority(0)),
    late("load 9", loadPriority(9)),
    late("reader", readerPriority),
    late("cancelled", readerPriority, cancel.signal).catch(() => {}),
  ];
  await assert.rejects(late("too many", readerPriority), /in use/);
  cancel.abort(new Error("no longer"));
  gate.resolve();
  await Promise.all([first, ...work]);
  assert.deepEqual(ran, ["reader", "load 9", "load 0"]);
  assert.equal(slots.takenCount, 0);
});

test("changes of a version are merged into one entry, and a block that was added and removed is reported removed", () => {
  const id = "5-1" as FileVersionId;
  let held: Holding | undefined = {
    id,
    blockCount: 2000,
    bitmap: new Uint8Array(250),
    complete: false,
    originBytes: 7,
  };
  const changes = new ChangeSet(() => held);
  changes.note(id, { added: 1 as BlockIndex });
  changes.note(id, { added: 2 as BlockIndex });
  changes.note(id, { removed: 1 as BlockIndex });
  assert.deepEqual(changes.take(10), [
    { id, blockCount: 2000, complete: false, originBytes: 7, added: [2], removed: [1] },
  ]);
  assert.ok(changes.isEmpty);
  for (let block = 0; block < 1000; block++) changes.note(id, { added: block as BlockIndex });
  assert.deepEqual(changes.take(10), [held]);
  changes.noteGone(id);
  held = undefined;
  assert.equal(changes.take(10)[0]?.gone, true);
});

test("CRC-32C gives the check values of RFC 3720, however the bytes are cut", () => {
  const of = (bytes: Uint8Array): string => {
    const crc = new Crc32c();
    crc.update(bytes);
    return crc.hex();
  };
  assert.equal(of(Buffer.from("123456789")), "e3069283");
  assert.equal(of(new Uint8Array(32)), "8a9136aa");
  assert.equal(of(new Uint8Array(32).fill(255)), "62a8ab43");
  const random = new Random(3);
  const bytes = random.bytes(1000);
  const parts = new Crc32c();
  for (let at = 0; at < bytes.length;) {
    const length = random.between(1, 50);
    parts.update(bytes.subarray(at, at + length));
    at += length;
  }
  assert.equal(parts.hex(), of(bytes));
});
