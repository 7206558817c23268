import assert from "node:assert/strict";
import { test } from "node:test";
import { safetensors } from "../../testing/fixtures/weight-files.ts";
import { load, name, path, start } from "../../testing/under-stores/registry-cluster.ts";

const files = (version: number) => ({ "config.json": "{}", "model.safetensors": safetensors([1000], version) });

for (const isAliased of [true, false]) {
  test(`a drain ends although its worker has an earlier commit of a tag, ${isAliased ? "with" : "without"} an alias`, async (t) => {
    const { registry, cluster, client, mount } = await start(t);
    registry.push(name, files(1));
    await mount();
    await load(client, path);
    const earlier = await client.revision(path);
    if (isAliased) await client.aliases.set(`${path}@prod`, path);
    registry.push(name, files(2));
    await load(client, path);
    const { worker: receiver } = await cluster.addWorker();
    await client.drain("w1");
    await cluster.until("w1 is drained", async () => (await client.drains())[0]?.state === "drained");
    assert.equal((await client.drains())[0]?.overwrittenFiles, undefined);
    const { lastCopies, leftToStore } = (await client.drains())[0] ?? assert.fail();
    const isCopied = earlier.files.every(({ file }) => receiver.cache.get(file.id)?.isComplete);
    assert.deepEqual(
      [isCopied, lastCopies, leftToStore?.names],
      [isAliased, undefined, isAliased ? undefined : [`${path}@${earlier.commit}`]],
    );
    const [model] = await client.models();
    assert.ok(
      model?.places.some(({ worker, state }) => worker === "w2" && state === "READY"),
      "the current commit was copied",
    );
  });
}
