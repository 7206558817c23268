/**
 * The real Hub, as far as it can be reached: names, lists, ranges and ids of one small public model. Redirects,
 * permissions and limits are left to the fake one, because what answers as huggingface.co on a closed network may be a
 * cache that has none of them.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { fileAt, readBytes } from "../../testing/contracts/under-store.ts";
import { openUnderStore } from "../open.ts";
import type { ListEntry, UnderStore } from "../under-store.ts";

const model = "sentence-transformers/all-MiniLM-L6-v2";
const smallBytesMax = 1_000_000;

/** Why the Hub cannot be asked; undefined: it can. */
async function unreachable(): Promise<string | undefined> {
  const url = `https://huggingface.co/${model}/resolve/main/config.json`;
  try {
    const { status } = await fetch(url, { method: "HEAD", redirect: "manual", signal: AbortSignal.timeout(5000) });
    return status === 200 || status === 307 ? undefined : `huggingface.co answers ${status}`;
  } catch (error) {
    const { message, cause } = error as Error;
    return `huggingface.co cannot be reached: ${cause instanceof Error ? cause.message : message}`;
  }
}

async function filesBelow(store: UnderStore, directory: string): Promise<readonly ListEntry[]> {
  const { entries } = await store.list(directory);
  const deeper = entries.map((entry) =>
    entry.kind === "directory" ? filesBelow(store, entry.key) : Promise.resolve([entry]),
  );
  return (await Promise.all(deeper)).flat();
}

test("hub origin: reads huggingface.co", { timeout: 120_000 }, async (context) => {
  const missing = await unreachable();
  if (missing !== undefined) {
    context.skip(missing);
    return;
  }
  const common = { disk: new NodeDisk(), clock: new NodeClock(), logger: silentLogger, metrics: new Metrics() };
  const store = await openUnderStore(`hf://${model}`, {}, { ...common, environment: {} });
  context.after(() => store.close());
  const { etag: commit } = await fileAt(store, "refs/main");
  const root = `snapshots/${commit}`;
  assert.equal(await store.currentRoot?.(), root);
  const files = (await filesBelow(store, root)).flatMap((entry) => (entry.kind === "file" ? [entry.info] : []));
  assert.ok(files.some(({ key }) => key === `${root}/config.json`));
  for (const { key, sizeBytes, etag } of files) {
    if (sizeBytes > smallBytesMax || etag.length !== 40) continue;
    // A complete read has been verified against its Git id.
    assert.equal((await readBytes(store, key, { position: 0, length: sizeBytes, etag })).length, sizeBytes);
  }
  const weights = await fileAt(store, `${root}/model.safetensors`);
  assert.equal(weights.digest?.algorithm, "sha256");
  const { etag, sizeBytes } = weights;
  const start = await readBytes(store, weights.key, { position: 0, length: 100, etag });
  assert.match(
    start.subarray(8).toString(),
    /^\{"/,
    "a safetensors file begins with the length of its header, in JSON",
  );
  assert.equal((await readBytes(store, weights.key, { position: sizeBytes - 100, length: 100, etag })).length, 100);
});
