import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { connect } from "../client/connect.ts";
import { MemoryCluster } from "../testing/memory/cluster.ts";

const main = fileURLToPath(new URL("../../bin/headpond", import.meta.url));
const model = "/models/acme/chat";

test("a drain warns while an alias serves an overwritten version that no other worker has", async (t) => {
  const cluster = await MemoryCluster.start();
  t.after(() => cluster.close());
  await using client = connect({ masters: cluster.masters });
  const env = { ...process.env, HEADPOND_MASTERS: cluster.masters.join() };
  const drain = async (worker: string): Promise<string> =>
    (await promisify(execFile)(process.execPath, [main, "cluster", "drain", worker], { env })).stdout;
  const overwritten = async (): Promise<number | undefined> => (await client.drains())[0]?.overwrittenFiles;

  cluster.put(`${model}/model.safetensors`, "first weights");
  await (await client.load(model)).done();
  await cluster.addWorker();
  await client.aliases.set(`${model}@prod`, model, { check: false });
  cluster.put(`${model}/model.safetensors`, "second weights");
  await client.revision(model);
  await client.drain("w1");
  await cluster.until("the old version is counted", async () => (await overwritten()) === 1);
  const warning = await drain("w1");
  assert.match(warning, /^w1 is drained, but stopping it loses 1 overwritten file that an alias/);
  assert.match(warning, /\nLast copies \(13 B\):\n {2}\/models\/acme\/chat@[0-9a-f]{40}\n/);

  await client.aliases.set(`${model}@prod`, model, { check: false });
  await cluster.until("the old version is no longer kept", async () => (await overwritten()) === undefined);
  assert.match(await drain("w1"), /^w1 is drained, but .* commits that their store has replaced\nLast copies/);
  await client.free(model);
  await cluster.until("it is freed", async () => (await client.drains())[0]?.lastCopies === undefined);
  assert.match(await drain("w1"), /^w1 is drained: nothing is lost/);
});
