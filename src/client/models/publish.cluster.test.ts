/** `publish` beside a running trainer, and into stores that refuse some requests. */

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { manifestName, uploadMarker } from "../../base/models/model-files.ts";
import { clusterWithClient, localModel, versionKey, versionPath } from "../../testing/fixtures/published.ts";
import { polling } from "../../testing/until.ts";

const denied = { kind: "error", error: new HeadpondError("denied", "the role may not") } as const;

/** Another cluster loads a copy, which checks every checksum and digest in the manifest. */
async function assertVerifies(context: TestContext, { client, stored }: Awaited<ReturnType<typeof clusterWithClient>>) {
  const other = await clusterWithClient(context, { workers: [{ digests: "local" }] });
  const names = (await client.revision(versionPath)).files.map(({ path }) => path);
  for (const name of names) assert.ok(stored(manifestName).includes(JSON.stringify(name)), name);
  for (const name of [...names, manifestName]) other.cluster.put(`${versionPath}/${name}`, stored(name));
  assert.equal((await other.load()).state, "succeeded");
  await other.admit();
}

test("files other than weights and configuration may grow, shrink, vanish or appear during an upload", async (context) => {
  const made = await clusterWithClient(context);
  const { directory, save } = localModel(context, {
    "metrics.csv": "1",
    "state.json": "[1, 2]",
    "train.log": "long",
    "checkpoint-1/model.onnx": "x",
  });
  let rows = "1";
  const onProgress = (): void => save("metrics.csv", (rows += ",2"));
  const onPlan = (): void => {
    for (const name of ["state.json", "train.log", "checkpoint-2/model.onnx.tmp"]) save(name, "[]");
    rmSync(join(directory, "checkpoint-1"), { recursive: true });
  };
  const { skipped } = await made.client.publish(directory, "acme/chat", { onPlan, onProgress });
  assert.deepEqual(
    skipped.map(({ name }) => name),
    ["checkpoint-1/model.onnx"],
  );
  assert.deepEqual([String(made.stored("state.json")), String(made.stored("train.log"))], ["[]", "[]"]);
  await assertVerifies(context, made);

  save("metrics.csv", "other");
  const again = await made.client.publish(directory, "acme/chat");
  assert.deepEqual([again.action, again.skipped.map(({ name }) => name)], ["none", ["metrics.csv"]]);
  save("modeling_chat.py", "code");
  assert.equal((await made.client.publish(directory, "acme/chat")).version, "v2");
});

for (const mayDelete of [true, false]) {
  test(`a resume sends only new and changed files, ${mayDelete ? "with" : "without"} the permission to delete`, async (context) => {
    const made = await clusterWithClient(context);
    const { client, store, stored, admit } = made;
    const { directory, save } = localModel(context, { _SUCCESS: "", "notes.md": "old", "metrics.csv": "1" });
    if (!mayDelete) store.inject({ operation: "remove", fault: denied });
    store.inject({ operation: "write", key: `${versionKey}/_SUCCESS`, times: 1, fault: denied });
    await assert.rejects(client.publish(directory, "acme/chat"), { code: "denied" });
    save("notes.md", "new");
    save("logs/second.log", "2");
    rmSync(join(directory, "metrics.csv"));
    assert.partialDeepStrictEqual(await client.publish(directory, "acme/chat"), {
      version: "v1",
      action: "resume",
      uploadBytes: 4,
      isMain: true,
    });
    assert.equal(String(stored("notes.md")), mayDelete ? "new" : "old");
    for (const name of [uploadMarker, "metrics.csv"])
      assert.equal((await store.head(`${versionKey}/${name}`)) === undefined, mayDelete);
    await admit();
    await assertVerifies(context, made);
    assert.equal((await client.publish(directory, "acme/chat")).action, "none");
    save("config.json", '{"a": 1}');
    assert.partialDeepStrictEqual(await client.publish(directory, "acme/chat"), { version: "v2", isMain: true });
  });
}

test("an upload that was cut off at its manifest is unfinished, and ends without sending a file again", async (context) => {
  const made = await clusterWithClient(context);
  made.store.inject({ operation: "publish", key: `${versionKey}/${manifestName}`, times: 1, fault: denied });
  await assert.rejects(made.client.publish(localModel(context).directory, "acme/chat"));
  await assert.rejects(made.admit(), /interrupted/);
  const copy = localModel(context).directory;
  assert.partialDeepStrictEqual(await made.client.publish(copy, "acme/chat"), { action: "resume", uploadBytes: 0 });
  await assertVerifies(context, made);
});

