/** A home and two sites, one of which can feed the other. Each has its own CA and access control. */

import assert from "node:assert/strict";
import { after, before, beforeEach, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { manifestName, uploadMarker } from "../../base/models/model-files.ts";
import { parsePath } from "../../base/path.ts";
import { Random } from "../../base/random.ts";
import { checkCluster } from "../../base/status/checks.ts";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import type { DiskFile } from "../../io/disk/disk.ts";
import { BlockChecksums } from "../../io/hash/block-checksums.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { encodeManifest, manifestBlockBytes } from "../../io/hash/version-manifest.ts";
import { HttpClient } from "../../io/http/client.ts";
import { HttpResponse } from "../../io/http/response.ts";
import { IoThreads } from "../../io/io-threads.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { NodeClock } from "../../io/node-clock.ts";
import type { FileBody } from "../../io/sendfile/send.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import { issue, makeAuthority } from "../../io/tls/authority.ts";
import { MutualTls } from "../../io/tls/mutual-tls.ts";
import { ticketHeader } from "../../rpc/access-updates.ts";
import { masterService } from "../../rpc/master-service.ts";
import { RelaySpeed, relaySpeedLimits } from "../../under-store/cluster/relay-speed.ts";
import { connectRemote } from "../../under-store/cluster/remote.ts";
import { openUnderStore } from "../../under-store/open.ts";
import { Allowances } from "../../worker/egress/allowances.ts";
import { BlockEncoder, type FramesOrder } from "../../worker/encoding/block-encoder.ts";
import { peerLimits } from "../../worker/fetch/peer-client.ts";
import { HeldTasks } from "../../worker/loads/held-tasks.ts";
import { confirmedMs, RelayPasses } from "../../worker/serve/relay-passes.ts";
import { TestMaster } from "../fixtures/master.ts";
import { Balancer } from "../memory/balancer.ts";
import { MemoryDisk } from "../memory/memory-disk.ts";
import { startRelayingWorker } from "../memory/relaying-worker.ts";
import { MemoryUnderStore } from "../under-stores/memory.ts";
import { polling } from "../until.ts";
import { afterStep, bf16Weights, safetensorsFile } from "../weights.ts";

class SkippingClock extends NodeClock {
  skippedMs = 0;
  override monotonicMs(): number {
    return super.monotonicMs() + this.skippedMs;
  }
}

const { methods } = masterService;
const until = polling({ timeoutMs: 30_000, intervalMs: 20 });
const [clock, random, logger] = [new NodeClock(), new Random(61), silentLogger];
/** Of the under stores, which avoid a relay for a while after it has failed. */
const storeClock = new SkippingClock();
const store = new MemoryUnderStore({ clock, name: "models" });
const tensors = { a: bf16Weights(random, 2_200_000), b: bf16Weights(random, 2_200_000) };
const weights = safetensorsFile(tensors);
/** All clusters share this process, so their work delays a handshake. A worker that gave up would encode a block again. */
const patientPeers = { ...peerLimits, connectTimeoutMs: 30_000, probeTimeoutMs: 30_000 };
const cleanups: (() => Promise<unknown>)[] = [];
let threads: IoThreads;
type Cluster = Awaited<ReturnType<typeof start>>;
let home: Cluster;
let relay: Cluster;
let leaf: Cluster;

async function start(name: string, region: string, workerCount: number) {
  const authority = await makeAuthority(name, clock.wallMs(), 2);
  const issued = await issue(authority, { names: ["127.0.0.1"], use: "master", nowMs: clock.wallMs(), days: 1 });
  const ca = authority.certificate;
  const tls = new MutualTls({ ca, ...issued, clock });
  const runtime = { clock: storeClock, threads, disk: new MemoryDisk(), logger, environment: {} };
  const open = async (uri: string, options: Readonly<Record<string, string>>) =>
    uri === store.uri ? store : openUnderStore(uri, options, { ...runtime, metrics: new Metrics() });
  const master = await TestMaster.start({ clock, tls, clusterId: name, openUnderStore: open });
  cleanups.push(() => master.close());
  await master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials: [{ id: "root", name: "root", hash: digestHex("sha256", "root") }],
    grant: [{ to: "root", right: "admin", path: "/" }],
  });
  const metrics = Array.from({ length: workerCount }, () => new Metrics());
  const workers = await Promise.all(
    metrics.map((each, i) =>
      startRelayingWorker(
        master,
        tls,
        { id: `w${i}`, place: `${region}/a/w${i}` },
        {
          metrics: each,
          threads,
          limits: { closeGraceMs: 10, peer: patientPeers },
          incarnation: crypto.randomUUID(),
          openUnderStore: ({ uri, options }) => open(uri, options),
        },
      ),
    ),
  );
  const link = await Balancer.listen(workers.map(({ dataAddress }) => dataAddress));
  const client = connect({
    masters: [master.master.addresses.rpc],
    token: "hp_root_root",
    network: new TcpNetwork({ tls }),
  });
  cleanups.push(() => Promise.all([client, link, ...workers].map((each) => each.close())));
  await until("the workers know each other", () => workers.every(({ members }) => members.domainSize === workerCount));
  const metric = async (sample: string): Promise<number> =>
    (await Promise.all(metrics.map((each) => each.text())))
      .flatMap((text) => text.split("\n"))
      .filter((line) => line.startsWith(`headpond_worker_${sample}`))
      .reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  return { name, ca, master, workers, link, client, metric };
}

