/** One team has loaded a repository with its Hub token. Every way in must serve that team, and no other. */

import assert from "node:assert/strict";
import fs from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { GetObjectCommand, ListObjectsV2Command, S3Client } from "@aws-sdk/client-s3";
import type { JobId, WorkerId } from "../../base/ids.ts";
import { hubSettingsDefault } from "../../base/models/hub-settings.ts";
import type { Path } from "../../base/path.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { modelCatalogue } from "../../client/models/catalogue.ts";
import { CommitTree } from "../../gateway/fuse/commit-tree.ts";
import { GatewayCallers } from "../../gateway/gateway-callers.ts";
import { newSecretKey, SecretKeys } from "../../io/crypto/seal.ts";
import { NodeLinks } from "../../io/disk/links.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { ModelAccess } from "../../kubernetes/csi/model-access.ts";
import { nodeToken } from "../fixtures/master.ts";
import { temporaryDirectory } from "../fixtures/temporary-directory.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { type MemoryGateways, startMemoryGateways } from "../memory/gateways.ts";
import { startFakeHub } from "./fake-hub.ts";

const worker = "w1" as WorkerId;
const clock = new NodeClock();
const secretAccessKey = "s".repeat(40);
const alias = "/models/ours/chat@prod";
const directoryOf = (name: string): string => `/hub/models--acme--${name}`;

type Setup = { readonly isOn: boolean; readonly trait?: "private" | "gated"; readonly hasClusterToken?: boolean };
/** `id` is a user of the cluster. */
type Caller = { readonly id: string; readonly hubToken?: string };
type Model = { readonly name: string; readonly commit: string; readonly path: string; readonly job: JobId };

async function drain<T>(items: AsyncIterable<T>): Promise<T[]> {
  return Array.fromAsync(items);
}

async function read(client: HeadpondClient, path: string): Promise<string> {
  await using file = await client.open(path);
  return Buffer.from(await file.read({ position: 0, length: file.sizeBytes })).toString();
}

