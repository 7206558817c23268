/** One switch of an alias, seen through all gateways. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import type { HeadpondError } from "../base/errors.ts";
import type { FileStatus } from "../base/file.ts";
import { connect } from "../client/connect.ts";
import { MemoryCluster } from "../testing/memory/cluster.ts";
import { type MemoryGateways, startMemoryGateways } from "../testing/memory/gateways.ts";
import { MemoryPolicy } from "../testing/memory/policy.ts";
import { sendSigned } from "../testing/signed-s3-requests.ts";

const chat = "/models/acme/chat";
const alias = `${chat}@prod`;
let world: MemoryGateways;

before(async () => {
  world = await startMemoryGateways();
  for (const version of ["v1", "v2"]) {
    world.cluster.put(`${chat}/${version}/config.json`, version);
    world.cluster.put(`${chat}/${version}/model.safetensors`, `weights of ${version}`);
  }
  world.cluster.put("/models/acme/one/config.json", "first");
  world.cluster.put("/models/acme/one/model.safetensors", "first weights");
});
after(() => world.close());

async function text(url: string): Promise<string> {
  const response = await fetch(url);
  assert.equal(response.status, 200, url);
  return response.text();
}

/** A model's `config.json` through its alias `prod`, from every gateway. */
async function everywhere(model: string): Promise<string[]> {
  const { client, files, hub, s3 } = world;
  const path = `/models/${model}@prod/config.json`;
  const file = await client.open(path);
  const answers = [
    Buffer.from(await file.read({ position: 0, length: file.sizeBytes })).toString(),
    await text(`${files}${path}`),
    await text(`${hub}/${model}/resolve/prod/config.json`),
    await text(`${hub}/${model}@prod/resolve/main/config.json`),
    String((await sendSigned(s3, "GET", path)).body),
  ];
  return [...new Set(answers)];
}

async function listed(rows: AsyncIterable<FileStatus>): Promise<FileStatus[]> {
  const all: FileStatus[] = [];
  for await (const row of rows) all.push(row);
  return all;
}

test("an alias switches on all gateways with one change, and back", async () => {
  const { client } = world;
  await client.aliases.set(alias, `${chat}/v1`);
  assert.deepEqual(await everywhere("acme/chat"), ["v1"]);
  const reader = await client.open(`${alias}/model.safetensors`);
  const { version } = await client.aliases.set(alias, `${chat}/v2`);
  assert.deepEqual(await everywhere("acme/chat"), ["v2"]);
  const old = Buffer.from(await reader.read({ position: 0, length: reader.sizeBytes })).toString();
  assert.equal(old, "weights of v1", "who has begun ends with what he began with");
  await client.aliases.set(alias, `${chat}/v1`, { ifVersion: version });
  assert.deepEqual(await everywhere("acme/chat"), ["v1"]);
  const [last] = await client.aliases.list({ path: chat, historyMax: 1 });
  assert.deepEqual(
    last?.history.map(({ to }) => to.path.slice(-2)),
    ["v1"],
  );
  const [known] = await client.aliases.list({ path: chat });
  assert.deepEqual(
    known?.history.map(({ from, to }) => [from?.path.slice(-2), to.path.slice(-2)]),
    [
      [undefined, "v1"],
      ["v1", "v2"],
      ["v2", "v1"],
    ],
  );
});

test("the S3 gateway serves weights only under a name that cannot move", async () => {
  const { client, s3, cluster } = world;
  await client.aliases.set(alias, `${chat}/v1`);
  const { commit } = await client.revision(`${chat}/v1`, "main");
  cluster.put("/models/acme/a@b/model.safetensors", "weights");
  const rows = [
    ["GET", `${alias}/model.safetensors`, 400],
    ["HEAD", `${alias}/model.safetensors`, 200],
    ["GET", `${alias}/config.json`, 200],
    ["GET", `${chat}/v1/model.safetensors`, 200],
    ["GET", `${chat}/v1@${commit}/model.safetensors`, 200],
    ["GET", "/models/acme/a@b/model.safetensors", 200],
  ] as const;
  for (const [method, path, status] of rows) assert.equal((await sendSigned(s3, method, path)).status, status, path);
  const { body } = await sendSigned(s3, "GET", `${alias}/model.safetensors`);
  assert.match(String(body), /name the version, as in s3:\/\/models\/acme\/chat\/v1\/model/);
});