async function join(site: Cluster, paths: readonly string[], { address } = home.link): Promise<void> {
  const { invitation } = await home.client.sites.invite(site.name, paths, { address, replace: true });
  assert.deepEqual((await site.client.sites.join(invitation)).problems, []);
}

before(async () => {
  threads = await IoThreads.open({ countMax: 1, logger });
  cleanups.push(() => threads.close());
  home = await start("home", "aws/us-east-1", 2);
  relay = await start("relay", "gcp/us-central1", 2);
  leaf = await start("leaf", "gcp/us-east4", 1);
  for (const key of ["shared/readme", "secret/readme"]) store.put(key, Buffer.from(key));
  await home.client.mount("/m", store.uri, { options: { sync: "always", place: "aws/us-east-1" } });
  await join(relay, ["/m/shared"]);
  await join(leaf, ["/m/secret", "/m/shared"]);
});
beforeEach(async () => {
  storeClock.skippedMs += 60_000;
  relay.link.heal();
  await home.client.sites.set("relay", { relay: relay.link.address });
});
after(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup();
});

/** Loads a new model at each site in turn. Returns the bytes that home and the relay have sent, over its size. */
async function load(key: string, sites: readonly Cluster[], bytes = weights, options: { base?: string } = {}) {
  store.put(`${key}/model.safetensors`, bytes);
  const [homeBefore, relayBefore] = [home.link.totalBytes, relay.link.totalBytes];
  for (const { client } of sites) {
    for await (const _ of client.sync(`/m/${key.split("/")[0]}`));
    const job = await (await client.load(`/m/${key}`, options)).done();
    assert.equal(job.state, "succeeded", JSON.stringify(job));
    const file = await client.open(`/m/${key}/model.safetensors`);
    assert.equal(Buffer.compare(await file.read({ position: 0, length: file.sizeBytes }), bytes), 0);
  }
  return {
    home: (home.link.totalBytes - homeBefore) / bytes.length,
    relay: (relay.link.totalBytes - relayBefore) / bytes.length,
  };
}

async function findingAt({ client }: Cluster, code: string): Promise<string> {
  const find = async () =>
    checkCluster({ cluster: await client.cluster(), nowMs: clock.wallMs() }).find(
      (each) => each.code === code && each.state === "warning",
    );
  await until(`the cluster reports ${code}`, async () => (await find()) !== undefined);
  return (await find())?.message ?? "";
}

function assertWithin(share: number, least: number, most: number): void {
  assert.ok(share >= least && share <= most, `${share} is not within ${least} and ${most}`);
}

/** What home tells the leaf about a file. */
async function permitOf(path: string) {
  const { namespace } = leaf.master;
  const token =
    namespace.mountWithSecrets(namespace.mountOf(parsePath(path))?.id ?? assert.fail())?.options["token"] ?? "";
  const remote = connectRemote({ addresses: [home.link.address], ca: home.ca, token: () => token, clock, logger });
  cleanups.push(() => remote.close());
  const {
    file,
    ticket = "",
    site,
  } = await remote.call(methods.describe, { id: (await remote.call(methods.location, { path })).file.id });
  return { id: file.id, ticket, pass: site?.relay?.pass ?? "", remote };
}

async function statusAt({ link, ca }: Cluster, target: string, ticket: string): Promise<number> {
  const http = new HttpClient({ clock, clusterTls: MutualTls.trusting({ ca, clock }) });
  const request = { method: "GET", url: `http://${link.address}/v1/${target}/0`, headers: { [ticketHeader]: ticket } };
  try {
    return (await http.request(request)).status;
  } finally {
    await http.close();
  }
}

