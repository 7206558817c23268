import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { memoryOf, smallLayout } from "../../testing/fuse/mount-simulator.ts";
import { opcodes, SimKernel, words } from "../../testing/fuse/sim-kernel.ts";
import { decodeHeader, encodeHeader, type MountRecord, StateTables, stateBytes } from "./mount-state.ts";
import { errno, parseRequest } from "./protocol.ts";
import { RequestSlots } from "./request-slots.ts";
import { failRequests } from "./unserved.ts";

const newMemory = (layout = smallLayout) => memoryOf(Buffer.alloc(stateBytes(layout)));

test("the next server finds every row, also across compactions and in tables that it does not use", () => {
  const change = fc.tuple(fc.nat(8), fc.option(fc.string({ unit: "binary", size: "medium" })), fc.boolean());
  const check = (changes: [number, string | null, boolean][]): void => {
    const memory = newMemory();
    const expected = new Map<number, string>();
    new StateTables(memory, smallLayout).table("later").set("key", 1);
    let table = new StateTables(memory, smallLayout).table<number, string>("rows");
    for (const [key, value, restarts] of changes) {
      for (const target of [table, expected]) void (value === null ? target.delete(key) : target.set(key, value));
      if (restarts && key === 0) table = new StateTables(memory, smallLayout).table("rows");
    }
    const next = new StateTables(memory, smallLayout);
    assert.deepEqual([next.table("rows").rows, next.table("later").rows.get("key")], [expected, 1]);
  };
  fc.assert(fc.property(fc.array(change, { minLength: 100, maxLength: 200 }), check), { seed: 37, numRuns: 20 });
});

test("a full state refuses new rows, and takes them again after a deletion", () => {
  const table = new StateTables(newMemory(), smallLayout).table<number, string>("rows");
  const row = "x".repeat(10_000);
  assert.throws(() => Array.from({ length: 20 }, (_, key) => table.set(key, row)), { errno: "ENFILE" });
  table.delete(0);
  table.set(0, row);
});

test("the state of another format is refused with a remedy", () => {
  const header = encodeHeader({ id: "é", options: {} } as MountRecord);
  assert.deepEqual(decodeHeader(header), { id: "é", options: {} });
  assert.equal(header.readUInt32LE(8), 1, "release 0.3.0 can serve a read-only mount");
  header.writeUInt32LE(3, 8);
  assert.throws(() => decodeHeader(header), { code: "unsupported", message: /format 3.*mount it again/ });
});

test("without a server, waiting calls fail and bookkeeping is left to the next server", async () => {
  const layout = { ...smallLayout, requestsMax: 128 };
  const [memory, kernel] = [newMemory(layout), new SimKernel()];
  const calls = [opcodes.read, opcodes.getattr].map((opcode) => kernel.call(opcode, 1, words(1, 0, 1)));
  new RequestSlots(memory, layout).receive(kernel.device());
  kernel.send(opcodes.release, 1, words(1));
  kernel.send(opcodes.forget, 2, words(1));
  failRequests(kernel.device(), memory, layout);
  assert.deepEqual(await Promise.all(calls), [errno.EIO, errno.EIO]);
  const next = new RequestSlots(memory, layout);
  assert.deepEqual(
    new Set(next.inherited.map((slot) => parseRequest(next.buffer(slot))?.op)),
    new Set(["forget", "release"]),
  );
});