async function start(t: TestContext, { isOn, trait = "private", hasClusterToken = false }: Setup) {
  const closing: (() => unknown)[] = [];
  t.after(async () => {
    for (const close of closing.reverse()) await close();
  });
  const hub = await startFakeHub();
  closing.push(() => hub.close());
  const top = temporaryDirectory("hub-permission");
  fs.writeFileSync(join(top, "token"), hub.tokens.good);
  const commit = (name: string, branch = "main"): string =>
    hub.addCommit(
      `acme/${name}`,
      { "config.json": `{"of":"${name} ${branch}"}`, "model.safetensors": Buffer.from(safetensors([name.length])) },
      { branch },
    );
  const commits = { open: commit("open"), closed: commit("closed") };
  const next = commit("closed", "next");
  hub.setTraits("acme/closed", trait === "private" ? { private: true } : { gated: "manual" });
  const settings = {
    ...hubSettingsDefault,
    endpoint: hub.endpoint,
    ...(hasClusterToken && { tokenFile: join(top, "token") }),
  };
  const gateways = await startMemoryGateways({
    ...{ mounts: [], disk: new NodeDisk(), token: nodeToken, hub: settings, hubOrigin: settings },
    secrets: new SecretKeys([newSecretKey()]),
    limits: { publishing: { quietMs: 10 } },
    workers: [{ disk: new NodeDisk(), links: new NodeLinks(), showsModels: true, directories: [join(top, "cache")] }],
  });
  closing.push(gateways.close);
  const { cluster, client: node } = gateways;
  cluster.workers[0]?.worker.showModels(modelCatalogue(node, worker));
  await node.resolveModel("hf://acme/open");
  if (isOn) {
    const users = ["root", "owner", "other", "reader"];
    await node.permissions.change({
      isOn,
      addCredentials: users.flatMap((name) => [
        { id: name, name, hash: digestHex("sha256", "s") },
        { id: `${name}-key`, name, secret: secretAccessKey },
      ]),
      grant: [
        { to: "root", right: "admin", path: "/" as Path },
        { to: "reader", right: "load", path: "/" as Path },
        ...["owner", "other"].flatMap((to) => [
          { to, right: "load", path: "/hub" as Path } as const,
          { to, right: "write", path: "/models" as Path } as const,
        ]),
      ],
    });
    await cluster.until("the worker knows the policy", () => {
      return cluster.workers[0]?.worker.access.version === cluster.master.namespace.policy.version;
    });
  }
  const tokenOf = ({ id }: Caller): string | undefined => (isOn ? `hp_${id}_s` : undefined);
  /** A new process each time. */
  const as = (caller: Caller): HeadpondClient => {
    const token = tokenOf(caller);
    const client = connect({ masters: cluster.masters, hubToken: caller.hubToken, ...(token && { token }) });
    closing.push(() => client.close());
    return client;
  };
  const owner = { id: "owner", hubToken: hub.tokens.good };
  const load = async (caller: Caller, name: keyof typeof commits): Promise<Model> => {
    const job = await as(caller).load(`hf://acme/${name}`);
    const { state, path } = await job.done();
    assert.equal(state, "succeeded");
    return { name, commit: commits[name], path, job: job.id };
  };
  const restart = async (): Promise<void> => {
    await cluster.master.restart({ samePort: true });
    await cluster.until("the worker is back", async () => (await node.workers()).workers.length > 0);
  };
  const s3 = ({ id }: Caller): S3Client => {
    const credentials = isOn
      ? { accessKeyId: `${id}-key`, secretAccessKey }
      : { accessKeyId: "headpond", secretAccessKey: "headpond" };
    const client = new S3Client({ endpoint: gateways.s3, region: "us-east-1", forcePathStyle: true, credentials });
    closing.push(() => client.destroy());
    return client;
  };
  const http = async (caller: Caller, url: string, body?: object): Promise<string> => {
    const tokens = [tokenOf(caller), caller.hubToken].filter(Boolean).join("+");
    const response = await fetch(url, {
      headers: { "content-type": "application/json", ...(tokens && { authorization: `Bearer ${tokens}` }) },
      ...(body && { method: "POST", body: JSON.stringify(body) }),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`${response.status} ${text}`);
    return text;
  };
  /** The requests that the Hub has got with the owner's token. */
  const ownersRequests = (): string[] =>
    hub.requests.flatMap(({ headers, path }) => (headers.authorization === `Bearer ${hub.tokens.good}` ? [path] : []));
  return { hub, next, gateways, cluster, node, as, owner, load, restart, s3, http, tokenOf, ownersRequests, closing };
}

type World = Awaited<ReturnType<typeof start>>;
type Way = (caller: Caller, model: Model) => Promise<unknown>;

/** Each must succeed only for a caller that may have the model's bytes. */
function waysToBytes({ gateways, cluster, node, as, s3, http, tokenOf }: World): Record<string, Way> {
  const config = ({ path }: Model): string => `${path}/config.json`;
  const rpc = (caller: Caller, method: string, request: object) =>
    http(caller, `${cluster.master.http}/api/v1/rpc/${method}`, request);
  const callers = new GatewayCallers({ client: node, clock });
  const driver = new ModelAccess({
    ...{ node, worker: async () => worker, hubRoot: "/models" as Path, clock, logger: silentLogger },
    connectAs: (token, { hubToken }) => as({ id: token?.split("_")[1] ?? "", ...(hubToken && { hubToken }) }),
  });
  const volume = (caller: Caller, model: string) =>
    driver.admit(
      { model, layout: "flat", waits: true },
      { token: tokenOf(caller), hubToken: caller.hubToken },
      new AbortController().signal,
    );
  return {
    open: (caller, model) => read(as(caller), config(model)),
    "open, with an untidy path": (caller, model) => read(as(caller), config(model).replace("/hub/", "//hub/./")),
    "open through an alias": (caller, { name }) => read(as(caller), `${alias}-${name}/config.json`),
    "open through a link": async (caller, { name }) => {
      const client = as(caller);
      return read(client, (await client.followLinks(`/models/links/${name}`)).path);
    },
    "a ticket for a version's id": async (caller, model) =>
      rpc(caller, "describe", { id: (await node.open(config(model))).descriptor.id }),
    location: (caller, model) => as(caller).location(config(model)),
    "load by name": (caller, { name }) => as(caller).load(`hf://acme/${name}`),
    "load by path": (caller, { path }) => as(caller).load(path),
    "load as a base": (caller, { path }) =>
      rpc(caller, "planLoad", { path: directoryOf("open"), to: "all", base: path }),
    replicas: (caller, { path }) => rpc(caller, "replicas", { path, min: 1, max: 2 }),
    pin: (caller, { path }) => as(caller).pin(path),
    "a lease": async (caller, { path }) => {
      await using acquired = await as(caller).acquireModel(path, { worker, holder: "engine" });
      return fs.readFileSync(join(acquired.directory, "config.json"));
    },
    "a lease's ticket": (caller, { path }) => rpc(caller, "prepareLease", { path, worker, isPermanent: false }),
    "the JSON API": (caller, model) => rpc(caller, "open", { path: config(model) }),
    "the files gateway": (caller, model) => http(caller, gateways.files + config(model)),
    "the files gateway through an alias": (caller, { name }) =>
      http(caller, `${gateways.files}${alias}-${name}/config.json`),
    "the Hub mirror": (caller, { name }) => http(caller, `${gateways.hub}/acme/${name}/resolve/main/config.json`),
    "the Hub mirror through an alias": (caller, { name }) =>
      http(caller, `${gateways.hub}/ours/chat/resolve/prod-${name}/config.json`),
    "a FUSE mount": async (caller, { path }) => {
      const token = tokenOf(caller);
      const found = await callers.find(token === undefined ? {} : { token });
      const mountCaller = {
        client: found.clientWith(caller.hubToken),
        require: () => {},
        requireBytes: (at, { mountId }) => found.requireBytes(at, mountId, caller.hubToken),
      } satisfies Awaited<ReturnType<ConstructorParameters<typeof CommitTree>[1]["caller"]>>;
      return new CommitTree(await node.revision(path), { caller: async () => mountCaller }).open(
        "/config.json" as Path,
      );
    },
    "a volume by name": (caller, { name }) => volume(caller, `hf://acme/${name}`),
    "a volume by path": (caller, { path }) => volume(caller, path),
    "the S3 gateway": (caller, model) =>
      s3(caller).send(new GetObjectCommand({ Bucket: "hub", Key: config(model).slice("/hub/".length) })),
  };
}

/** Each answer has the model's name only for a caller that may know it. */
function waysToNames({ gateways, cluster, as, s3, http }: World): Record<string, Way> {
  const api = (caller: Caller, path: string) => http(caller, `${cluster.master.http}${path}`);
  const rpc = (caller: Caller, method: string, request = {}) =>
    http(caller, `${cluster.master.http}/api/v1/rpc/${method}`, request);
  return {
    stat: (caller, { path }) => as(caller).stat(path),
    "a local stat": (caller, { path }) => as(caller).stat(path, { consistency: "local" }),
    "a listing of the Hub": (caller) => drain(as(caller).list("/hub")),
    "a recursive listing": (caller) =>
      drain(as(caller).list("/", { recursive: true })).then((rows) => rows.filter((row) => !row.linkTarget)),
    revision: (caller, { path }) => as(caller).revision(path),
    models: (caller) => as(caller).models(),
    "a search": (caller) => rpc(caller, "modelPaths", { search: "acme" }),
    jobs: (caller) => as(caller).jobs(),
    "a job": (caller, { job }) => rpc(caller, "job", { id: job }),
    aliases: (caller) => as(caller).aliases.list(),
    "a watch": async (caller, { name }) => {
      const events = [];
      for await (const event of as(caller).watch("/", { fromIndex: 1 })) {
        events.push(event.path);
        if (event.path === "/models/end") return events.filter((path) => path.startsWith(directoryOf(name)));
      }
      return events;
    },
    "the JSON API": (caller) => api(caller, "/api/v1/models"),
    "the console": (caller) => api(caller, "/models"),
    "the files gateway": (caller) => http(caller, `${gateways.files}/hub?format=json`),
    "the Hub mirror": (caller, { name }) => http(caller, `${gateways.hub}/api/models/acme/${name}`),
    "the S3 gateway": (caller) => s3(caller).send(new ListObjectsV2Command({ Bucket: "hub" })),
  };
}

/** The ways that work for this caller. */
async function working(ways: Record<string, Way>, caller: Caller, model: Model, shows?: RegExp): Promise<string[]> {
  const found = [];
  for (const [name, way] of Object.entries(ways)) {
    const answer = await way(caller, model).then(
      (value) => (shows === undefined ? true : shows.test(JSON.stringify(value))),
      () => false,
    );
    if (answer === true) found.push(name);
  }
  return found;
}

/** Loads both models, and makes the aliases and links that lead to them. */
async function prepare(world: World): Promise<Record<"open" | "closed", Model>> {
  const { node, load, owner } = world;
  const models = { open: await load(owner, "open"), closed: await load(owner, "closed") };
  await node.mkdir("/models/links", { recursive: true });
  for (const { name, path } of Object.values(models)) {
    await node.aliases.set(`${alias}-${name}`, path);
    await node.symlink(`../..${path}/config.json`, `/models/links/${name}`);
  }
  await node.mkdir("/models/end");
  return models;
}

for (const isOn of [true, false]) {
  const mode = isOn ? "with access control" : "without access control";
  for (const trait of ["private", "gated"] as const) {
    test(`${mode}, only an approved caller gets a ${trait} model, and everyone a public one`, async (t) => {
      const world = await start(t, { isOn, trait });
      const { hub, owner, ownersRequests } = world;
      const { open, closed } = await prepare(world);
      const [bytes, names] = [waysToBytes(world), waysToNames(world)];
      const [allBytes, allNames] = [Object.keys(bytes), Object.keys(names)];
      const strangers = [{ id: "other" }, { id: "other", hubToken: hub.tokens.other }, { id: "reader" }];
      for (const stranger of strangers) {
        assert.deepEqual(await working(bytes, stranger, closed), []);
        if (trait === "private") assert.deepEqual(await working(names, stranger, closed, /closed/), []);
      }
      assert.deepEqual(await working(bytes, { id: "other" }, open), allBytes);
      assert.deepEqual(await working(names, { id: "other" }, open, /acme.{1,2}open/), allNames);
      // An S3 client cannot send a Hub token, so it needs a user that has presented one.
      const possible = (ways: string[]): string[] => ways.filter((way) => isOn || way !== "the S3 gateway");
      assert.deepEqual(await working(bytes, owner, closed), possible(allBytes));
      assert.deepEqual(await working(names, owner, closed, /acme.{1,2}closed/), possible(allNames));
      assert.ok(ownersRequests().every((path) => path.includes("acme/closed")));
    });

    test(`${mode}, no other caller makes the leader use the owner's token for a ${trait} model`, async (t) => {
      const world = await start(t, { isOn, trait });
      const { next, as, http, gateways, owner, load, ownersRequests } = world;
      const { job } = await load(owner, "closed");
      const before = ownersRequests();
      const snapshot = { name: "closed", commit: next, path: `${directoryOf("closed")}/snapshots/${next}`, job };
      for (const id of ["other", "root"]) {
        await working(
          { ...waysToBytes(world), "a ticket for a version's id": async () => {}, "a FUSE mount": async () => {} },
          { id },
          snapshot,
        );
        await working({ ...waysToNames(world), "a watch": async () => {} }, { id }, snapshot);
        const client = as({ id });
        await assert.rejects(client.load("hf://acme/closed@next"));
        await assert.rejects(client.stat(`${directoryOf("closed")}/refs/next`));
        await assert.rejects(client.load("/hub"), /contains a gated or private Hub repository/);
        await assert.rejects(http({ id }, `${gateways.hub}/api/models/acme/closed/revision/next`));
        await drain(client.sync("/hub", { recursive: true }));
      }
      await assert.rejects(as({ id: "root" }).policies.set("p", { match: [directoryOf("closed")], to: "all" }));
      assert.deepEqual(ownersRequests(), before);
    });

    test(`${mode}, an approved caller starts a cached ${trait} model from a new leader while the Hub is down`, async (t) => {
      const world = await start(t, { isOn, trait });
      const { hub, owner, restart } = world;
      const { closed } = await prepare(world);
      const ways = Object.entries(waysToBytes(world)).filter(([name]) => /^open$|by name|lease$|mirror$/.test(name));
      await hub.away();
      await restart();
      assert.deepEqual(
        await working(Object.fromEntries(ways), owner, closed),
        ways.map(([name]) => name),
      );
      for (const caller of [{ id: "other" }, { id: "other", hubToken: hub.tokens.other }])
        await assert.rejects(world.as(caller).open(`${closed.path}/config.json`, { timeoutMs: 1000 }));
    });
  }

  test(`${mode}, an approval ends when the Hub refuses its token, and an outage does not bring it back`, async (t) => {
    const { hub, as, owner, load, restart } = await start(t, { isOn });
    const { path } = await load(owner, "closed");
    const client = as(owner);
    // The client presents its token to the new leader by itself.
    await restart();
    assert.match(await read(client, `${path}/config.json`), /closed main/);
    hub.setReaders("acme/closed", []);
    await restart();
    await assert.rejects(read(client, `${path}/config.json`), { code: "not-found" });
    await hub.away();
    await restart();
    await assert.rejects(client.open(`${path}/config.json`, { timeoutMs: 1000 }));
  });
}

test("a user that has presented its token needs it no more, and a private name looks like a missing one", async (t) => {
  const { hub, gateways, as, http, owner, load } = await start(t, { isOn: true });
  const { path } = await load(owner, "closed");
  assert.match(await read(as({ id: "owner" }), `${path}/config.json`), /closed main/);
  const url = `${gateways.files}${path}/config.json`;
  assert.match(await http({ id: "owner" }, url), /closed main/);
  await assert.rejects(http({ id: "owner", hubToken: hub.tokens.other }, url), /404/);
  for (const consistency of ["linearizable", "local"] as const) {
    const refusal = (name: string) =>
      as({ id: "other" })
        .stat(directoryOf(name), { consistency })
        .catch((error: Error) => JSON.stringify(error).replaceAll(name, "NAME"));
    assert.equal(await refusal("closed"), await refusal("absent"));
  }
  const first = await drain(as({ id: "other" }).list("/hub", { limit: 1 }));
  assert.deepEqual(
    first.map((row) => row.path),
    [directoryOf("open")],
  );
});

test("a client with a token for one call still finds its model on a new leader", async (t) => {
  const { as, owner, restart } = await start(t, { isOn: false });
  const client = as({ id: "owner" });
  const { path } = await (await client.load("hf://acme/closed", { hubToken: owner.hubToken })).done();
  await restart();
  assert.equal((await client.models({ path })).length, 1);
  await assert.rejects(as({ id: "other" }).models({ path }), { code: "not-found" });
  await as({ id: "owner" }).load(path, { hubToken: owner.hubToken });
});

test("the leader fetches with the token of the caller that asks", async (t) => {
  const { hub, as, owner, load, ownersRequests } = await start(t, { isOn: true });
  hub.setReaders("acme/closed", [hub.tokens.good, hub.tokens.other]);
  await load(owner, "closed");
  const before = ownersRequests();
  const job = await as({ id: "other", hubToken: hub.tokens.other }).load("hf://acme/closed@next");
  assert.equal((await job.done()).state, "succeeded");
  assert.deepEqual(ownersRequests(), before);
});

test("an administrator sees and frees a team's private model, but does not read it", async (t) => {
  const { as, owner, load } = await start(t, { isOn: true });
  const { path } = await load(owner, "closed");
  const root = as({ id: "root" });
  assert.ok((await root.models()).some((model) => model.path === path));
  await assert.rejects(read(root, `${path}/config.json`), { code: "unauthenticated" });
  assert.ok((await root.free(path)).files > 0);
});

test("the cluster's token serves policies and administrators, and no team", async (t) => {
  const { hub, cluster, as, load } = await start(t, { isOn: true, hasClusterToken: true });
  const root = as({ id: "root" });
  await root.policies.set("p", { match: [directoryOf("closed")], to: "all", alias: "prod" });
  await cluster.until("the policy has loaded it", async () => (await root.aliases.list()).length > 0);
  const { path } = await load({ id: "root" }, "closed");
  await assert.rejects(read(as({ id: "other" }), `${path}/config.json`), { code: "unauthenticated" });
  await assert.rejects(as({ id: "other" }).load("hf://acme/closed"), /HF_TOKEN/);
  assert.match(await read(as({ id: "owner", hubToken: hub.tokens.good }), `${path}/config.json`), /closed main/);
});

test("without access control, the cluster's token serves S3 clients, which cannot send one", async (t) => {
  const world = await start(t, { isOn: false, hasClusterToken: true });
  const { closed } = await prepare(world);
  assert.ok((await working(waysToBytes(world), { id: "other" }, closed)).includes("the S3 gateway"));
});

test("an administrator's mount of one repository needs only a grant", async (t) => {
  const { hub, as } = await start(t, { isOn: true });
  const options = { endpoint: hub.endpoint, token: hub.tokens.good };
  await as({ id: "root" }).mount("/models/acme/ours", "hf://acme/closed", { readOnly: true, options });
  const other = as({ id: "other" });
  await using acquired = await other.acquireModel("acme/ours", { worker, holder: "engine" });
  assert.match(fs.readFileSync(join(acquired.directory, "config.json"), "utf8"), /closed main/);
  assert.match(await read(other, "/models/acme/ours/config.json"), /closed main/);
});

test("a public model needs no question to the leader or the Hub, and gets no token", async (t) => {
  const { hub, cluster, as, owner, load, ownersRequests } = await start(t, { isOn: true });
  const { path } = await load(owner, "open");
  const before = [await cluster.asked("authorize"), hub.requests.length];
  await read(as(owner), `${path}/config.json`);
  await (await as(owner).acquireModel(path, { worker, holder: "engine" }))[Symbol.asyncDispose]();
  assert.deepEqual([await cluster.asked("authorize"), hub.requests.length], before);
  assert.deepEqual(ownersRequests(), []);
});

test("a site keeps one team's private model from the others, also while home is down", async (t) => {
  const home = await start(t, { isOn: false });
  const settings = { ...hubSettingsDefault, endpoint: `${home.hub.endpoint}/not-for-sites` };
  const site: MemoryGateways = await startMemoryGateways({
    ...{ clusterId: "eu", mounts: [], workers: [{}], hub: settings, hubOrigin: settings },
  });
  home.closing.push(site.close);
  await site.client.mount("/hub", `headpond://${home.cluster.masters.join()}/hub`, { readOnly: true });
  const at = (hubToken?: string): HeadpondClient => {
    const client = connect({ masters: site.cluster.masters, hubToken });
    home.closing.push(() => client.close());
    return client;
  };
  const { path, state } = await (await at(home.owner.hubToken).load("hf://acme/closed")).done();
  assert.equal(state, "succeeded");
  const config = `${path}/config.json`;
  await assert.rejects(read(at(), config), { code: "unauthenticated" });
  assert.deepEqual(await at().models(), []);
  assert.equal((await fetch(site.files + config)).status, 404);
  await home.cluster.stopMaster();
  await site.cluster.master.restart({ samePort: true });
  await site.cluster.until("the worker is back", async () => (await site.client.workers()).workers.length > 0);
  assert.match(await read(at(home.owner.hubToken), config), /closed main/);
  await assert.rejects(at().open(config, { timeoutMs: 1000 }));
});
