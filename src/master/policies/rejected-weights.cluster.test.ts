/** A rejection follows the weights and configuration, and the plain name follows what was published. */

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { type TestContext, test } from "node:test";
import { restoredClusterId } from "../../base/cluster-lineage.ts";
import type { ClusterId } from "../../base/ids.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import { masterService } from "../../rpc/master-service.ts";
import { clusterWithClient, manifestOf } from "../../testing/fixtures/published.ts";

const { methods } = masterService;
const model = "/models/acme/chat";
const prod = `${model}@prod`;

const clusterId = restoredClusterId("test", "test" as ClusterId);

type Files = Readonly<Record<string, string>>;
const good = { "model.onnx": "good", "config.json": "{}" };
const bad = { ...good, "model.onnx": "evil" };
const output = { "predictions.jsonl": "{}" };

/** `etags`: whether the store derives them from the bytes. A version `""` overwrites the model in place. */
async function begin(context: TestContext, etags: "md5" | "random" = "md5") {
  const limits = { publishing: { quietMs: 10, retryMs: 20 }, replication: { intervalMs: 20 } };
  const { cluster, client } = await clusterWithClient(context, { limits, clusterId });
  const call = cluster.master.client.call.bind(cluster.master.client);
  await client.policies.set("chat", { match: [model], to: "all", alias: "prod", keep: 3 });
  const commitOf = async (name: string) => (await client.revision(model, name).catch(() => undefined))?.commit;
  /** Returns the commit, once the policy has checked it, and has either rejected it or rolled it out. */
  const write = async (version: string, files: Files): Promise<{ commit: string; isRejected: boolean }> => {
    const path = version === "" ? model : `${model}/${version}`;
    for (const [name, text] of Object.entries(files)) {
      const etag = etags === "md5" ? digestHex("sha1", text).slice(0, 32) : randomUUID();
      cluster.put(`${path}/${name}`, text, { etag: `"${etag}"` });
    }
    for await (const _ of client.sync("/models", { recursive: true }));
    if (version !== "") await client.setAttributes(model, { set: { "revision.main": version } });
    const commit = (await client.models({ path })).find((each) => each.path === path)?.version ?? assert.fail(path);
    const row = async () =>
      (await call(methods.versions, {})).versions.find((each) => each.commit === commit && each.path === path);
    await cluster.until(`${path} is decided`, async () => {
      const { stage, publishedMs } = (await row()) ?? {};
      return publishedMs !== undefined && (stage === "rejected" || (await commitOf("prod")) === commit);
    });
    return { commit, isRejected: (await row())?.stage === "rejected" };
  };
  const rollBack = async () => {
    const [alias = assert.fail("no alias")] = await client.aliases.list();
    const { path = "", commit } = versionBefore(alias) ?? {};
    await call(methods.setAlias, { path: prod, target: path, ...(commit && { commit }), rollback: true });
  };
  const remount = async (force: boolean) => {
    await client.unmount("/models", { force });
    await client.mount("/models", "memory://models", { options: { sync: "always" } });
  };
  return { client, cluster, write, rollBack, remount, commitOf };
}

/** The first version, the one that is rolled back, the next one, and whether that is rejected too. */
const rules: Record<string, [Files, Files, Files, boolean]> = {
  "a plain copy": [good, bad, bad, true],
  "a copy with the output of an evaluation": [good, bad, { ...bad, ...output }, true],
  "a copy with another script and licence": [good, bad, { ...bad, "train.py": "", LICENSE: "MIT" }, true],
  "the same weights with another configuration": [good, bad, { ...bad, "config.json": "{ }" }, false],
  "other weights": [good, bad, { ...bad, "model.onnx": "best" }, false],
  "the served weights, after another file was at fault": [
    { ...good, "labels.csv": "a" },
    { ...good, "labels.csv": "b" },
    { ...good, "labels.csv": "c" },
    false,
  ],
};

for (const [what, [first, second, third, isRejected]] of Object.entries(rules)) {
  for (const etags of ["md5", "random"] as const) {
    for (const [v1, v2, v3] of [["v1", "v2", "v3"] as const, ["", "", ""] as const]) {
      const where = `${v1 === "" ? "in place" : "in a new directory"}, with ${etags} etags`;
      test(`${what} ${isRejected ? "stays rejected" : "rolls out"} ${where}`, async (context) => {
        const { write, rollBack, commitOf } = await begin(context, etags);
        const before = await write(v1, first);
        await write(v2, second);
        await rollBack();
        const after = await write(v3, third);
        const { commit } = isRejected ? before : after;
        assert.deepEqual(
          [after.isRejected, await commitOf("prod"), await commitOf("main")],
          [isRejected, commit, commit],
        );
      });
    }
  }
}