test("without a relay, home caches and encodes each block once, and its ledger has what each site got", async () => {
  await home.client.sites.set("relay", { relay: "off" });
  const sent = await load("shared/direct", [relay, leaf]);
  assertWithin(sent.home, 1.3, 1.45);
  assert.equal(await home.metric("encoder_input_bytes_total"), weights.length);
  const heldBytes = home.workers
    .flatMap(({ cache }) => [...cache.list()])
    .reduce((sum, file) => sum + file.heldBytes, 0);
  // Any worker may serve the header to a site's master.
  assertWithin(heldBytes, weights.length, weights.length + 4 * MiB);
  await until("the ledger has both sites", async () => {
    const { rows } = await home.client.egress.report({ by: ["place"] });
    const paid = rows.filter(({ bytes, dollars }) => dollars > 0 && Math.abs(bytes / weights.length - 0.68) < 0.03);
    return (
      paid
        .map(({ to = "" }) => to)
        .sort()
        .join() === "gcp/us-central1,gcp/us-east4"
    );
  });
});

test("with a relay, a model and its next checkpoint leave home once, even if the other site asks first", async () => {
  const cold = await load("shared/v1", [leaf, relay]);
  assertWithin(cold.home, 0.6, 0.72);
  assertWithin(cold.relay, 0.6, 0.72);
  const next = safetensorsFile(afterStep(random, tensors, 0.02));
  const delta = await load("shared/v2", [leaf, relay], next, { base: "/m/shared/v1" });
  assertWithin(delta.home, 0.005, 0.08);
  assertWithin(delta.relay, 0.005, 0.03);
});

test("a published version and its delta pass through a relay, and each site verifies them by the manifest", async () => {
  const publish = (key: string, bytes: typeof weights, options = {}) => {
    const blocks = new BlockChecksums(manifestBlockBytes);
    blocks.add(bytes);
    const file = { name: "model.safetensors", sizeBytes: bytes.length, sha256: digestHex("sha256", bytes) };
    store.put(`${key}/${manifestName}`, encodeManifest([{ ...file, checksums: blocks.bytes() }]));
    store.put(`${key}/${uploadMarker}`, new Uint8Array());
    return load(key, [leaf, relay], bytes, options);
  };
  const cold = await publish("shared/chat/v1", weights);
  for (const share of [cold.home, cold.relay]) assertWithin(share, 0.6, 0.72);
  const next = safetensorsFile(afterStep(new Random(1), tensors, 0.02));
  const delta = await publish("shared/chat/v2", next, { base: "/m/shared/chat/v1" });
  assertWithin(delta.relay, 0.005, 0.03);
  for (const { client, metric } of [leaf, relay]) {
    assert.equal((await client.revision("/m/shared/chat", "v2")).files.length, 1);
    await until("both are verified", async () => (await metric('digest_checks_total{method="manifest"}')) >= 2);
  }
});

test("a relay passes on the frames that it received, whichever of its workers has loaded them", async () => {
  const larger = { ...tensors, c: tensors.a, d: tensors.b, e: tensors.a, f: tensors.b };
  const before = await relay.metric("encoder_input_bytes_total");
  assertWithin((await load("shared/large1", [relay, leaf], safetensorsFile(larger))).relay, 0.6, 0.72);
  const next = safetensorsFile(afterStep(random, larger, 0.02));
  assertWithin((await load("shared/large2", [relay, leaf], next, { base: "/m/shared/large1" })).relay, 0.005, 0.03);
  assert.equal(await relay.metric("encoder_input_bytes_total"), before);
});

test("the encoded blocks of a freed or deleted file leave with it", async () => {
  await home.client.sites.set("relay", { relay: "off" });
  await load("shared/freed", [relay]);
  const { id } = (await home.client.location("/m/shared/freed/model.safetensors")).file;
  await home.client.free("/m/shared/freed");
  await until("home has freed it", () => home.workers.every(({ cache }) => cache.get(id) === undefined));
  const before = await home.metric("encoder_input_bytes_total");
  await load("shared/freed", [leaf]);
  assert.equal(await home.metric("encoder_input_bytes_total"), before + weights.length);
});

