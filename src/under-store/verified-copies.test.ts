import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { MiB } from "../base/units.ts";
import { digestHex } from "../io/hash/hash.ts";
import { NodeClock } from "../io/node-clock.ts";
import { MemoryUnderStore } from "../testing/under-stores/memory.ts";
import { isFaithfulCopy, VerifiedCopies } from "./verified-copies.ts";

const bytes = randomBytes(5 * MiB + 100);

/** Another leader publishes the copy, when its source is gone. */
async function staged(copy: Uint8Array, hasChecksums = false) {
  const store = new MemoryUnderStore({ clock: new NodeClock() });
  const put = store.put.bind(store);
  if (hasChecksums)
    store.put = (key, body) => put(key, body, { digest: { algorithm: "sha256", value: digestHex("sha256", body) } });
  store.copyOf = () => copy;
  const handle = await store.staging.begin("new");
  const { receipt } = await new VerifiedCopies().stage(store, "new", handle, store.put("old", bytes), undefined);
  await store.remove("old");
  const copies = new VerifiedCopies();
  return { store, copies, publish: () => copies.publish(store, "new", handle, { receipt }) };
}

test("a right copy is published, also repeatedly", async () => {
  for (const hasChecksums of [false, true]) {
    const { publish } = await staged(bytes, hasChecksums);
    assert.deepEqual(await publish(), await publish());
  }
});

test("a copy with any wrong part or another size is removed, and not made again", async () => {
  const garbled = [0, 1, 2, 3, 4, 5].map((part) =>
    Buffer.from(bytes).fill(0, part * MiB, Math.min(bytes.length, (part + 1) * MiB)),
  );
  for (const copy of [...garbled, bytes.subarray(0, -1), Buffer.alloc(0)]) {
    const { store, copies, publish } = await staged(copy);
    await assert.rejects(publish(), { code: "corrupt", outcome: "none" });
    assert.deepEqual([store.peek("new"), copies.garbledCount], [undefined, 1]);
    await assert.rejects(copies.stage(store, "new", "", store.put("old", bytes), undefined), { code: "unsupported" });
  }
});

test("the store's checksum finds what no sample does", async () => {
  const { publish } = await staged(Buffer.from(bytes).fill(0, 100_000, 100_008), true);
  await assert.rejects(publish(), { code: "corrupt" });
});

test("a checksum that a copy has only inherited does not hide its damage", async () => {
  const store = new MemoryUnderStore({ clock: new NodeClock() });
  const put = store.put.bind(store);
  const digest = { algorithm: "sha256", value: digestHex("sha256", bytes) } as const;
  store.put = (key, body) => put(key, body, { digest });
  store.copyOf = () => Buffer.alloc(bytes.length);
  const source = store.put("old", bytes);
  assert.equal(await isFaithfulCopy(store, source, store.put("right", bytes), undefined), true);
  assert.equal(await isFaithfulCopy(store, source, store.put("wrong", store.copyOf(bytes)), undefined), false);
  const copies = new VerifiedCopies();
  const handle = await store.staging.begin("new");
  const { receipt } = await copies.stage(store, "new", handle, source, undefined);
  await assert.rejects(copies.publish(store, "new", handle, { receipt }), { code: "corrupt" });
});
