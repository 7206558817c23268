/** A fine-tune links to a file of its base. A token that may write only the fine-tune must not read that file, and others must. */

import assert from "node:assert/strict";
import fs from "node:fs";
import { dirname, join } from "node:path";
import { type TestContext, test } from "node:test";
import { GetObjectCommand, ListObjectsV2Command, S3Client } from "@aws-sdk/client-s3";
import type { Limit } from "../base/auth/access.ts";
import type { WorkerId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import type { MountCaller } from "../gateway/fuse/tree.ts";
import { VersionedTree } from "../gateway/fuse/versioned-tree.ts";
import { newSecretKey, SecretKeys } from "../io/crypto/seal.ts";
import { NodeLinks } from "../io/disk/links.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { digestHex } from "../io/hash/hash.ts";
import { NodeClock } from "../io/node-clock.ts";
import { masterService } from "../rpc/master-service.ts";
import { LocalUnderStore } from "../under-store/local/local.ts";
import { mountParts } from "./fixtures/lazy-mount.ts";
import { nodeToken } from "./fixtures/master.ts";
import { clusterWithClient } from "./fixtures/published.ts";
import { temporaryDirectory } from "./fixtures/temporary-directory.ts";
import { safetensors } from "./fixtures/weight-files.ts";
import { startMemoryGateways } from "./memory/gateways.ts";

const { methods } = masterService;
const template = "the template of the base";
const model = "/models/a/chat";
const linked = `${model}/chat_template.jinja`;
const writesA: Limit[] = [{ right: "write", path: "/models/a" as Path }];
const worker = "w1" as WorkerId;
const hash = digestHex("sha256", "s");
const secretAccessKey = "s".repeat(40);

async function start(t: TestContext) {
  const closing: (() => unknown)[] = [];
  t.after(async () => {
    for (const close of closing.reverse()) await close();
  });
  const top = temporaryDirectory("token-links");
  const onDisk = (name: string): string => {
    fs.mkdirSync(dirname(join(top, name)), { recursive: true });
    return join(top, name);
  };
  fs.writeFileSync(onDisk("models/base/llm/chat_template.jinja"), template);
  fs.writeFileSync(onDisk(`${model}/config.json`), "{}");
  fs.writeFileSync(onDisk(`${model}/model.safetensors`), safetensors([100]));
  fs.symlinkSync("../../base/llm/chat_template.jinja", onDisk(linked));
  const gateways = await startMemoryGateways({
    ...{ mounts: [], disk: new NodeDisk(), token: nodeToken },
    secrets: new SecretKeys([newSecretKey()]),
    workers: [{ disk: new NodeDisk(), links: new NodeLinks(), showsModels: true, directories: [onDisk("cache")] }],
  });
  closing.push(gateways.close);
  const { cluster } = gateways;
  const as = (id: string): HeadpondClient => {
    const client = connect({ masters: cluster.masters, token: `hp_${id}_s` });
    closing.push(() => client.close());
    return client;
  };
  cluster.workers[0]?.worker.showModels(modelCatalogue(gateways.client, worker));
  await cluster.master.client.call(methods.mount, { path: "/models", uri: `file://${top}/models` });
  await cluster.master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: ["root", "a"].map((id) => ({ id, name: id, hash })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "a", right: "admin", path: "/models/a" },
      { to: "a", right: "load", path: "/models/base" },
    ],
  });
  const [root, owner] = [as("root"), as("a")];
  const settled = () =>
    cluster.until("the worker knows the policy", () => {
      return cluster.workers[0]?.worker.access.version === cluster.master.namespace.policy.version;
    });
  await settled();
  const s3 = (id: string): S3Client => {
    const credentials = { accessKeyId: `${id}-key`, secretAccessKey };
    const client = new S3Client({ endpoint: gateways.s3, region: "us-east-1", forcePathStyle: true, credentials });
    closing.push(() => client.destroy());
    return client;
  };
  const get = async (url: string, id: string): Promise<string> =>
    (await fetch(url, { headers: { authorization: `Bearer hp_${id}_s` } })).text();
  /** Each reads a file of the model with a token. */
  const surfaces: Record<string, (id: string, name: string) => Promise<string | undefined>> = {
    "the SDK": (id, name) => read(as(id), `${model}/${name}`),
    "the files gateway": (id, name) => get(`${gateways.files}${model}/${name}`, id),
    "the Hub mirror": (id, name) => get(`${gateways.hub}/a/chat/resolve/main/${name}`, id),
    "the S3 gateway": async (id, name) =>
      (await s3(id).send(new GetObjectCommand({ Bucket: "models", Key: `a/chat/${name}` }))).Body?.transformToString(),
    "an engine's directory": async (id, name) => {
      await using acquired = await as(id).acquireModel(model, { worker, holder: "engine" });
      return fs.readFileSync(join(acquired.directory, name), "utf8");
    },
  };
  const issue = async (id: string, within: Limit[], by = owner): Promise<void> => {
    const addCredentials = [
      { id, name: "a", hash, within },
      { id: `${id}-key`, name: "a", secret: secretAccessKey, within },
    ];
    await by.permissions.change({ addCredentials });
    await settled();
  };
  return { cluster, gateways, root, owner, as, s3, get, surfaces, issue, onDisk };
}