test("names below an alias are listed as they were asked for", async () => {
  const { client, s3 } = world;
  await client.aliases.set(alias, `${chat}/v2`);
  const rows = await listed(client.list(alias, { recursive: true }));
  assert.deepEqual(
    rows.map(({ path }) => path),
    [`${alias}/config.json`, `${alias}/model.safetensors`],
  );
  assert.equal((await client.stat(alias)).path, alias);
  const listing = String((await sendSigned(s3, "GET", "/models?list-type=2&prefix=acme/chat%40prod/")).body);
  assert.match(listing, /<Key>acme\/chat@prod\/config.json<\/Key>/);
});

test("an alias stays on the commit of a model that is overwritten in place", async () => {
  const { client, cluster, hub } = world;
  const one = "/models/acme/one";
  await client.load(one).then((job) => job.done());
  const { target } = await client.aliases.set(`${one}@prod`, one);
  cluster.put(`${one}/config.json`, "second");
  cluster.put(`${one}/model.safetensors`, "second weights");
  assert.equal(await text(`${hub}/acme/one/resolve/main/config.json`), "second");
  assert.deepEqual(await everywhere("acme/one"), ["first"]);
  const rows = await listed(client.list(`${one}@prod`));
  assert.deepEqual(
    rows.map(({ path, sizeBytes }) => [path, sizeBytes]),
    [
      [`${one}@prod/config.json`, 5],
      [`${one}@prod/model.safetensors`, 13],
    ],
  );
  const [model] = await client.models({ path: `${one}@prod` });
  assert.deepEqual([model?.version, model?.places[0]?.state, model?.aliases], [target.commit, "READY", ["prod"]]);
  await assert.rejects(client.load(`${one}@prod`), /was overwritten since .* cannot be loaded onto others/);
  await assert.rejects(client.free(`${one}@prod`), /was overwritten since .* stay for as long as the alias/);
  await client.aliases.set(`${one}@prod`, one);
  assert.deepEqual(await everywhere("acme/one"), ["second"]);
  await client.aliases.set(`${one}@prod`, one, { commit: target.commit?.slice(0, 8) ?? "" });
  assert.deepEqual(await everywhere("acme/one"), ["first"]);
  // The bytes of this version have never been read.
  cluster.put(`${one}/model.safetensors`, "third weights");
  const third = (await client.revision(one)).commit;
  cluster.put(`${one}/model.safetensors`, "fourth weights");
  await client.revision(one);
  const lost = client.aliases.set(`${one}@prod`, one, { commit: third });
  await assert.rejects(lost, /is unavailable: it was overwritten .* do not have all of its bytes/);
});

test("the Hub mirror shows aliases as branches, and knows a version by its commit and its directory, too", async () => {
  const { client, hub } = world;
  await client.aliases.set(alias, `${chat}/v1`);
  const refs = JSON.parse(await text(`${hub}/api/models/acme/chat/refs`)) as {
    branches: { name: string; targetCommit: string }[];
  };
  const prod = refs.branches.find(({ name }) => name === "prod");
  const info = JSON.parse(await text(`${hub}/api/models/acme/chat/revision/prod`)) as { sha: string };
  assert.equal(prod?.targetCommit, info.sha);
  assert.equal(await text(`${hub}/acme/chat/resolve/${info.sha}/config.json`), "v1");
  assert.equal(await text(`${hub}/acme/chat/resolve/v2/config.json`), "v2");
});