test("a policy's plan prices the link over which each site would get a version", async () => {
  store.put("shared/planned/config.json", Buffer.from("{}"));
  store.put("shared/planned/model.safetensors", weights);
  const pricesPerGb = async () => {
    const { steps } = await home.client.policies.plan({
      policy: { name: "p", match: ["/m/shared/planned"], siteTo: "all" },
    });
    return steps
      .flatMap(({ site, bytes, dollars = 0 }) => (site ? `${site} ${((dollars / bytes) * 1e9).toFixed(2)}` : []))
      .sort();
  };
  assert.deepEqual(await pricesPerGb(), ["leaf 0.02", "relay 0.08"]);
  await home.client.sites.set("relay", { relay: "off" });
  assert.deepEqual(await pricesPerGb(), ["leaf 0.08", "relay 0.08"]);
});

test("a delta that is not used says why", async () => {
  const before = await home.metric('missed_deltas_total{reason="base-unreadable"}');
  await load("secret/gone", [leaf]);
  const { id } = await permitOf("/m/secret/gone/model.safetensors");
  for (const { cache } of home.workers) await cache.free([id]);
  const read = store.read.bind(store);
  store.read = (key, options) => read(key.replace("gone", "absent"), options);
  assertWithin((await load("secret/next", [leaf], weights, { base: "/m/secret/gone" })).home, 0.6, 0.75);
  assert.ok((await home.metric('missed_deltas_total{reason="base-unreadable"}')) > before);
  assert.match(await findingAt(home, "missed-delta"), /secret\/next\/model.safetensors: .* the base is gone/);
});

test("home warns if its kernel refuses BBR", async (t) => {
  t.mock.method(HttpResponse.prototype, "requestBbr", async () => "refused");
  const { id, ticket } = await permitOf("/m/secret/readme");
  assert.equal(await statusAt(home, `relay/${id}`, ticket), 200);
  assert.match(await findingAt(home, "no-bbr"), /^w\d.*: the kernel refuses BBR/);
});

test("a pass opens one file at one relay, and none is issued for a path that the relay may not read", async () => {
  assert.equal((await permitOf("/m/secret/readme")).pass, "");
  const { id, ticket, pass, remote } = await permitOf("/m/shared/readme");
  assert.equal(await statusAt(relay, `site-relay/${id}`, pass), 200);
  for (const wrong of ["", ticket, `${pass}x`]) assert.equal(await statusAt(relay, `site-relay/${id}`, wrong), 401);
  for (const route of ["relay", "relay-digests", "files", "frames", "block-digest"]) {
    for (const at of [home, relay]) assertWithin(await statusAt(at, `${route}/${id}`, pass), 401, 403);
  }
  for (const at of [home, leaf]) assert.equal(await statusAt(at, `site-relay/${id}`, pass), 401);
  await assert.rejects(remote.call(methods.checkRelayPass, { pass }), { code: "unauthenticated" });
  await assert.rejects(remote.call(methods.configureSite, { name: "leaf", relay: leaf.link.address }), {
    code: "denied",
  });
});

test("a route must name a relay, and cannot be a cycle", async () => {
  await assert.rejects(home.client.sites.set("relay", { via: "leaf" }), /no site leaf relays/);
  await assert.rejects(home.client.sites.set("relay", { via: "relay" }), /cycle/);
  await home.client.sites.set("leaf", { via: "home" });
  assert.equal((await permitOf("/m/shared/readme")).pass, "");
  await home.client.sites.set("leaf", { via: "auto" });
});

test("other bytes from a relay are rejected although their checksum matches, and come from home", async (t) => {
  const frames = Reflect.get(BlockEncoder.prototype, "frames");
  t.mock.method(BlockEncoder.prototype, "frames", function (this: BlockEncoder, order: FramesOrder) {
    // The relay's mount is deeper than home's, so its keys are shorter.
    const isSwapped = order.file.key.startsWith("swapped") && order.block === 0;
    return frames.call(this, isSwapped ? { ...order, block: 1 as BlockIndex } : order);
  });
  assert.ok((await load("shared/swapped", [leaf])).relay > 0.3);
});

test("a block from home that does not match its checksum is read again", async (t) => {
  const frames = Reflect.get(BlockEncoder.prototype, "frames");
  const { mock } = t.mock.method(BlockEncoder.prototype, "frames");
  const bytes = random.bytes(200_000);
  mock.mockImplementationOnce(async function (this: BlockEncoder, order: FramesOrder) {
    const stored = await frames.call(this, order);
    const { file, position } = stored.body as FileBody;
    // This also damages the stored frames, which must not be sent again.
    await (file as DiskFile).write(Buffer.alloc(100), position + 1000);
    return stored;
  });
  store.put("secret/damaged", bytes);
  for await (const _ of leaf.client.sync("/m/secret"));
  const file = await leaf.client.open("/m/secret/damaged");
  assert.equal(Buffer.compare(await file.read({ position: 0, length: bytes.length }), bytes), 0);
  assert.equal(mock.callCount(), 2);
});