test("a dry run stores nothing, and finds a missing permission as an upload does before its first byte", async (context) => {
  const { client, store } = await clusterWithClient(context);
  const { directory } = localModel(context);
  await client.planPublish(directory, "acme/chat");
  assert.deepEqual((await store.list("")).entries, []);
  store.inject({ operation: "write", fault: denied });
  await assert.rejects(client.planPublish(directory, "acme/chat"), { code: "denied" });
  await assert.rejects(client.publish(directory, "acme/chat", { onProgress: () => assert.fail("sent") }), {
    code: "denied",
  });
});

test("a refused upload does not use up the name of its version", async (context) => {
  const { client, store } = await clusterWithClient(context, { mounts: [] });
  await client.mount("/models", "memory://models");
  const { directory } = localModel(context);
  context.mock.method(store.staging ?? assert.fail("no staging"), "begin", () => Promise.reject(denied.error));
  const allow = store.inject({ operation: "write", fault: denied });
  await assert.rejects(client.planPublish(directory, "acme/chat"), { code: "denied" });
  await assert.rejects(client.publish(directory, "acme/chat"), { code: "denied" });
  allow();
  assert.equal((await client.publish(directory, "acme/chat")).version, "v1");
});

test("configuration under an unknown name makes a new version, unlike a trainer's records", async (context) => {
  const { client } = await clusterWithClient(context);
  const { directory, save } = localModel(context, { "model.onnx": "x", "norm_stats.json": "[1]" });
  const publish = async () => (await client.publish(directory, "acme/chat")).version;
  await publish();
  for (const name of ["README.md", "eval_results.json", "trainer_state.json", "wandb/config.yaml"]) save(name, "{}");
  assert.equal(await publish(), "v1");
  save("norm_stats.json", "[2]");
  await assert.rejects(client.publish(directory, "acme/chat@v1"), {
    code: "already-exists",
    message: /differs at least in norm_stats\.json.*--exclude/,
  });
  assert.equal(await publish(), "v2");
  save("bpe.codes", "a b");
  assert.equal(await publish(), "v3");
  rmSync(join(directory, "bpe.codes"));
  assert.equal(await publish(), "v4");
  save("model.onnx", "y");
  await assert.rejects(client.publish(directory, "acme/chat@v4"), { message: /differs at least in model\.onnx$/ });
});

test("a refused publish suggests excluding only a file that is there, and that engines may not need", async (context) => {
  const { client } = await clusterWithClient(context);
  const files = { "model.onnx": "x", "config.json": "{}", "tokenizer.json": "{}", "rewards.csv": "1", "train.py": "1" };
  const { directory, save } = localModel(context, files);
  await client.publish(directory, "acme/chat@v1");
  const assertRefused = (message: RegExp) => assert.rejects(client.publish(directory, "acme/chat@v1"), { message });
  for (const [name, content] of Object.entries(files)) {
    save(name, `${content} `);
    const advice = ["rewards.csv", "train.py"].includes(name) ? `: .* --exclude '${name}'` : "";
    await assertRefused(new RegExp(`differs at least in ${name}${advice}$`));
    save(name, content);
  }
  rmSync(join(directory, "rewards.csv"));
  await assertRefused(/differs at least in rewards\.csv$/);
});

test("a published version is rolled out without waiting for the leader's next regular pass", async (context) => {
  const { client } = await clusterWithClient(context, { limits: { replication: { intervalMs: 3_600_000 } } });
  await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod" });
  // Small files are not cached by their upload, and the end of their load does wait for a pass.
  await client.publish(localModel(context).directory, "acme/chat", { include: ["model.onnx"] });
  await polling({ timeoutMs: 60_000, intervalMs: 20 })(
    async () => (await client.aliases.list())[0]?.target.path === versionPath,
  );
});

test("a changed file that only its name excuses is published", async (context) => {
  const { client } = await clusterWithClient(context);
  const { directory, save } = localModel(context, { "model.onnx": "weights" });
  await client.publish(directory, "acme/chat");
  for (const name of ["LICENSE", "serve.sh", "doc_ids.json", "original/params.json"]) {
    save(name, "[]");
    assert.equal((await client.publish(directory, "acme/chat")).action, "create", name);
  }
});
