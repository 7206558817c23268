/** Two copies of one file after a drive's fault, on the simulated worker in virtual time. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { BlockCache } from "../../worker/cache/block-cache.ts";
import { ModelFiles } from "../../worker/files/model-files.ts";
import { contentOf, type Version } from "./exports-node.ts";
import { ExportsSimulator } from "./exports-simulator.ts";

async function opened(seed = 1) {
  const simulator = new ExportsSimulator({ BlockCache, ModelFiles }, seed);
  await simulator.finish("the worker's start", simulator.node.open());
  const { machine, node } = simulator;
  const [first = assert.fail()] = machine.versions;
  for (const file of first.files.values())
    (await simulator.finish("an admission", node.cache.open(file, node.cache.directories[0]))).protect();
  await simulator.finish("a load", node.load(first));
  for (const { id } of first.files.values()) node.cache.get(id)?.unprotect();
  await simulator.pass(5000);
  return { simulator, machine, node, first };
}

/** Two versions share `2.bin`. The second has started while the drive of the first hung, and both engines still run. */
async function afterHang(seed?: number) {
  const { simulator, machine, node, first } = await opened(seed);
  const own = machine.versions[1] ?? assert.fail();
  const second: Version = { ...own, files: new Map(own.files).set("2.bin", first.files.get("2.bin") ?? assert.fail()) };
  machine.versions[1] = second;
  await simulator.finish("the first start", simulator.start(first, { maps: false }));
  machine.hungUntilMs.set("/a", node.clock.wallMs() + 100_000);
  await simulator.pass(60_000);
  await simulator.finish("the second start", simulator.start(second, { maps: false }));
  await simulator.pass(120_000);
  return { simulator, machine, node, first, second };
}

test("after a hang, two versions that share a file start in turn", async () => {
  const { simulator, first, second } = await afterHang();
  for (const version of [first, second, first]) await simulator.finish("a start", simulator.start(version));
});

for (const [clients, how] of [
  ["a version", {}],
  ["long leases", { isLong: true }],
  ["a directory", { waitsFirst: true }],
] as const) {
  test(`after a hang, two versions that share a file start at once (${clients})`, async () => {
    const failures: string[] = [];
    for (let seed = 1; seed <= 4; seed++) {
      const { simulator, node, first, second } = await afterHang(seed);
      const starts = [first, second, first, second, first, second].map(async (each, i) => {
        await node.clock.sleep(i * (seed % 4));
        return simulator.start(each, how);
      });
      const ends = await simulator.finish("the starts", Promise.allSettled(starts));
      for (const [i, end] of ends.entries()) if (end.status === "rejected") failures.push(`${i % 2}: ${end.reason}`);
    }
    assert.deepEqual([...new Set(failures)], []);
  });
}

test("after a hang, a start does not keep a client that waits for a directory from another version that shares a file", async () => {
  const { simulator, first, second } = await afterHang();
  await simulator.finish("a start", simulator.start(first));
  await simulator.pass(60_000);
  await simulator.finish("the waiting client's start", simulator.start(second, { waitsFirst: true }));
});

test("a file that was pinned during a hang stays pinned after a start", async () => {
  const { simulator, node, first } = await afterHang();
  const { id } = first.files.get("2.bin") ?? assert.fail();
  node.cache.get(id)?.setPinned(true);
  await simulator.pass(5000);
  await simulator.finish("a start", simulator.start(first));
  assert.equal(node.cache.get(id)?.isPinned, true);
});

test("an engine whose lease has outlived a reboot keeps its files when its drive returns during a fetch", async () => {
  const { simulator, machine, first } = await opened();
  const { directory } = await simulator.finish("a start", simulator.start(first, { isLong: true }));
  await simulator.pass(30_000);
  await simulator.restart("power cut");
  await simulator.pass(30_000);
  const { cache, clock } = simulator.node;
  assert.ok(machine.disk.nodeAt(`${directory}/1.bin`), "after the reboot");
  const descriptor = first.files.get("1.bin") ?? assert.fail();
  cache.directories[0]?.fail(new Error("a fault"));
  const partial = await simulator.finish("an admission", cache.open(descriptor));
  await simulator.pass(9000);
  machine.hungUntilMs.set("/b", clock.wallMs() + 2000);
  const bytes = contentOf(descriptor).subarray(0, 4096);
  const writing = partial.commit(0 as BlockIndex, bytes, xxh64(bytes)).catch(() => {});
  await simulator.pass(30_000);
  await writing;
  assert.ok(machine.disk.nodeAt(`${directory}/1.bin`), "the leased directory has lost a file");
});

test("a returning drive keeps its complete copy while a healthy drive has only begun to fetch the file", async () => {
  const { simulator, node, first } = await opened();
  const descriptor = first.files.get("1.bin") ?? assert.fail();
  node.cache.directories[0]?.fail(new Error("a fault"));
  const partial = await simulator.finish("an admission", node.cache.open(descriptor));
  const bytes = contentOf(descriptor).subarray(0, 4096);
  await simulator.finish("a write", partial.commit(0 as BlockIndex, bytes, xxh64(bytes)));
  // A read of its first block is under way when the drive returns.
  await simulator.pass(9000);
  simulator.machine.hungUntilMs.set("/b", node.clock.wallMs() + 2000);
  const reading = partial.readBlock(0 as BlockIndex, Buffer.alloc(4096)).catch(() => {});
  await simulator.pass(30_000);
  await reading;
  assert.equal(node.cache.get(descriptor.id)?.isFull, true);
});

test("an engine whose lease has outlived a reboot keeps its files when its drive returns after a fetch", async () => {
  const { simulator, machine, first } = await opened();
  const { directory } = await simulator.finish("a start", simulator.start(first, { isLong: true }));
  await simulator.pass(30_000);
  await simulator.restart("power cut");
  await simulator.pass(30_000);
  simulator.node.cache.directories[0]?.fail(new Error("a fault"));
  await simulator.finish("a load", simulator.node.load(first));
  await simulator.pass(40_000);
  assert.ok(machine.disk.nodeAt(machine.disk.resolve(`${directory}/1.bin`)), "the leased directory has lost a file");
});

test("after a hang, each version that shares a file starts with its name", async () => {
  const { simulator, machine, first, second } = await afterHang();
  for (const key of ["key 0", "key 1"]) {
    await simulator.finish("a release", simulator.stop(key));
    await simulator.pass(60_000);
  }
  for (const version of [first, second]) {
    const { directory } = await simulator.finish("a start", simulator.start(version));
    await simulator.pass(5000);
    const name = `${directory.slice(0, 2)}/files/org/${version === first ? "x" : "y"}`;
    assert.equal(machine.disk.resolve(name), directory);
  }
});
