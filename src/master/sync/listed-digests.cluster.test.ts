import assert from "node:assert/strict";
import { afterEach, describe, it } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { fileVersionId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { masterService } from "../../rpc/master-service.ts";
import { FakeWorker, TestMaster } from "../../testing/fixtures/master.ts";

const { methods } = masterService;
const weights = new Uint8Array(5 * MiB).fill(7);
const digest = { algorithm: "sha256", value: digestHex("sha256", weights) };

describe("digests that an under store does not list", () => {
  let test: TestMaster;
  afterEach(() => test.close());

  const start = async (): Promise<void> => {
    test = await TestMaster.start({ virtual: true, digestsByHead: true, limits: { sync: { digestTimeoutMs: 100 } } });
    test.memory.put("org/tiny/model.safetensors", weights);
    test.memory.put("org/tiny/config.json", Buffer.from("{}"));
    await test.mount();
    for await (const _ of test.client.openStream(methods.list, { path: "/m", recursive: true }));
    assert.equal(test.store.requests("head"), 0, "everything is known by listings");
  };
  const digests = async (): Promise<unknown[]> => {
    const { files } = await test.client.call(methods.revision, { path: "/m/org/tiny", revision: "main" });
    return files.map(({ file }) => file.digest?.algorithm);
  };

  it("are there when a revision is shown for the first time, and cost one request per content", async () => {
    await start();
    assert.deepEqual(await digests(), ["sha256", "sha256"]);
    await test.client.call(methods.create, { path: "/elsewhere" });
    await digests();
    assert.equal(test.store.requests("head"), 2);
    test.memory.put("org/tiny/config.json", Buffer.from("{ }"));
    for await (const _ of test.client.openStream(methods.sync, { path: "/m", recursive: true }));
    const before = test.store.requests("head");
    assert.deepEqual(await digests(), ["sha256", "sha256"]);
    assert.equal(test.store.requests("head"), before + 1);
  });

  it("are there for a file that is opened, and go to the workers that load it", async () => {
    await start();
    const { file } = await test.client.call(methods.open, { path: "/m/org/tiny/model.safetensors" });
    assert.deepEqual(file.digest, digest);
    const small = await test.client.call(methods.open, { path: "/m/org/tiny/config.json", consistency: "local" });
    assert.equal(small.file.digest?.algorithm, "sha256");
    const worker = await FakeWorker.attach(test, { id: "1" });
    await test.client.call(methods.load, { path: "/m/org/tiny", to: "all", priority: 5, pin: false });
    await test.until("both files are loaded", () => worker.held.size === 2);
    assert.deepEqual(
      [...worker.held.values()].map((held) => held.file.digest?.algorithm),
      ["sha256", "sha256"],
    );
    await worker.close();
  });

  it("are waited for when the store is slow", async () => {
    await start();
    test.store.inject({ operation: "head", fault: { kind: "delay", durationMs: 300 } });
    assert.deepEqual(await digests(), ["sha256", "sha256"]);
  });

  it("keep a cold file from being opened while the store fails, but not a cached one", async () => {
    await start();
    const worker = await FakeWorker.attach(test, { id: "1" });
    const open = (name: string) => test.client.call(methods.open, { path: `/m/org/tiny/${name}` });
    const { status } = await test.client.call(methods.stat, { path: "/m/org/tiny/config.json" });
    const { file } = await test.client.call(methods.describe, {
      id: fileVersionId(status.inodeId, status.contentVersion),
    });
    await worker.have(file);
    test.store.inject({
      operation: "head",
      times: 2,
      fault: { kind: "error", error: new HeadpondError("denied", "no access") },
    });
    await assert.rejects(open("model.safetensors"), { code: "denied", message: /not read without its digest/ });
    assert.equal((await open("config.json")).file.digest, undefined);
    assert.deepEqual((await open("model.safetensors")).file.digest, digest);
    await worker.close();
  });
});
