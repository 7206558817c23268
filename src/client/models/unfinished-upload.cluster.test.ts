import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";
import { connect } from "../connect.ts";
import { ModelDirectories } from "./directory.ts";
import { loadablePath } from "./resolve-name.ts";

test("an unfinished upload is refused by path and by alias, and a finished one needs no store", async (context) => {
  const cluster = await MemoryCluster.start();
  context.after(() => cluster.close());
  await using client = connect({ masters: cluster.masters });
  const directories = new ModelDirectories({ client, clock: new NodeClock() });
  const [path, alias] = ["/models/acme/cut/v1" as Path, "/models/acme/cut@prod" as Path];
  for (const name of ["model.onnx", "publish.incomplete"]) cluster.put(`${path}/${name}`, "x");
  await (await client.load(path)).done();
  await assert.rejects(client.aliases.set(alias, path), { code: "corrupt", message: /still uploading.*--force/ });
  await client.aliases.set(alias, path, { check: false });
  for (const each of [path, alias])
    await assert.rejects(directories.find({ path: each }, undefined), /was interrupted/);

  await cluster.store(path).remove("acme/cut/v1/publish.incomplete");
  assert.equal((await directories.model(path)).path, path);
  const requests = (["head", "list"] as const).map((name) => context.mock.method(cluster.store(path), name).mock);
  for (const each of [path, alias]) assert.equal((await directories.model(each)).path, path);
  assert.deepEqual(
    requests.map((each) => each.callCount()),
    [0, 0],
  );
});

test("an upload that another cluster has finished is returned with its last files", async (context) => {
  const cluster = await MemoryCluster.start();
  context.after(() => cluster.close());
  await using client = connect({ masters: cluster.masters });
  const path = "/models/acme/cut/v1" as Path;
  for (const name of ["1.onnx", "publish.incomplete"]) cluster.put(`${path}/${name}`, "x");
  await (await client.load(path)).done();
  for (const name of ["2.onnx", "tokenizer/vocab.txt"]) cluster.put(`${path}/${name}`, "x");
  await cluster.store(path).remove("acme/cut/v1/publish.incomplete");
  const { version } = await new ModelDirectories({ client, clock: new NodeClock() }).model(path);
  assert.equal(version, (await client.revision(path, "main")).commit);
});

test("an upload that another cluster has finished is accepted before the mount's next sync", async (context) => {
  const cluster = await MemoryCluster.start({ mounts: [], stores: { "/models": {} } });
  context.after(() => cluster.close());
  await using client = connect({ masters: cluster.masters });
  await client.mount("/models", "memory://models");
  const directories = new ModelDirectories({ client, clock: new NodeClock() });
  for (const name of ["acme/a/v1", "acme/b@v1"]) {
    const key = name.replace("@", "/");
    const path = `/models/${key}`;
    const find = async () => directories.model(loadablePath(await client.resolveModel(name)));
    for (const file of ["1.onnx", "publish.incomplete"]) cluster.put(`${path}/${file}`, key);
    await (await client.load(path)).done();
    await assert.rejects(find(), /was interrupted/);

    await cluster.store(path).remove(`${key}/publish.incomplete`);
    const error = new HeadpondError("under-store", "the store is down");
    const repair = cluster.store(path).inject({ operation: "list", fault: { kind: "error", error } });
    await assert.rejects(find(), /was interrupted/);
    repair();
    assert.equal((await find()).path, path);
  }
});