/** The tree of a mount of `/models` that a worker serves. */
function fuseTree(client: HeadpondClient, checks: Partial<MountCaller>): VersionedTree {
  const parts = mountParts(client, new NodeClock(), new Map());
  const caller = async () => ({ ...(await parts.access.caller()), ...checks });
  return new VersionedTree({
    ...{ ...parts, access: { client, caller }, root: "/models" as Path, hubRoot: "/models" as Path, cacheMs: 1 },
    ...{ isInUse: () => false, exported: async () => undefined },
  });
}

async function read(client: HeadpondClient, path: string): Promise<string> {
  await using file = await client.open(path);
  return Buffer.from(await file.read({ position: 0, length: file.sizeBytes })).toString();
}

for (const surface of ["the SDK", "the files gateway", "the Hub mirror", "the S3 gateway", "an engine's directory"]) {
  test(`through ${surface}, only the token that could have made a link lacks its target`, async (t) => {
    const { surfaces, issue } = await start(t);
    const reads = (id: string, name = "chat_template.jinja") => surfaces[surface]?.(id, name).catch(String);
    await issue("ci", [{ right: "admin", path: "/models/a" as Path }]);
    await issue("wide", [
      { right: "admin", path: "/models/a" as Path },
      { right: "read", path: "/models/base" as Path },
    ]);
    // The first request finds the link, and the last one finds its target in the cache.
    assert.notEqual(await reads("ci"), template);
    assert.equal(await reads("wide"), template);
    assert.notEqual(await reads("ci"), template);
    if (/SDK|gateway/.test(surface)) assert.equal(await reads("ci", "config.json"), "{}");
    else assert.match((await reads("ci", "config.json")) ?? "", /may not read the target of the symbolic link/);
  });
}

test("a link that is cached before the token exists stays for its owner, and is hidden from the token everywhere", async (t) => {
  const { cluster, gateways, owner, as, s3, get, surfaces, issue } = await start(t);
  assert.equal(await surfaces["an engine's directory"]?.("a", "chat_template.jinja"), template);
  await owner.aliases.set(`${model}@prod`, model);
  const { file } = await cluster.master.connect("hp_a_s").call(methods.open, { path: linked });
  await issue("ci", writesA);
  await issue("child", [{ right: "load", path: model as Path }], as("ci"));
  await issue("all", [{ right: "write", path: "/models" as Path }]);
  assert.equal(await read(as("all"), linked), template);
  await issue("reader", [{ right: "load", path: model as Path }]);
  for (const [surface, reads] of Object.entries(surfaces)) {
    assert.equal(await reads("reader", "chat_template.jinja"), template, surface);
    for (const id of ["ci", "child"])
      assert.notEqual(await reads(id, "chat_template.jinja").catch(String), template, `${surface}, ${id}`);
  }
  const [ci, rpc] = [as("ci"), cluster.master.connect("hp_ci_s")];
  t.after(() => rpc.close());
  const byAlias = `${model}@prod/chat_template.jinja`;
  assert.equal(await read(owner, byAlias), template);
  await assert.rejects(read(ci, byAlias));
  assert.notEqual(await get(gateways.files + byAlias, "ci"), template);
  await assert.rejects(ci.acquireModel(`${model}@prod`, { worker, holder: "engine" }), { code: "denied" });
  await assert.rejects(rpc.call(methods.prepareLease, { path: model, worker, isPermanent: false }), { code: "denied" });
  await assert.rejects(rpc.call(methods.describe, { id: file.id }), { code: "denied" });
  const { id } = await rpc.call(methods.beginWrite, { path: "/models/a/copy" });
  await assert.rejects(rpc.call(methods.copyWrite, { id, path: "/models/a/copy", from: linked, etag: file.etag }), {
    code: "denied",
  });
  assert.doesNotMatch(JSON.stringify(await ci.models({ path: "/models/a" })), /directory/);
  const listed = await s3("ci").send(new ListObjectsV2Command({ Bucket: "models", Prefix: "a/chat/" }));
  assert.deepEqual(
    listed.Contents?.map(({ Key }) => Key),
    ["a/chat/config.json", "a/chat/model.safetensors"],
  );
});

