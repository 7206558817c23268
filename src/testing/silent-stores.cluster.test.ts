/** Cached models start by every kind of name while their store is silent, and are current again when it answers. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { type TestContext, test } from "node:test";
import { hubSettingsDefault } from "../base/models/hub-settings.ts";
import { connect } from "../client/connect.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { NodeLinks } from "../io/disk/links.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { localModel } from "./fixtures/published.ts";
import { startFakeHub } from "./hub/fake-hub.ts";
import { MemoryCluster, type MemoryClusterOptions } from "./memory/cluster.ts";

const outdated = /does not respond, so this is the last known version/;

async function startCluster(context: TestContext, options: MemoryClusterOptions) {
  const directory = await mkdtempDisposable(`${tmpdir()}/headpond-silent-`);
  const exporting = { disk: new NodeDisk(), links: new NodeLinks(), showsModels: true, directories: [directory.path] };
  const cluster = await MemoryCluster.start({ workers: [exporting], mounts: [], ...options });
  const client = connect({ masters: cluster.masters });
  const impatient = connect({ masters: cluster.masters, timeoutMs: 8000 });
  context.after(async () => {
    await Promise.all([client.close(), impatient.close()]);
    await cluster.close();
    await directory.remove();
  });
  const { worker } = cluster.workers[0] ?? assert.fail();
  worker.showModels(modelCatalogue(client, worker.id));
  const start = async (name: string, as = client) => {
    const notes: string[] = [];
    await using model = await as.acquireModel(name, { holder: "test", onNote: (note) => notes.push(note) });
    const config = readFileSync(`${model.directory}/config.json`, "utf8");
    return { config, commit: model.commit, said: [model.resolved.warning ?? [], notes].flat().join("\n") };
  };
  return { cluster, client, impatient, start };
}

async function startWithBucket(context: TestContext, options: MemoryClusterOptions = {}) {
  const world = await startCluster(context, { stores: { "/models": {} }, ...options });
  await world.client.mount("/models", "memory://models", { options: { sync: "50ms" } });
  const store = world.cluster.store("/models");
  const silence = (): (() => void) => {
    const back = Promise.withResolvers<void>();
    context.after(() => back.resolve());
    for (const operation of ["head", "list", "read"] as const)
      store.inject({ operation, fault: { kind: "wait", until: back.promise } });
    return back.resolve;
  };
  return { ...world, store, silence };
}

test("a cached version starts by every name while its bucket is silent, and says so once", async (context) => {
  const { cluster, client, impatient, start, silence } = await startWithBucket(context);
  await client.publish(localModel(context).directory, "acme/chat");
  await client.aliases.set("/models/acme/chat@prod", "/models/acme/chat/v1");
  const { commit, said } = await start("acme/chat");
  assert.equal(said, "");
  const answer = silence();
  for (const name of ["/models/acme/chat/v1", "acme/chat", "acme/chat@v1", "acme/chat.at.v1", "acme/chat@prod"]) {
    const started = await start(name, impatient);
    assert.equal(started.commit, commit, name);
    assert.equal(started.said.match(new RegExp(outdated, "g"))?.length, 1, `${name}: ${started.said}`);
  }
  assert.equal((await start(`acme/chat@${commit}`, impatient)).commit, commit);
  const job = await impatient.load("/models/acme/chat/v1");
  assert.match(job.plan.warning ?? "", outdated);
  assert.equal((await job.done()).state, "succeeded");
  await assert.rejects(impatient.stat("/models/acme/unknown", { timeoutMs: 500 }), /does not respond|no answer/);
  answer();
  cluster.put("/models/acme/chat/v1/config.json", '{"edited":true}');
  await cluster.until("it is known to answer", async () => (await start("acme/chat")).said.match(outdated) === null);
  assert.equal((await start("/models/acme/chat/v1")).config, '{"edited":true}');
});

test("a slow bucket still gives its newest files", async (context) => {
  const { cluster, start, store } = await startWithBucket(context);
  cluster.put("/models/acme/chat/model.onnx", randomBytes(1000));
  cluster.put("/models/acme/chat/config.json", "{}");
  await start("/models/acme/chat");
  cluster.put("/models/acme/chat/config.json", '{"edited":true}');
  store.inject({ operation: "list", times: 1, fault: { kind: "delay", durationMs: 3000 } });
  assert.partialDeepStrictEqual(await start("/models/acme/chat"), { config: '{"edited":true}', said: "" });
});

test("a Hub model's bare name works while the bucket is silent, unless the bucket was never asked", async (context) => {
  const hub = await startFakeHub();
  context.after(() => hub.close());
  for (const name of ["org/known", "org/unasked"])
    hub.addCommit(name, { "config.json": name, "model.gguf": randomBytes(1000) });
  const { cluster, impatient, start, silence } = await startWithBucket(context, {
    hub: { ...hubSettingsDefault, endpoint: hub.endpoint },
    limits: { sync: { absentMs: 0 } },
  });
  await start("org/known");
  await start("hf://org/unasked");
  const answer = silence();
  assert.equal((await start("org/known", impatient)).config, "org/known");
  await assert.rejects(impatient.resolveModel("org/unasked", { timeoutMs: 500 }));
  cluster.put("/models/org/known/model.onnx", randomBytes(1000));
  cluster.put("/models/org/known/config.json", "own");
  answer();
  await cluster.until("the bucket's model wins", async () => (await start("org/known")).config === "own");
});

test("a silent Hub stays silent while its cache answers, and a gated model does not wait for it", async (context) => {
  const hub = await startFakeHub();
  context.after(() => hub.close());
  for (const name of ["org/open", "org/gated"])
    hub.addCommit(name, { "config.json": name, "model.gguf": randomBytes(1000) });
  hub.setTraits("org/gated", { gated: "manual" });
  const { client, start } = await startCluster(context, { hub: { ...hubSettingsDefault, endpoint: hub.endpoint } });
  await start("hf://org/open");
  const { commit } = await client.resolveModel("hf://org/gated", { hubToken: hub.tokens.good });
  const answer = hub.hold();
  await assert.rejects(client.resolveModel("hf://org/unknown", { timeoutMs: 8000 }));
  for (const _ of [1, 2]) assert.match((await start("hf://org/open")).said, outdated);
  // The Hub has given no verdict on this token, as after one has expired.
  const gated = await client.resolveModel("hf://org/gated", { hubToken: hub.tokens.other });
  assert.equal(gated.commit, commit);
  assert.match(gated.warning ?? "", outdated);
  const access = { to: "bytes", token: hub.tokens.other, timeoutMs: 2000 } as const;
  await assert.rejects(client.authorize(gated.path, access), /is gated or private, and the Hub/);
  answer();
  await assert.rejects(client.resolveModel("hf://org/unknown"), { code: "not-found" });
  assert.equal((await start("hf://org/open")).said, "");
});
