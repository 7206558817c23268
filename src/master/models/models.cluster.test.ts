import assert from "node:assert/strict";
import { test } from "node:test";
import { masterService } from "../../rpc/master-service.ts";
import { TestMaster } from "../../testing/fixtures/master.ts";
import { TreeFiles } from "./tree-files.ts";

const { methods } = masterService;

test("a new repository is a model at once, without a scan of the others", async (context) => {
  const master = await TestMaster.start();
  context.after(() => master.close());
  await master.client.call(methods.mount, { path: "/models", uri: "memory://bucket/" });
  const add = async (name: string): Promise<void> => {
    master.memory.put(`${name}/adapter_model.safetensors`, Buffer.from(name));
    for await (const _ of master.client.openStream(methods.sync, { path: "/models", recursive: true }));
  };
  const list = async (path: string): Promise<string[]> =>
    (await master.client.call(methods.models, { path })).models.map((model) => model.path);
  for (const name of ["acme/first", "bare", "bare/part"]) await add(name);
  assert.deepEqual(await list("/"), ["/models/acme/first", "/models/bare"]);

  await add("acme/second/v1");
  const scans = context.mock.method(TreeFiles.prototype, "forEach");
  assert.deepEqual(await list("/models/acme/second/v1"), ["/models/acme/second/v1"]);
  assert.deepEqual(await list("/models/acme/absent"), []);
  const scanned = scans.mock.calls.map((call) => call.arguments[0]);
  assert.deepEqual(scanned, ["/models/acme/second"]);
  assert.deepEqual(await list("/models/bare/part"), [], "a folder of another model");
});
