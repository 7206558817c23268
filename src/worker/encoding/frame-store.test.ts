import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileVersionId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { MemoryDisk } from "../../testing/memory/memory-disk.ts";
import { FrameStore } from "./frame-store.ts";

test("the oldest frames leave at the limit, but not while they are sent, and a failing disk only ends their reuse", async (t) => {
  const disk = new MemoryDisk();
  await disk.makeDirectory("/cache");
  let heldBytes = 0;
  const directory = {
    path: "/cache",
    disk,
    state: "healthy",
    capacityBytes: 0,
    freeBytes: 0,
    hold: (bytes: number) => void (heldBytes += bytes),
    noteDeleted: (bytes: number) => void (heldBytes -= bytes),
  } as const;
  const store = new FrameStore({
    name: "test",
    directories: [directory],
    bytesMax: () => 32 * MiB,
    keptMs: 600_000,
    clock: new NodeClock(),
  });
  t.after(() => store.close());
  const frames = Buffer.alloc(16 * MiB);
  const put = (id: string) => store.put(frames, [id as FileVersionId]);
  const [first, second, third] = [await put("1.1"), await put("2.1"), await put("3.1")];
  second.release();
  assert.deepEqual(await disk.list("/cache"), []);
  t.mock.method(disk, "open", () => Promise.reject(new Error("ENOSPC")));
  const unstored = await store.put(Uint8Array.of(7), []);
  assert.deepEqual(unstored.body, { kind: "bytes", bytes: Uint8Array.of(7) });
  assert.deepEqual([first.retain(), third.retain(), unstored.retain(), heldBytes], [false, true, false, 48 * MiB]);
  first.release();
  assert.equal(heldBytes, 32 * MiB);
  store.free(["2.1" as FileVersionId]);
  assert.deepEqual([second.retain(), third.retain(), heldBytes], [false, true, 16 * MiB]);
});
