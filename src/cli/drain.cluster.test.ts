import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { connect } from "../client/connect.ts";
import { MemoryCluster } from "../testing/memory/cluster.ts";

const main = fileURLToPath(new URL("../../bin/headpond", import.meta.url));
const model = "/models/acme/chat";

test("a drain copies the overwritten version that an alias serves, and names one that nothing keeps", async (t) => {
  const cluster = await MemoryCluster.start();
  t.after(() => cluster.close());
  await using client = connect({ masters: cluster.masters });
  const env = { ...process.env, HEADPOND_MASTERS: cluster.masters.join() };
  const drain = async (worker: string): Promise<string> =>
    (await promisify(execFile)(process.execPath, [main, "cluster", "drain", worker], { env })).stdout;

  cluster.put(`${model}/model.safetensors`, "first weights");
  await (await client.load(model)).done();
  await client.aliases.set(`${model}@prod`, model, { check: false });
  const [served] = (await client.revision(model)).files;
  cluster.put(`${model}/model.safetensors`, "second weights");
  await (await client.load(model)).done();
  const unserved = await client.revision(model);
  cluster.put(`${model}/model.safetensors`, "third weights");
  await client.revision(model);
  await client.drain("w1");
  await cluster.until("it waits for a receiver", async () => ((await client.drains())[0]?.problems.length ?? 0) > 0);
  assert.equal((await client.drains())[0]?.state, "draining");

  const { worker: receiver } = await cluster.addWorker();
  const warning = await drain("w1");
  assert.ok(served !== undefined && receiver.cache.get(served.file.id)?.isComplete);
  assert.match(warning, /^w1 is drained, but .* commits that their store has replaced\n/);
  assert.ok(warning.endsWith(`Last copies (14 B):\n  ${model}@${unserved.commit}\n`), warning);
  await client.free(model);
  await cluster.until("it is freed", async () => (await client.drains())[0]?.lastCopies === undefined);
  assert.match(await drain("w1"), /^w1 is drained: nothing is lost/);
});
