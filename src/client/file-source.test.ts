import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../base/errors.ts";
import { PausingClock } from "../testing/memory/pausing-clock.ts";
import { FileSource, type FileSourceParts } from "./file-source.ts";

test("a read that times out on a replaced version is not taken for a missing path", async () => {
  const worker = { id: "w1", place: "local/test/a/host", data: "127.0.0.1:1" };
  const locations = { holders: [], workers: [worker] };
  const source = new FileSource({
    file: { id: "1-1", path: "/runs/replaced", sizeBytes: 1 },
    locations,
    locate: async () => locations,
    gone: async () => {},
    dataPort: { read: () => Promise.reject(new HeadpondError("not-found", "1-1 is not held here")) },
    health: { isAvoided: () => false },
    clock: new PausingClock(),
  } as unknown as FileSourceParts);
  await assert.rejects(source.read({ position: 0, length: 1, patienceMs: 1 }), { code: "compacted" });
});