test("a load survives a relay that dies in the middle", async () => {
  const before = relay.link.totalBytes;
  relay.link.onSent = () => {
    if (relay.link.totalBytes - before < 2 * MiB) return;
    relay.link.onSent = undefined;
    for (const target of [0, 1]) relay.link.fail(target, "dead");
  };
  assertWithin((await load("shared/cut", [leaf])).relay, 0.2, 0.5);
  await until("the site reports it", async () => (await findingAt(leaf, "relay-failed")).includes("shared/cut"));
});

test("a slow relay is named, and left for home unless a budget forbids that", async (t) => {
  t.mock.method(RelaySpeed.prototype, "isSlow", () => true);
  const forgetDecision = (): void => void (storeClock.skippedMs += relaySpeedLimits.decidedMs);
  t.after(forgetDecision);
  const budget = { name: "slow", path: parsePath("/m/shared"), from: "aws/*", to: "*", limit: 1, hard: true };
  const { mock: received } = t.mock.method(Allowances.prototype, "setBudgets");
  await leaf.client.egress.setBudget({ ...budget, per: "month", unit: "bytes", readers: "refuse" });
  await until("the worker has it", () => received.calls.some(({ arguments: [all] }) => all.length === 1));
  const oneBlock = () => safetensorsFile({ a: bf16Weights(random, 1_500_000) });
  assertWithin((await load("shared/barred", [leaf], oneBlock())).relay, 0.6, 0.75);
  await leaf.client.egress.removeBudget("slow");
  await until("the budget is gone", () => received.calls.at(-1)?.arguments[0].length === 0);
  assert.match(await findingAt(leaf, "relay-slow"), /the relay relay sends .* bars home/);

  forgetDecision();
  await load("shared/trial", [leaf], oneBlock());
  const left = await load("shared/left", [leaf]);
  assertWithin(left.relay, 0, 0.01);
  await until("the site reports it", async () =>
    /much faster than the relay/.test(await findingAt(leaf, "relay-slow")),
  );
});

test("a delta passes through a relay that was added after its base was loaded", async () => {
  await home.client.sites.set("relay", { relay: "off" });
  await load("shared/early", [relay, leaf]);
  await home.client.sites.set("relay", { relay: relay.link.address });
  const next = safetensorsFile(afterStep(random, tensors, 0.02));
  assertWithin((await load("shared/late", [leaf], next, { base: "/m/shared/early" })).relay, 0.005, 0.03);
});

test("a site waits for a busy relay instead of paying for home", async (t) => {
  const { mock } = t.mock.method(RelayPasses.prototype, "admit");
  for (let call = 0; call < 12; call++)
    mock.mockImplementationOnce(() => Promise.reject(new HeadpondError("overloaded", "busy")), call);
  assertWithin((await load("shared/busy", [leaf])).relay, 0.6, 0.72);
});

test("a request for digests waits while home's store is slow", async (t) => {
  const digest = Reflect.get(BlockEncoder.prototype, "digest");
  let fetched: Promise<void> | undefined;
  const { mock } = t.mock.method(
    BlockEncoder.prototype,
    "digest",
    async function (this: BlockEncoder, order: FramesOrder) {
      await (fetched ??= clock.sleep(4500));
      return digest.call(this, order);
    },
  );
  assertWithin((await load("shared/slow", [leaf])).relay, 0.6, 0.72);
  assert.equal(mock.callCount(), 3, "one for each block");
});

test("a relay that loses home while it waits for a block sends the site to home", { timeout: 100_000 }, async (t) => {
  const ended = Promise.withResolvers<void>();
  t.after(() => ended.resolve());
  const { mock } = t.mock.method(RelayPasses.prototype, "admit");
  t.mock.method(BlockEncoder.prototype, "prefetch", async () => {
    mock.mockImplementation(() => Promise.reject(new HeadpondError("unauthenticated", "not confirmed")));
    await ended.promise;
    throw new HeadpondError("under-store", "home does not answer");
  });
  assertWithin((await load("shared/parted", [leaf])).relay, 0, 0.01);
});

