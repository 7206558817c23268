/** Quotas, with a real master and real workers, and callers with the names of Kubernetes service accounts. */

import assert from "node:assert/strict";
import { mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { parseAddress } from "../base/address.ts";
import { loadConfig } from "../base/config-loader.ts";
import { HeadpondError } from "../base/errors.ts";
import type { WorkerId } from "../base/ids.ts";
import { parsePath } from "../base/path.ts";
import { checkCluster } from "../base/status/checks.ts";
import { KiB, MiB } from "../base/units.ts";
import { connect, type HeadpondClient } from "../client/connect.ts";
import { modelCatalogue } from "../client/models/catalogue.ts";
import { GatewayCallers } from "../gateway/gateway-callers.ts";
import { NodeLinks } from "../io/disk/links.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { digestHex } from "../io/hash/hash.ts";
import { silentLogger as logger } from "../io/logger.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { TeamPins } from "../master/quotas/team-pins.ts";
import { RpcClient } from "../rpc/client.ts";
import { masterService } from "../rpc/master-service.ts";
import { workerService } from "../rpc/worker-service.ts";
import { eventually, nodeToken } from "./fixtures/master.ts";
import { MemoryCluster } from "./memory/cluster.ts";
import { PausingClock } from "./memory/pausing-clock.ts";

const clock = new PausingClock();
const { prepareLease } = masterService.methods;
const worker = "w1" as WorkerId;
const modelBytes = MiB + 1;
const [a, b, c] = ["/models/acme/a", "/models/acme/b", "/models/acme/c"] as const;
const overQuota = (team: string) => ({ code: "no-space", message: new RegExp(`team ${team} would exceed its quota`) });
const names = { root: "root", chat: "pod:system:serviceaccount:chat:x", search: "pod:system:serviceaccount:search:x" };

/** The default quota has space for one model. */
async function start(t: TestContext, workerCount = 1) {
  const directory = await mkdtempDisposable(join(tmpdir(), "headpond-quotas-"));
  const workers = Array.from({ length: workerCount }, (_, i) => ({
    ...{ disk: new NodeDisk(), links: new NodeLinks(), showsModels: true },
    directories: [join(directory.path, String(i))],
    capacityBytes: 3 * MiB + 512 * KiB,
  }));
  const cluster = await MemoryCluster.start({ workers, limits: { replication: { intervalMs: 10 } } });
  const clients: HeadpondClient[] = [];
  t.after(async () => {
    await Promise.all(clients.map((client) => client.close()));
    await cluster.close();
    await directory.remove();
  });
  for (const name of ["a", "b", "c", "d"]) {
    cluster.put(`/models/acme/${name}/config.json`, name);
    cluster.put(`/models/acme/${name}/model.bin`, Buffer.alloc(MiB, name));
  }
  const users = Object.entries({ ...names, alice: "alice" });
  await cluster.master.client.call(masterService.methods.changeAccess, {
    isOn: true,
    addCredentials: users.map(([id, name]) => ({ id, name, hash: digestHex("sha256", "secret") })),
    grant: users.map(([id, to]) => ({ to, right: "admin" as const, path: id === "root" ? "/" : "/models" })),
  });
  const as = (token: string): HeadpondClient => {
    clients.push(connect({ masters: cluster.masters, token }));
    return clients.at(-1) as HeadpondClient;
  };
  const user = (id: string): HeadpondClient => as(`hp_${id}_secret`);
  const root = user("root");
  for (const each of cluster.workers) each.worker.showModels(modelCatalogue(as(nodeToken), each.worker.id));
  await root.quotas.set("*", "50%");
  const protectedBy = async (team: string): Promise<number> =>
    (await root.quotas.list()).find((quota) => quota.team === team)?.protectedBytes ?? 0;
  const preload = async (path: string): Promise<void> => void (await (await root.load(path, { to: "all" })).done());
  const callers = { root, chat: user("chat"), search: user("search"), alice: user("alice"), node: as(nodeToken) };
  return { cluster, ...callers, protectedBy, preload };
}

function acquire(client: HeadpondClient, path: string, holder = "an engine") {
  return client.acquireModel(path, { worker, holder, kind: "permanent" });
}

/** Sends a request that the SDK would not. */
function askWorker(
  t: TestContext,
  { workers }: MemoryCluster,
  token: string | undefined,
  request: { readonly path: string; readonly directory: string; readonly team: string; readonly ticket?: string },
) {
  const self = { software: "test", role: "client", name: "test", ...(token && { token }) };
  const address = parseAddress(workers[0]?.wire.address ?? "");
  const client = new RpcClient({ network: new TcpNetwork(), address, service: workerService, self, clock, logger });
  t.after(() => client.close());
  const terms = { worker, key: crypto.randomUUID(), kind: "permanent", durationMs: 1, holder: "test" } as const;
  return client.call(workerService.methods.acquireLease, { ...terms, ...request, path: parsePath(request.path) });
}

test("a lease counts against the caller's team, whatever it claims, and a shared model against each team", async (t) => {
  const { cluster, root, chat, search, node, protectedBy, preload } = await start(t);
  const first = await acquire(chat, a, "pod search/innocent");
  assert.deepEqual([await protectedBy("chat"), await protectedBy("search")], [modelBytes, 0]);
  await acquire(search, a);
  await assert.rejects(acquire(chat, b), {
    code: "no-space",
    message:
      /team chat would exceed its quota of 1.8 MiB on worker w1: it protects 1 MiB .* lease of .models.acme.a.*quota set/,
  });

  const { directory, lease } = await acquire(root, b);
  assert.equal(lease?.team, undefined);
  const request = { worker, path: b, directory, holder: "pod other/x" };
  await assert.rejects(chat.leases.acquire({ ...request, team: "other" }), overQuota("chat"));
  // As the CSI driver does it. Without a node's credential it must learn at once that it needs a ticket.
  const direct = { ...request, address: cluster.workers[0]?.wire.address ?? "", timeoutMs: 3_600_000 };
  await assert.rejects(chat.leases.acquire(direct), { code: "unauthenticated" });
  await assert.rejects(node.leases.acquire({ ...request, team: "chat" }), overQuota("chat"));
  const raw = cluster.master.connect("hp_chat_secret");
  t.after(() => raw.close());
  const { ticket } = await raw.call(prepareLease, { path: b, worker, isPermanent: true });
  await assert.rejects(
    askWorker(t, cluster, undefined, { ...request, ...(ticket && { ticket }), team: "other" }),
    overQuota("chat"),
  );

  await root.quotas.set("chat", "0");
  await (await acquire(chat, a)).release();
  await chat.free(a);
  assert.equal(await protectedBy("chat"), modelBytes);
  assert.deepEqual(
    (await chat.quotas.list()).map(({ team }) => team),
    ["*", "chat"],
  );
  await assert.rejects(chat.quotas.set("chat", "unlimited"), { code: "denied" });

  await root.quotas.remove("chat");
  await first.release();
  await preload(c);
  const results = await Promise.allSettled([acquire(chat, b), acquire(chat, c)]);
  assert.deepEqual(results.map(({ status }) => status).sort(), ["fulfilled", "rejected"]);
  assert.match(await (await fetch(`${cluster.master.http}/metrics`)).text(), /quota_used_ratio\{team="hidden"\} 0\.57/);
});

test("a worker applies the last known quota to leases while it has no leader", async (t) => {
  const { cluster, root, chat } = await start(t);
  const [one, other] = [await acquire(chat, a), await acquire(root, b)];
  await cluster.stopMaster();
  const lease = ({ path, directory }: typeof one) =>
    askWorker(t, cluster, nodeToken, { path, directory, team: "chat" });
  assert.equal((await lease(one)).team, "chat");
  await assert.rejects(lease(other), overQuota("chat"));
});

test("of two concurrent loads only one fits, and a running load counts until it ends", async (t) => {
  const { cluster, root, chat, protectedBy } = await start(t);
  const stall = Promise.withResolvers<void>();
  cluster.store("/models").inject({ operation: "read", fault: { kind: "wait", until: stall.promise } });
  const results = await Promise.allSettled([a, b].map((path) => chat.load(path, { to: "all" })));
  assert.deepEqual(results.map(({ status }) => status).sort(), ["fulfilled", "rejected"]);
  assert.equal(await protectedBy("chat"), modelBytes);
  const refused = (await root.why()).find(({ cause }) => cause === "no-space");
  assert.match(`${refused?.message} ${refused?.remedy}`, /its team would exceed its quota.*headpond quota/);
  stall.resolve();
  for (const result of results) if (result.status === "fulfilled") await result.value.done();
  assert.equal(await protectedBy("chat"), 0);
});

test("a pin counts before its files are cached, also for a restarted leader, and until it is removed", async (t) => {
  const { cluster, root, alice, protectedBy } = await start(t);
  await alice.pin(a);
  await assert.rejects(alice.pin(b), overQuota("user:alice"));
  await cluster.master.restart({ samePort: true });
  await eventually("the worker is back", async () => (await protectedBy("user:alice")) === modelBytes || undefined);
  await assert.rejects(alice.load(b, { to: "all", pin: true }), overQuota("user:alice"));
  await root.pin(a, false);
  await root.pin(a);
  await (await alice.load(b, { to: "all", pin: true, selection: { include: ["*.json"] } })).done();
  await eventually("only the selected file counts", async () => (await protectedBy("user:alice")) === 1 || undefined);
});

/** Whether `free` leaves the weights on the worker. */
async function isProtected(root: HeadpondClient, path: string): Promise<boolean> {
  return (await root.free(`${path}/model.bin`)).skippedPinned > 0;
}

async function evictableBytes(root: HeadpondClient, team: string): Promise<number> {
  return (await root.quotas.list()).find((quota) => quota.team === team)?.evictableBytes ?? 0;
}

/** Alice pins a model with one version, which then gets two more. */
async function startOutgrown(t: TestContext) {
  const world = await start(t);
  const { cluster, root, alice, preload } = world;
  const versions = ["v1", "v2", "v3"].map((name) => `/models/acme/chat/${name}`) as [string, string, string];
  for (const [at, path] of versions.entries()) {
    cluster.put(`${path}/model.bin`, Buffer.alloc(MiB, path));
    if (at === 0) await alice.pin("/models/acme/chat");
    await preload(path);
  }
  await cluster.until("two are beyond the quota", async () => (await evictableBytes(root, "user:alice")) === 2 * MiB);
  return { ...world, versions };
}

test("what a pin gains beyond the quota gives way to another team, unless an engine uses it", async (t) => {
  const { cluster, root, alice, search, protectedBy, versions } = await startOutgrown(t);
  assert.equal(await protectedBy("user:alice"), MiB);
  const finding = checkCluster(await alice.facts(await alice.cluster())).find(({ code }) => code === "quota");
  assert.match(finding?.message ?? "", /outgrown its quota: the newest 2 MiB/);
  await acquire(root, versions[2]);
  await cluster.until("it fits", async () => (await search.planLoad(b, { to: "all" })).problems.length === 0);
  await acquire(search, b);
  const ready = (await root.models({ path: "/models/acme/chat" })).filter(({ places }) => places[0]?.state === "READY");
  assert.deepEqual(
    ready.map(({ path }) => path),
    [versions[0], versions[2]],
  );
});

test("files beyond a quota are protected again by a larger quota, and by the pins of others", async (t) => {
  const { cluster, root, chat, versions } = await startOutgrown(t);
  const [{ worker: node }] = cluster.workers as [(typeof cluster.workers)[0]];
  const files = await Promise.all(versions.map(async (path) => (await root.location(`${path}/model.bin`)).file.id));
  const pinned = (expected: boolean[]) =>
    cluster.until(`${expected}`, () => files.every((id, at) => node.cache.get(id)?.isPinned === expected[at]));
  await pinned([true, false, false]);
  await chat.pin(versions[2]);
  await pinned([true, false, true]);
  await chat.pin(versions[2], false);
  await root.pin(versions[1]);
  await pinned([true, true, false]);
  await root.quotas.set("user:alice", "100%");
  await pinned([true, true, true]);
  await root.pin(versions[1], false);
  await root.quotas.set("user:alice", "0");
  await pinned([true, false, false]);
  await cluster.master.restart({ samePort: true });
  await cluster.until("the next leader agrees", async () => (await evictableBytes(root, "user:alice")) === 2 * MiB);
  await pinned([true, false, false]);
});

test("aliases that a team sets by hand count, protect only within its quota, and refuse nothing", async (t) => {
  const { cluster, root, alice, protectedBy, preload } = await start(t);
  for (const path of [a, b, c]) await preload(path);
  await alice.aliases.set(`${a}@prod`, a);
  await alice.aliases.set(`${b}@prod`, b);
  await root.aliases.set(`${c}@prod`, c);
  await cluster.until("the second is evictable", async () => (await evictableBytes(root, "user:alice")) >= MiB);
  assert.equal(await protectedBy("user:alice"), modelBytes + 1);
  assert.partialDeepStrictEqual((await alice.quotas.list()).at(-1)?.protections[0], { reason: "alias" });
  assert.deepEqual([await isProtected(root, a), await isProtected(root, c)], [true, true]);
  await (await acquire(alice, c)).release();
  assert.equal(await isProtected(root, b), false);
  await alice.aliases.remove(`${a}@prod`);
  await preload(b);
  await cluster.until("it has the space of the first", async () => (await protectedBy("user:alice")) === modelBytes);
  assert.equal(await isProtected(root, b), true);
});

test("the replicas of workers:// files count for their writer, or else for the teams that may write them", async (t) => {
  const { root, alice, node, protectedBy } = await start(t);
  const counts = (ofAlice: number, ofChat: number) =>
    eventually("they count", async () => {
      const bytes = [await protectedBy("user:alice"), await protectedBy("chat")];
      return (bytes[0] === ofAlice * KiB && bytes[1] === ofChat * KiB) || undefined;
    });
  for (const path of ["/models/scratch", "/open"]) await root.mount(path, "workers://", { options: { copies: "1" } });
  await root.permissions.change({ grant: [{ to: "everyone", right: "write", path: parsePath("/open") }] });
  for (const name of ["one", "two"]) await alice.write(`/models/scratch/${name}`, Buffer.alloc(MiB, name));
  await counts(2048, 0);
  await alice.write("/open/own", Buffer.alloc(KiB), { team: "chat" });
  await counts(2049, 0);
  const gateway = await new GatewayCallers({ client: node, clock }).find({ token: "hp_chat_secret" });
  await gateway.client.write("/open/own", Buffer.alloc(2 * KiB));
  await counts(2048, 2);
  await root.write("/models/scratch/three", Buffer.alloc(KiB));
  await counts(2049, 3);
  await acquire(alice, a);
});

test("an administrator's patch keeps a policy's team, and a new policy in its place has none", async (t) => {
  const { root, alice, protectedBy } = await start(t);
  const counts = (bytes: number) =>
    eventually("the quota follows", async () => (await protectedBy("user:alice")) === bytes || undefined);
  const { version } = await alice.policies.set("own", { match: [a], to: "all" });
  await counts(modelBytes);
  await root.policies.set("own", { match: [b], to: "all" }, { ifVersion: version });
  await eventually("the new model counts", async () => {
    const own = (await root.quotas.list()).find(({ team }) => team === "user:alice");
    return own?.protections.find(({ path }) => path === b);
  });
  await root.policies.set("own", { match: [b], to: "all" });
  await counts(0);
});

test("a team removes only its own pin, however often it tries, and the last holder ends it", async (t) => {
  const { root, chat, search, alice, preload } = await start(t);
  const isPinned = async (path: string) => (await root.stat(path)).pinned;
  for (const holders of [
    [chat, search],
    [root, chat],
    [chat, root],
  ]) {
    for (const holder of holders) await holder.pin(a);
    for (const _ of [1, 2]) assert.equal((await chat.pin(a, false)).isPinnedByOthers, true);
    assert.ok(await isPinned(a));
    await (holders.find((holder) => holder !== chat) as HeadpondClient).pin(a, false);
    assert.ok(!(await isPinned(a)));
  }
  for (const holder of [chat, search]) await holder.pin(a);
  await Promise.all([chat.pin(a, false), search.pin(a, false)]);
  assert.ok(!(await isPinned(a)));
  for (const holder of [chat, root]) {
    await holder.pin(a);
    assert.equal((await alice.pin(a, false)).isPinnedByOthers, true);
    assert.ok(await isPinned(a));
    await holder.pin(a, false);
    assert.ok(!(await isPinned(a)));
  }

  await preload(c);
  await root.load(c, { to: "all", pin: true, selection: { include: ["*.json"] } });
  await root.quotas.set("user:alice", "1GiB");
  await alice.pin("/models");
  for (const team of [chat, alice]) await team.pin("/models", false);
  assert.deepEqual([await isPinned(`${c}/config.json`), await isPinned(`${c}/model.bin`)], [true, false]);

  await preload(b);
  await chat.load(b, { to: "all", pin: true, selection: { include: ["*.json", "*.bin"] } });
  await search.load(b, { to: "all", pin: true, selection: { include: ["*.json"] } });
  await chat.pin(b, false);
  assert.deepEqual([await isPinned(`${b}/config.json`), await isPinned(`${b}/model.bin`)], [true, false]);
});

test("a team that unpins some files of a model leaves the pins that overlap with them", async (t) => {
  const { root, chat, search, preload } = await start(t);
  const selection = { include: ["*.json"] };
  for (const path of [a, b, c]) await preload(path);
  await root.pin(a);
  await chat.load(a, { to: "all", pin: true, selection });
  for (const path of [b, c]) {
    await chat.load(path, { to: "all", pin: true, selection });
    await search.pin(`${path}/config.json`);
  }
  for (const _ of [1, 2]) {
    for (const path of [a, b]) await chat.pin(path, false);
    await search.pin(`${c}/config.json`, false);
  }
  const isPinned = async (path: string) => (await root.stat(`${path}/config.json`)).pinned;
  assert.deepEqual(await Promise.all([a, b, c].map(isPinned)), [true, true, true]);
  await root.pin(a, false);
  await search.pin(`${b}/config.json`, false);
  await chat.pin(c, false);
  assert.deepEqual(await Promise.all([a, b, c].map(isPinned)), [false, false, false]);
});

test("a pin beyond its quota does not give up an earlier commit of workers:// files, which has no other copy", async (t) => {
  const { cluster, root, alice } = await start(t);
  const [{ worker: node }] = cluster.workers as [(typeof cluster.workers)[0]];
  const path = "/models/scratch/m";
  await root.mount("/models/scratch", "workers://", { options: { copies: "1" } });
  await alice.write(`${path}/config.json`, Buffer.alloc(MiB / 4));
  await alice.pin(path);
  await alice.write(`${path}/model.bin`, Buffer.alloc(MiB, "first"));
  const { id } = (await root.location(`${path}/model.bin`)).file;
  await root.revision(path, "main");
  await alice.write(`${path}/model.bin`, Buffer.alloc(MiB, "second"));
  await cluster.until("it is beyond the quota", async () => (await evictableBytes(root, "user:alice")) > 0);
  // The order for this pin follows any order for the earlier commit.
  await (await root.load(`${a}/config.json`, { to: "all" })).done();
  await root.pin(`${a}/config.json`);
  const later = (await root.location(`${a}/config.json`)).file.id;
  await cluster.until("it is pinned", () => node.cache.get(later)?.isPinned === true);
  assert.equal(node.cache.get(id)?.isPinned, true);
});

test("a team's policies are loaded as far as its quota goes, and the others wait with the reason", async (t) => {
  const { cluster, root, chat, search, protectedBy, preload } = await start(t, 2);
  const stateOf = async (path: string) => (await root.policies.versions({ path })).at(-1);
  const ready = (path: string) => eventually(path, async () => (await stateOf(path))?.state === "ready" || undefined);
  await root.policies.set("z", { match: [a], to: "all", owner: "cachedmodel/chat/a" });
  await ready(a);
  await acquire(chat, a);
  assert.equal(await protectedBy("chat"), modelBytes);

  await preload(b);
  await chat.policies.set("b", { match: [b], to: "all", owner: "cachedmodel/search/b" });
  const reason = await eventually("b is refused", async () => /quota.*/.exec((await stateOf(b))?.reason ?? "")?.[0]);
  assert.match(reason, /policy of .models.acme.a/);
  assert.equal(await protectedBy("search"), 0);
  assert.equal((await root.free(b)).skippedPinned, 0);
  await eventually("the workers have reported that", async () => (await stateOf(b))?.readyOn.length === 0 || undefined);
  const headers = { authorization: "Bearer hp_root_secret", accept: "text/html" };
  assert.match(await (await fetch(`${cluster.master.http}/teams`, { headers })).text(), /chat.*1 MiB of 1.8 MiB/s);

  await root.quotas.set("chat", "unlimited");
  await ready(b);
  await eventually("b counts for the team", async () => (await protectedBy("chat")) === 2 * modelBytes || undefined);
  await root.quotas.set("chat", "1MiB");
  await root.quotas.set("search", "100%");
  await acquire(search, c);
  await eventually("the worker has reported its leases and pins", async () => {
    const { problems } = await root.planLoad("/models/acme/d", { to: `worker=${worker}` });
    return problems.find((problem) => problem.includes("protected: 2 MiB by team chat, 1 MiB by team search"));
  });
  assert.ok((await root.free(b)).skippedPinned > 0);
});

test("a load that its worker refuses names the teams that protect the space, as a refused plan does", async (t) => {
  const { cluster, root, chat, search, alice, protectedBy } = await start(t);
  await root.quotas.set("*", "100%");
  // Until its next heartbeat, the leader takes a model that has just been loaded for evictable.
  t.mock.method(cluster.workers[0]?.worker.cache ?? assert.fail(), "keptBytes", () => 0);
  for (const path of [a, b]) await acquire(chat, path);
  await acquire(alice, c);
  await eventually("the leases are reported", async () => (await protectedBy("user:alice")) > 0 || undefined);
  await assert.rejects(acquire(search, "/models/acme/d"), {
    code: "no-space",
    message: /nothing more may be evicted \(protected: 2 MiB by team chat, 1 MiB by other teams; /,
  });
});

test("the refused loads of a user and of her policy name no user and no namespace", async (t) => {
  const { cluster, root, chat, alice, protectedBy } = await start(t);
  const d = "/models/acme/d";
  await root.quotas.set("*", "100%");
  for (const path of [a, b]) await acquire(chat, path);
  await acquire(alice, c);
  await eventually("the leases are reported", async () => (await protectedBy("user:alice")) > 0 || undefined);
  await assert.rejects(acquire(alice, d), /protected: 2 MiB by other teams, 1 MiB by this load's team; /);

  // The leader starts a policy's load only if it seems to fit, and a real cache would wait long for space.
  const { cache } = cluster.workers[0]?.worker ?? assert.fail();
  t.mock.method(cache, "keptBytes", () => 0);
  t.mock.method(cache, "open", () => Promise.reject(new HeadpondError("no-space", "it is full", { retryable: false })));
  await eventually("it seems to fit", async () => (await alice.planLoad(d)).problems.length === 0 || undefined);
  await alice.policies.set("d", { match: [d], to: "all" });
  const refusal = await eventually("the policy's load is refused", async () =>
    (await root.jobs()).flatMap(({ failed }) => failed).at(0),
  );
  assert.match(refusal.message, /protected: 2 MiB by other teams, . MiB by this load's team; /);
});

test("a team at its quota is a finding for itself, for administrators and in the metrics", async (t) => {
  const { cluster, root, chat, search } = await start(t);
  const found = async (client: HeadpondClient) =>
    checkCluster(await client.facts(await client.cluster())).flatMap(({ code, check }) =>
      code === "quota" ? check : [],
    );
  await acquire(chat, a);
  assert.deepEqual(await found(root), []);
  await root.quotas.set("chat", "1.1MiB");
  assert.deepEqual([await found(root), await found(chat), await found(search)], [["team chat"], ["team chat"], []]);
  await eventually(
    "it is a metric",
    async () =>
      /findings\{code="quota",state="warning"\} 1/.test(await (await fetch(`${cluster.master.http}/metrics`)).text()) ||
      undefined,
  );
  await assert.rejects(root.quotas.list({ worker: "typo" as WorkerId }), { code: "not-found" });
});

test("a team sees its own waiting pods and counts the others, and a pod that has its volumes does not wait", async (t) => {
  const { root, chat, search } = await start(t);
  const pod = { node: worker, model: a, sinceMs: 0, cause: "loading", volumeCount: 1 };
  for (const name of ["mounted", "half", "successor"]) await acquire(chat, a, `pod chat/${name}`);
  await root.reportKubernetes({
    pods: [
      { ...pod, pod: "chat/refused", cause: "no-space" },
      { ...pod, pod: "chat/mounted" },
      { ...pod, pod: "chat/half", volumeCount: 2 },
      { ...pod, pod: "chat/successor", sinceMs: Date.now() + 60_000 },
    ],
  });
  const names = async (client: HeadpondClient) => (await client.kubernetesStatus()).pods.map((each) => each.pod);
  assert.deepEqual([await names(chat), await names(search)], [["chat/refused", "chat/half", "chat/successor"], []]);
  const findings = checkCluster(await search.facts(await search.cluster()));
  assert.match(findings.find(({ code }) => code === "pod-stuck")?.message ?? "", /^1 pod of other teams/);
});

test("the setting is checked", () => {
  const parse = (quotas: unknown) => loadConfig({ file: { access: { quotas } } }).config["access.quotas"];
  assert.deepEqual(parse({ "*": "50%", "user:a": "unlimited" }), { "*": "50%", "user:a": "unlimited" });
  for (const bad of [{ Chat: "1GiB" }, { chat: "101%" }, { chat: "-1%" }, { chat: "lots" }, { "user:": "1GiB" }]) {
    assert.throws(() => parse(bad), { code: "invalid" });
  }
});

test("a team without pins does not wait while those of others are listed", async (t) => {
  const { chat, search, preload } = await start(t);
  await search.pin(b);
  await preload(a);
  const listed = Promise.withResolvers<void>();
  t.mock.method(TeamPins.prototype, "refresh", () => listed.promise);
  let isLeased = false;
  const leasing = acquire(chat, a).then(() => (isLeased = true));
  await eventually("it has its lease", () => isLeased).finally(listed.resolve);
  await leasing;
});
