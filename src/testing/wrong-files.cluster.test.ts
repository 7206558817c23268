/** A file that its store keeps sending wrong: background transfers end, and a corrected file loads. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { LocalDigest } from "../worker/verify/local-digest.ts";
import { clusterWithClient, localModel, versionKey, versionPath, weights } from "./fixtures/published.ts";

const key = `${versionKey}/model.onnx`;
const path = `/models/${key}`;
const limits = {
  publishing: { quietMs: 10, retryMs: 10 },
  jobs: { tickMs: 10 },
  replication: { intervalMs: 10, healAfterMs: 0, retryAfterMs: 10 },
};

for (const [wrong, asker] of [
  ["digest", "a load"],
  ["digest", "its publisher's load"],
  ["digest", "a policy"],
  ["digest", "a replica target"],
  ["manifest", "a policy"],
] as const) {
  test(`after ${asker} of a file with a wrong ${wrong}, transfers end until it is corrected`, async (context) => {
    const { cluster, client, store, load } = await clusterWithClient(context, { limits });
    // A large file is complete before its digest is known, so its mismatch counts as a loss.
    const finish = Reflect.get(LocalDigest.prototype, "finish");
    context.mock.method(LocalDigest.prototype, "finish", async function (this: LocalDigest) {
      await Promise.all(Array.from(cluster.workers[0]?.worker.cache.list() ?? [], (file) => file.flush()));
      await sleep(10);
      return finish.call(this);
    });
    await client.publish(localModel(context).directory, "acme/chat");
    if (wrong === "digest") cluster.put(path, weights, { digest: { algorithm: "sha256", value: "0".repeat(64) } });
    else cluster.put(path, Buffer.from(weights).fill(7, 100, 200));
    await client.free(versionPath);
    if (asker.endsWith("load")) for (const _ of [1, 2]) assert.notEqual((await load()).state, "succeeded");
    else if (asker === "a policy") await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all" });
    else await client.replicas(versionPath, { min: 1, max: 1 });

    await cluster.until("it is fetched", () => store.originBytes(key) > 0);
    for (let before = 0; before !== store.originBytes(key); await sleep(700)) {
      before = store.originBytes(key);
      assert.ok(before <= 10 * weights.length, `${before} bytes were fetched`);
    }
    const isNamed = async () => (await client.cluster()).workers[0]?.problems.join().includes(path) === true;
    if (wrong === "digest") await cluster.until("the file is named", isNamed);

    if (asker === "its publisher's load") {
      await client.remove(versionPath, { recursive: true });
      await client.publish(localModel(context).directory, "acme/chat@v1");
    } else cluster.put(path, weights, { sha256: true });
    await (asker.endsWith("load") ? load() : client.stat(path));
    await cluster.until("it is READY", async () =>
      (await client.models()).some(({ places }) => places[0]?.state === "READY"),
    );
    await cluster.until("the file is no longer named", async () => !(await isNamed()));
  });
}
