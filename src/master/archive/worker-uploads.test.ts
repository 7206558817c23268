import assert from "node:assert/strict";
import { test } from "node:test";
import type { FileVersionId, MountId } from "../../base/ids.ts";
import { silentLogger } from "../../io/logger.ts";
import type { Network } from "../../io/network.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { RegisteredWorker } from "../workers/worker-registry.ts";
import { WorkerUploads } from "./worker-uploads.ts";

const upload = { id: "5-1" as FileVersionId, sizeBytes: 1, sha256: "", mountId: 1 as MountId, key: "a", handle: "h" };

/** No worker can be reached, so the error of an upload tells which one was chosen. */
function uploadWith(ids: readonly string[], holders: readonly string[]): () => Promise<string> {
  const workers = ids.map((id) => ({ id, address: { data: `${id}:1` } }) as RegisteredWorker);
  const uploads = new WorkerUploads({
    registry: { serving: () => workers },
    blockMap: { isComplete: (worker) => holders.includes(worker) },
    network: { connect: () => Promise.reject(new Error("refused")) } as unknown as Network,
    self: { software: "test", role: "master", name: "m1" },
    clock: new ManualClock(),
    logger: silentLogger,
  });
  return () => uploads.stage(upload, () => {}, new AbortController().signal);
}

test("a worker that has the file uploads it, and another replica is tried after a failure", async () => {
  const stage = uploadWith(["other", "a", "b"], ["a", "b"]);
  await assert.rejects(stage(), /worker a:/);
  await assert.rejects(stage(), /worker b:/);
});