test("an alias is read-only, and cannot be created if it would dangle or hide a path", async () => {
  const { client } = world;
  const refusals: readonly (readonly [() => Promise<unknown>, string, RegExp])[] = [
    [() => client.remove(alias, { recursive: true }), "invalid", /is an alias and leads to/],
    [() => client.write(`${alias}/new.json`, Buffer.from("{}")), "invalid", /is an alias/],
    [() => client.rename(`${chat}/v1`, `${alias}/v1`), "invalid", /is an alias/],
    [() => client.aliases.set(alias, `${chat}/v3`), "not-found", /v3/],
    [() => client.aliases.set(`${chat}@main`, `${chat}/v1`), "invalid", /main/],
    [() => client.aliases.set(chat, `${chat}/v1`), "invalid", /is not an alias/],
    [() => client.aliases.set(alias, `${chat}/v1/config.json`), "not-a-directory", /file/],
    [() => client.aliases.set(alias, `${chat}/v2`, { ifVersion: 0 }), "version-mismatch", /switched last by/],
    [() => client.aliases.remove(`${chat}@none`), "not-found", /there is no alias/],
  ];
  for (const [refused, code, message] of refusals) {
    await assert.rejects(refused(), (error: HeadpondError) => error.code === code && message.test(error.message));
  }
});

test("only callers that may read an alias's target may read through it", async () => {
  const policy = new MemoryPolicy().token("hp_a", "anna").token("hp_b", "ben");
  policy.grant("anna", "read", chat).grant("ben", "read", `${chat}/v1`);
  const limited = await startMemoryGateways({ policy });
  try {
    const { client, cluster, files, hub } = limited;
    for (const version of ["v1", "v2"]) cluster.put(`${chat}/${version}/model.safetensors`, version);
    const ask = async (url: string, token: string): Promise<string> => {
      const response = await fetch(url, { headers: { authorization: `Bearer ${token}` } });
      return response.ok ? response.text() : String(response.status);
    };
    const answers = async (): Promise<string[]> =>
      Promise.all(
        ["hp_a", "hp_b"].flatMap((token) => [
          ask(`${files}${alias}/model.safetensors`, token),
          ask(`${hub}/acme/chat/resolve/prod/model.safetensors`, token),
        ]),
      );
    await client.aliases.set(alias, `${chat}/v1`, { check: false });
    assert.deepEqual(await answers(), ["v1", "v1", "v1", "404"]);
    await client.aliases.set(alias, `${chat}/v2`, { check: false });
    assert.deepEqual(await answers(), ["v2", "v2", "404", "404"]);
    assert.equal(await ask(`${files}${alias}/`, "hp_b"), "404");
  } finally {
    await limited.close();
  }
});

test("an alias stays on the version that a mount has shown, when its store shows another one", async () => {
  const limits = { publishing: { quietMs: 20 }, replication: { intervalMs: 10 }, settleMs: 1 };
  const cluster = await MemoryCluster.start({ mounts: [], stores: { "/repo": { root: "c1" } }, limits });
  const client = connect({ masters: cluster.masters });
  try {
    for (const commit of ["c1", "c2"]) cluster.put(`/repo/${commit}/model.safetensors`, `weights ${commit}`);
    await client.mount("/repo", "memory://repo", { options: { sync: "20ms" } });
    await client.policies.set("repo", { match: ["/repo"], to: "all", keep: 2, alias: "prod" });
    const read = async (): Promise<string> => {
      const file = await client.open("/repo@prod/model.safetensors");
      return Buffer.from(await file.read({ position: 0, length: file.sizeBytes })).toString();
    };
    await cluster.until("prod is there", () =>
      read().then(
        (text) => text === "weights c1",
        () => false,
      ),
    );
    cluster.moveRoot("/repo", "c2");
    await cluster.until("prod has moved on", () => read().then((text) => text === "weights c2"));
    const alias = (await client.aliases.list())[0];
    const commit = alias?.history[0]?.to.commit ?? "";
    await client.aliases.set("/repo@prod", "/repo", { commit });
    assert.equal(await read(), "weights c1");
  } finally {
    await client.close();
    await cluster.close();
  }
});