test("a site's hard budgets apply to the link that a read really takes", { timeout: 100_000 }, async (t) => {
  const { egress } = leaf.client;
  const budget = { path: parsePath("/m/shared"), to: "*", limit: 1, hard: true, per: "month", unit: "bytes" } as const;
  const { mock: received } = t.mock.method(Allowances.prototype, "setBudgets");
  t.after(() => egress.removeBudget("aws"));
  for (const name of ["aws", "gcp"])
    await egress.setBudget({ ...budget, name, from: `${name}/*`, readers: "continue" });
  await until("the worker has both", () => received.calls.some(({ arguments: [all] }) => all.length === 2));
  const [{ mock }, before] = [t.mock.method(HeldTasks.prototype, "hold"), relay.link.totalBytes];
  const removed = until("the load pauses", () => mock.callCount() > 0).then(() => {
    assertWithin(relay.link.totalBytes - before, 0, MiB);
    return egress.removeBudget("gcp");
  });
  const [sent] = await Promise.all([load("shared/budgeted", [leaf]), removed]);
  assertWithin(sent.relay, 0.6, 0.72);
});

test("a hard budget at home pauses a site's load until it is removed", async (t) => {
  const budget = { name: "bill", path: parsePath("/m/secret"), from: "*", to: "gcp/*", limit: 1, hard: true };
  await home.client.egress.setBudget({ ...budget, per: "month", unit: "bytes", readers: "continue" });
  const { id, ticket } = await permitOf("/m/secret/readme");
  await until("home refuses", async () => (await statusAt(home, `relay/${id}`, ticket)) === 403);
  const { mock } = t.mock.method(HeldTasks.prototype, "hold");
  const removed = until("the site's load pauses", () => mock.callCount() > 0).then(() =>
    home.client.egress.removeBudget("bill"),
  );
  const [sent] = await Promise.all([load("secret/paused", [leaf]), removed]);
  assertWithin(sent.home, 0.6, 0.75);
});

test("a site keeps its cache when home's address changes", async () => {
  await load("shared/kept", [leaf]);
  const moved = await Balancer.listen(home.workers.map(({ dataAddress }) => dataAddress));
  cleanups.push(() => moved.close());
  const before = relay.link.totalBytes + home.link.totalBytes;
  await join(leaf, ["/m/secret", "/m/shared"], moved);
  assert.ok((await leaf.client.mounts()).every(({ uri }) => uri.includes(moved.address)));
  assert.equal((await (await leaf.client.load("/m/shared/kept")).done()).state, "succeeded");
  assertWithin(moved.totalBytes + relay.link.totalBytes + home.link.totalBytes - before, 1, MiB);
});

test("a revoked site gets nothing more from the relay, and a revoked relay feeds no site", async (t) => {
  const first = await permitOf("/m/shared/readme");
  assert.equal(await statusAt(relay, `site-relay/${first.id}`, first.pass), 200);
  await home.client.sites.revoke("leaf");
  await join(leaf, ["/m/secret", "/m/shared"]);
  await until("the pass is void", async () => (await statusAt(relay, `site-relay/${first.id}`, first.pass)) === 401);
  const second = await permitOf("/m/shared/readme");
  assert.notEqual(second.pass, "");
  // The relay is revoked while it fetches the second block of a load.
  const frames = Reflect.get(BlockEncoder.prototype, "frames");
  const [sentBefore, hasRelayed] = [relay.link.totalBytes, Promise.withResolvers<void>()];
  relay.link.onSent = () => void (relay.link.totalBytes - sentBefore > MiB && hasRelayed.resolve());
  const revoked = hasRelayed.promise.then(() => home.client.sites.revoke("relay"));
  t.mock.method(BlockEncoder.prototype, "frames", async function (this: BlockEncoder, order: FramesOrder) {
    if (order.block === 1) await revoked.then(() => clock.sleep(confirmedMs));
    return frames.call(this, order);
  });
  assertWithin((await load("shared/revoked", [leaf])).relay, 0.1, 0.45);
  assert.equal(await statusAt(relay, `site-relay/${second.id}`, second.pass), 401);
  assertWithin((await load("shared/after", [leaf])).relay, 0, 0.01);
  await join(relay, ["/m/shared"]);
  const { route } = (await home.client.sites.list()).sites.find(({ name }) => name === "relay") ?? {};
  assert.equal(route?.relayAddress, relay.link.address, "a relay that returns keeps its settings");
});