test("a rejected copy stays rejected after a remount, until an operator chooses it", async (context) => {
  const { client, cluster, write, rollBack, remount, commitOf } = await begin(context, "random");
  const first = await write("v1", good);
  await write("v2", bad);
  await rollBack();
  await write("v2", output);
  await write("v3", { ...bad, ...output });
  await remount(false);
  assert.ok((await write("v3", {})).isRejected);
  assert.deepEqual([await commitOf("prod"), await commitOf("main")], [first.commit, first.commit]);
  assert.ok((await write("v4", bad)).isRejected);
  await client.aliases.set(prod, `${model}/v3`);
  await write("v5", { ...good, "model.onnx": "best" });
  const { versions } = await cluster.master.client.call(methods.versions, {});
  assert.equal(versions.find(({ path }) => path.endsWith("v2"))?.stage, "rejected");
  await rollBack();
  assert.equal((await client.revision(model, "prod")).path, `${model}/v3`);
});

test("the plain name never leads to a copy of rejected weights under other etags, also without a policy", async (context) => {
  const { client, cluster } = await begin(context);
  const other = "/models/acme/other";
  const publish = async (version: string, files: Files): Promise<string> => {
    for (const [name, text] of Object.entries(files))
      cluster.put(`${other}/${version}/${name}`, text, { etag: `"${randomUUID()}"` });
    for await (const _ of client.sync("/models", { recursive: true }));
    await client.revision(`${other}/${version}`);
    await client.setAttributes(other, { set: { "revision.main": version } });
    return (await client.revision(other)).path.slice(-2);
  };
  await publish("v1", good);
  await publish("v2", bad);
  await cluster.master.client.call(methods.setAlias, { path: `${other}@main`, target: `${other}/v1`, rollback: true });
  assert.equal(await publish("v3", { ...bad, ...output }), "v1");
  assert.equal(await publish("v4", { ...good, "model.onnx": "best" }), "v4");
});

test("without a policy, a rollback of the plain name outlasts a remount and a copy", async (context) => {
  const { client, cluster } = await begin(context);
  const other = "/models/acme/other";
  const publish = async (version: string, bytes: string, more: Files = {}): Promise<string> => {
    for (const [name, text] of Object.entries({ "model.onnx": bytes, ...more }))
      cluster.put(`${other}/${version}/${name}`, text, { etag: `"${digestHex("sha1", text).slice(0, 32)}"` });
    for await (const _ of client.sync("/models", { recursive: true }));
    await client.setAttributes(other, { set: { "revision.main": version } });
    return (await client.revision(other)).path;
  };
  await publish("v1", "good");
  await publish("v2", "evil");
  await cluster.master.client.call(methods.setAlias, { path: `${other}@main`, target: `${other}/v1`, rollback: true });
  await client.unmount("/models");
  // The leader evaluates the name while its model is missing.
  await client.policies.set("other", { match: [`${other}/none`], to: "all" });
  await cluster.master.client.call(methods.rollouts, {});
  await client.mount("/models", "memory://models", { options: { sync: "always" } });
  assert.deepEqual([await publish("v3", "evil", output), await publish("v4", "best")], [`${other}/v1`, `${other}/v4`]);
});

test("an unmount refuses to lose the overwritten commit of an alias, and a forced one keeps the rejection", async (context) => {
  const { client, write, rollBack, remount, commitOf } = await begin(context);
  await write("", good);
  await remount(false);
  await write("", {});
  // The alias has not moved, so nothing has waited for the files of the new mount.
  await (await client.load(model)).done();
  await write("", bad);
  await rollBack();
  const { commit } = await write("", output);
  await assert.rejects(remount(false), { code: "not-empty", message: /chat@prod serves commit \w+, which has been/ });
  await remount(true);
  assert.ok((await write("", {})).isRejected);
  assert.ok(![await commitOf("prod"), await commitOf("main")].includes(commit));
});

test("after a restore, plain names wait like the aliases, and then reach what was published since the backup", async (context) => {
  const { client, cluster, write } = await begin(context);
  const other = "/models/acme/other";
  const upload = (path: string, hasManifest: boolean): void => {
    const files = { "model.onnx": Buffer.from(path), "config.json": Buffer.from("{}") };
    for (const [name, bytes] of Object.entries({ ...files, ...(hasManifest && manifestOf(files)) }))
      cluster.put(`${path}/${name}`, bytes, { modifiedMs: 1 });
  };
  const mains = () => Promise.all([model, other].map(async (each) => (await client.revision(each)).path.slice(-2)));
  upload(`${other}/v1`, true);
  await write("v1", good);
  await client.setAttributes(other, { set: { "revision.main": "v1" } });
  // A backup lacks the record of the cluster that is restored from it.
  await cluster.master.master.close();
  await cluster.master.journal.propose(
    encodeCommand({ kind: "set-setting", key: "restore/hold", value: null, timeMs: 0 }),
  );
  upload(`${model}/v2`, true);
  upload(`${other}/v2`, true);
  // Nothing shows that this one is complete.
  upload(`${other}/v3`, false);
  await cluster.master.restart({ samePort: true });
  for await (const _ of client.sync("/models", { recursive: true }));
  const call = cluster.master.client.call.bind(cluster.master.client);
  await cluster.until("v2 is checked", async () =>
    (await call(methods.versions, {})).versions.some(({ path, publishedMs }) => path.endsWith("v2") && publishedMs),
  );
  assert.deepEqual(await mains(), ["v1", "v1"]);
  await call(methods.changeRollout, { path: "/", action: "resume" });
  assert.deepEqual(await mains(), ["v2", "v2"]);
});
