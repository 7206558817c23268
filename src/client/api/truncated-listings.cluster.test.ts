import assert from "node:assert/strict";
import { test } from "node:test";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";
import { connect } from "../connect.ts";

test("why and jobs tell their caller when the limit has left out rows, and only then", async () => {
  await using stack = new AsyncDisposableStack();
  const master = stack.adopt(await TestMaster.start(), (each) => each.close());
  stack.adopt(await FakeWorker.attach(master, { id: "w1" }), (each) => each.close());
  const client = stack.use(connect({ masters: [`127.0.0.1:${master.master.rpcAddress.port}`] }));
  await master.mount();
  for (let i = 0; i < 120; i++) master.memory.put(`m${i}/model.safetensors`, new Uint8Array(12));
  for await (const _ of client.sync("/m", { recursive: true }));

  const cut: string[] = [];
  assert.equal((await client.why({ path: "/m", onTruncated: () => cut.push("all") })).length, 120);
  await client.why({ path: "/m", limit: 110, onTruncated: () => cut.push("why") });
  for (const path of ["/m/m1", "/m/m2"]) await client.load(path, { to: "all" });
  for (const limit of [1, 2]) await client.jobs({ limit, onTruncated: () => cut.push(`${limit} of 2 jobs`) });
  assert.deepEqual(cut, ["why", "1 of 2 jobs"]);
});