test("a link stays hidden when its directory is renamed, by the token or into its scope", async (t) => {
  const { owner, as, issue } = await start(t);
  await owner.mkdir("/models/a/ci");
  await issue("ci", [{ right: "write", path: "/models/a/ci" as Path }]);
  assert.equal(await read(owner, linked), template);
  await owner.rename(model, "/models/a/ci/one");
  await assert.rejects(read(as("ci"), "/models/a/ci/one/chat_template.jinja"));
  await as("ci").rename("/models/a/ci/one", "/models/a/ci/two");
  await assert.rejects(read(as("ci"), "/models/a/ci/two/chat_template.jinja"));
  assert.equal(await read(as("ci"), "/models/a/ci/two/config.json"), "{}");
});

test("a rename that fails reveals no link at its destination", async (t) => {
  const { owner, as, issue, onDisk } = await start(t);
  const other = "/models/a/other/chat_template.jinja";
  fs.writeFileSync(onDisk("models/base/open/template"), "open");
  fs.symlinkSync("../../base/open/template", onDisk(other));
  await issue("ci", [...writesA, { right: "read", path: "/models/base/open" as Path }]);
  assert.deepEqual([await read(owner, linked), await read(as("ci"), other)], [template, "open"]);
  const ci = as("ci");
  await assert.rejects(ci.rename("/models/a/other", model));
  await assert.rejects(read(ci, linked));
  assert.deepEqual([await read(owner, linked), await read(ci, other)], [template, "open"]);
});

test("a link to a directory needs one note, however many files it has", async (t) => {
  const { cluster, owner, as, issue, onDisk } = await start(t);
  for (const name of ["one", "two", "sub/three"]) fs.writeFileSync(onDisk(`models/base/data/${name}`), name);
  fs.symlinkSync("../base/data", onDisk("models/a/data"));
  await issue("ci", writesA);
  for await (const _ of owner.sync("/models/a", { recursive: true }));
  const noted = () => cluster.master.namespace.policy.index.links.within("/models/a/data" as Path);
  assert.equal(noted().length, 1);
  const below: Limit = { right: "write", path: "/models/a/data/sub" as Path };
  await issue("below", [below]);
  await issue("both", [below, { right: "read", path: "/models/base/data/sub" as Path }]);
  const three = "/models/a/data/sub/three";
  for (const id of ["a", "both"]) assert.equal(await read(as(id), three), "sub/three");
  for (const id of ["ci", "below"]) await assert.rejects(read(as(id), three));
  fs.unlinkSync(onDisk("models/a/data"));
  fs.writeFileSync(onDisk("models/a/data/own"), "own");
  await owner.write("/models/a/change", Buffer.from("x"));
  await cluster.until("the note is gone", () => noted().length === 0);
  await assert.rejects(read(as("ci"), three));
  assert.equal(await read(as("ci"), "/models/a/data/own"), "own");
});

test("a token is issued while its file system is gone, and reads there once the links have been checked", async (t) => {
  const { cluster, owner, as, issue, onDisk } = await start(t);
  assert.equal(await read(owner, linked), template);
  await issue("earlier", [{ right: "write", path: "/models" as Path }]);
  const [present, gone] = [onDisk("models"), onDisk("gone")];
  fs.renameSync(present, gone);
  await issue("ci", writesA);
  await assert.rejects(read(as("ci"), linked));
  for (const id of ["a", "earlier"]) assert.equal(await read(as(id), linked), template);
  fs.renameSync(gone, present);
  await cluster.master.restart({ samePort: true });
  const ci = as("ci");
  await cluster.until("the token reads", async () => (await read(ci, `${model}/config.json`).catch(String)) === "{}");
  await assert.rejects(read(ci, linked));
});

