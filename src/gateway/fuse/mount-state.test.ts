import assert from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { memoryOf, smallLayout } from "../../testing/fuse/mount-simulator.ts";
import { opcodes, SimKernel, texts, words, writeBody } from "../../testing/fuse/sim-kernel.ts";
import { testSeed } from "../../testing/seed.ts";
import { decodeHeader, encodeHeader, type MountRecord, StateTables, stateBytes } from "./mount-state.ts";
import { errno, parseRequest, type Request, transferBytesMax } from "./protocol.ts";
import { emptyReply, seal } from "./replies.ts";
import { RequestSlots } from "./request-slots.ts";
import { EndingProcesses, failedWrites, failRequests } from "./unserved.ts";

const newMemory = (layout = smallLayout) => memoryOf(Buffer.alloc(stateBytes(layout)));

test("the next server finds every row, also across compactions and in tables that it does not use", async () => {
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
  await fc.assert(fc.property(fc.array(change, { minLength: 100, maxLength: 200 }), check), {
    seed: testSeed(37),
    numRuns: 20,
  });
});

test("the next server sees all changes of a transaction, or none", () => {
  const memory = newMemory();
  const state = new StateTables(memory, smallLayout);
  const table = state.table<number, string>("rows");
  const seen = (): number => new StateTables(memory, smallLayout).table("rows").rows.size;
  // Each is larger than the growth after which the log is compacted.
  for (let round = 0; round < 5; round++) {
    state.atomically(() => {
      for (let i = 0; i < 4; i++) table.set(4 * round + i, "x".repeat(1000));
      assert.equal(seen(), 4 * round);
    });
    assert.equal(seen(), 4 * round + 4);
  }
});

test("large writes wait in the kernel while all large slots are in use", () => {
  const layout = { ...smallLayout, largeWritesMax: 2 };
  const [memory, kernel] = [newMemory(layout), new SimKernel()];
  const sizes = [1, 2, transferBytesMax, 3, 9000, 9001];
  for (const size of sizes) kernel.send(opcodes.write, 2, writeBody(1, 0, Buffer.alloc(size, size)));
  const [slots, device] = [new RequestSlots(memory, layout), kernel.device()];
  assert.equal(sizes.map(() => slots.receive(device)).at(-1), "full");
  const next = new RequestSlots(memory, layout);
  assert.deepEqual(
    next.inherited.map((slot) => (parseRequest(next.buffer(slot)) as Request<"write">).bytes),
    sizes.slice(0, -1).map((size) => Buffer.alloc(size, size)),
  );
});

test("without a server, a change that was made gets its stored reply, and a failed write is recorded", async () => {
  const layout = { ...smallLayout, largeWritesMax: 2 };
  const [memory, kernel] = [newMemory(layout), new SimKernel()];
  const removed = kernel.call(opcodes.unlink, 1, texts("name"));
  const dead = new RequestSlots(memory, layout);
  dead.keepReply(dead.receive(kernel.device()) as number, seal(emptyReply(), kernel.lastUnique));
  const written = kernel.call(opcodes.write, 7, writeBody(1, 0, Buffer.alloc(1)));
  failRequests(kernel.device(), memory, layout);
  assert.deepEqual([await removed, await written], [Buffer.alloc(0), errno.EIO]);
  assert.deepEqual([...failedWrites(new StateTables(memory, layout)).rows.keys()], [7]);
});

test("without a server, processes that end are released, and all other calls are left to the next server", () => {
  const layout = { ...smallLayout, requestsMax: 128, largeWritesMax: 2 };
  const [memory, kernel] = [newMemory(layout), new SimKernel()];
  const [killed, exiting, healthy, unknown] = [1, 2, 3, 0];
  const replies = new Map<number, unknown>();
  for (const pid of [killed, exiting, healthy, unknown]) {
    kernel.pid = pid;
    void kernel.call(opcodes.flush, 10 + pid, words(1, 0, 1), (reply) => replies.set(pid, reply));
  }
  kernel.send(opcodes.interrupt, 0, words(Number(kernel.lastUnique)));
  const describeThread = (id: number) => ({ isDying: id === killed, isExiting: id === exiting });
  const ending = new EndingProcesses({ device: kernel.device(), isWritable: true, exitMs: 10, describeThread, layout });
  assert.deepEqual(
    [ending.release(memory, 0), ending.release(memory, 9), [...replies.keys()]],
    [true, false, [killed]],
  );
  ending.release(memory, 10);
  assert.deepEqual(replies, new Map([killed, exiting, unknown].map((pid) => [pid, errno.EINTR])));
  const failed = [...failedWrites(new StateTables(memory, layout)).rows.keys()];
  assert.deepEqual(failed, [10 + unknown], "only a process that lives on has seen its error");
  const next = new RequestSlots(memory, layout);
  const [first = -1] = next.inherited;
  assert.deepEqual([parseRequest(next.buffer(first))?.pid, next.isUnstarted(first)], [healthy, true]);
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
  assert.equal(header.readUInt32LE(8), 1, "the format of a read-only mount");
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