test("a token is issued while its file system hangs, without the links there", async (t) => {
  const { owner, as, issue } = await start(t);
  assert.equal(await read(owner, linked), template);
  const hang = Promise.withResolvers<string[]>();
  t.mock.method(LocalUnderStore.prototype, "refusedLinks", () => hang.promise);
  await issue("ci", writesA);
  await assert.rejects(read(as("ci"), linked));
  assert.equal(await read(owner, linked), template);
  hang.reject(new Error("the test has ended"));
});

test("a token reads the file with which it has replaced a link", async (t) => {
  const { cluster, owner, as, issue } = await start(t);
  await issue("ci", writesA);
  assert.equal(await read(owner, linked), template);
  await as("ci").remove(linked);
  await as("ci").write(linked, Buffer.from("its own"));
  await cluster.until("the note is gone", () => cluster.master.namespace.policy.index.links.size === 0);
  assert.equal(await read(as("ci"), linked), "its own");
});

test("a grant that hides a link from everybody warns, and no start lacks its file until the target is granted too", async (t) => {
  const { root, owner, cluster } = await start(t);
  const grant = async (path: string): Promise<string> => {
    const warnings: string[] = [];
    const onWarning = (message: string) => void warnings.push(message);
    await root.permissions.change({ grant: [{ to: "b", right: "read", path: path as Path }] }, { onWarning });
    return warnings.join("\n");
  };
  const starts = async (name: string) => (await owner.acquireModel(name, { worker, holder: "engine" })).release();
  const refusal = /chat_template.jinja is a symbolic link/;
  await starts(model);
  assert.match(await grant("/models/a"), /need \/models\/a\/chat\/chat_template.jinja/);
  await assert.rejects(starts(model), refusal);
  await assert.rejects(owner.aliases.set(`${model}@prod`, model), refusal);
  await cluster.master.restart({ samePort: true });
  await cluster.until("the worker is back", async () => (await root.cluster()).workers[0]?.state === "live");
  for (const name of ["a/chat", model]) await assert.rejects(starts(name), refusal);
  assert.equal(await grant("/models/base"), "");
  await starts(model);
  assert.equal(await read(owner, linked), template);
});

test("a link that leaves a site's paths is hidden only there, where its model does not start", async (t) => {
  const { root, owner, cluster, as, surfaces, onDisk } = await start(t);
  fs.writeFileSync(onDisk("models/a/plain/model.safetensors"), safetensors([100]));
  const startsAtHome = () => surfaces["an engine's directory"]?.("a", "chat_template.jinja");
  assert.equal(await startsAtHome(), template);
  const within: Limit[] = [{ right: "read", path: "/models/a" as Path }];
  await root.permissions.change({
    addCredentials: [{ id: "site", name: "site:eu", hash, within }],
    grant: within.map((limit) => ({ to: "site:eu", ...limit })),
  });
  await assert.rejects(read(as("site"), linked));
  assert.equal(await read(owner, linked), template);
  assert.equal(await startsAtHome(), template);
  const { client: site } = await clusterWithClient(t, {
    clusterId: "site",
    stores: {},
    secrets: new SecretKeys([newSecretKey()]),
  });
  // A site reaches only the workers of its home.
  const address = cluster.workers[0]?.wire.address;
  await site.mount("/models/a", `headpond://${address}/models/a`, { options: { token: "hp_site_s" } });
  await assert.rejects(site.load(model), /chat_template.jinja is a symbolic link/);
  assert.equal((await site.planLoad("/models/a/plain")).files, 1);
});

test("a FUSE mount shows a token no commit with a link that is hidden from it", async (t) => {
  const { gateways, as, issue } = await start(t);
  await issue("ci", writesA);
  const resolves = (id: string) => {
    const requireWhole = async (path: Path) => void (await as(id).authorize(path, { to: "names" }));
    return fuseTree(gateways.client, { requireWhole }).readLink("/a/chat" as Path, t.signal);
  };
  await assert.rejects(resolves("ci"), { code: "denied" });
  assert.match(await resolves("a"), /\.versions\/a\/chat\//);
});
