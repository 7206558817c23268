/** A site that reaches its home only through a load balancer in front of workers, with access control and faults. */

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { WholeCommits } from "../../master/models/whole-commits.ts";
import type { AccessChange } from "../../rpc/access-schemas.ts";
import { ticketHeader } from "../../rpc/access-updates.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { connectRemote } from "../../under-store/cluster/remote.ts";
import { openUnderStore } from "../../under-store/open.ts";
import { nodeToken } from "../fixtures/master.ts";
import { safetensors } from "../fixtures/weight-files.ts";
import { Balancer } from "../memory/balancer.ts";
import { MemoryCluster } from "../memory/cluster.ts";
import { MemoryDisk } from "../memory/memory-disk.ts";
import { PausingClock } from "../memory/pausing-clock.ts";

const { methods } = masterService;
const mountOptions = { token: "hp_site_site" };
const random = new Random(45);
let home: MemoryCluster;
let site: MemoryCluster;
let balancer: Balancer;
let root: RpcClient;
let client: HeadpondClient;

before(async () => {
  home = await MemoryCluster.start({ clusterId: "home", workers: [{}, {}, {}], mounts: ["/models", "/private"] });
  root = home.master.connect("hp_root_root");
  await change({
    isOn: true,
    addCredentials: ["root", "site", "gone"].map((id) => ({ id, name: id, hash: digestHex("sha256", id) })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      ...["site", "gone"].map((to) => ({ to, right: "read", path: "/models" }) as const),
    ],
  });
  balancer = await Balancer.listen(home.workers.map(({ worker }) => worker.dataAddress));
  site = await MemoryCluster.start({ clusterId: "site", workers: [{}, {}], mounts: [] });
  client = connect({ masters: site.masters });
  await client.mount("/models", `headpond://${balancer.address}/models`, { options: mountOptions });
});
afterEach(() => {
  balancer.onSent = undefined;
  balancer.heal();
});
after(async () => {
  await Promise.all([client.close(), root.close()]);
  await site.close();
  await balancer.close();
  await home.close();
});

async function change(request: AccessChange): Promise<void> {
  const { version } = await root.call(methods.changeAccess, request);
  await home.until("the workers know the policy", () =>
    home.workers.every(({ worker }) => worker.access.version >= version),
  );
}

function remoteAs(token: string) {
  const parts = { clock: new PausingClock(), logger: silentLogger };
  return connectRemote({ addresses: [balancer.address], token: () => token, ...parts });
}

async function readAll(path: string): Promise<Uint8Array> {
  const file = await client.open(path);
  return file.read({ position: 0, length: file.sizeBytes });
}

/** Publishes a file and loads it at the site. `fault` runs when over half of it has crossed the link. */
async function load(
  name: string,
  fault?: () => void,
  { mount = "/models", to = "all" } = {},
): Promise<{ sizeBytes: number; linkBytes: number }> {
  const [path, bytes] = [`${mount}/${name}`, random.bytes(16 * MiB + 5)];
  home.put(`/models/${name}`, bytes, { sha256: true });
  for await (const _ of client.sync(mount));
  const before = balancer.totalBytes;
  balancer.onSent = () => {
    if (balancer.totalBytes - before < 0.6 * bytes.length) return;
    balancer.onSent = undefined;
    fault?.();
  };
  const job = await (await client.load(path, { to })).done();
  assert.equal(job.state, "succeeded", JSON.stringify(job));
  assert.equal(balancer.onSent, undefined, "the bytes came through the balancer");
  assert.equal(Buffer.compare(await readAll(path), bytes), 0);
  return { sizeBytes: bytes.length, linkBytes: balancer.totalBytes - before };
}

test("each byte leaves home's store once and crosses the link once, whichever worker answers", async () => {
  const { sizeBytes, linkBytes } = await load("plain");
  assert.equal(home.store("/models").originBytes(), sizeBytes);
  assert.ok(linkBytes >= sizeBytes && linkBytes <= 1.02 * sizeBytes, `${linkBytes}`);
  assert.ok(balancer.sentBytes.filter((bytes) => bytes > MiB).length > 1, "several workers shared the traffic");
});

for (const fault of ["dead", "silent"] as const) {
  test(`a load survives a ${fault} worker that the balancer still uses`, async () => {
    const { sizeBytes, linkBytes } = await load(fault, () => balancer.fail(0, fault));
    assert.ok(linkBytes <= 1.1 * sizeBytes, `${linkBytes}`);
  });
}

test("while the link is cut for longer than the timeout, cached files are served, and the load then resumes", async () => {
  home.put("/models/small", random.bytes(MiB));
  // One worker and one block at a time, so that two are complete at the cut. Only the partial one may cross again.
  const serial = { ...mountOptions, requestsMax: "1", requestTimeout: "2s", sync: "1s" };
  await client.mount("/serial", `headpond://${balancer.address}/models`, { options: serial });
  const cached = await readAll("/serial/small");
  const outage = async (): Promise<void> => {
    for (const target of [0, 1, 2]) balancer.fail(target, "silent");
    const options = { requestTimeout: "2s" };
    await assert.rejects(client.mount("/again", `headpond://${balancer.address}/models`, { options }));
    assert.equal(Buffer.compare(await readAll("/serial/small"), cached), 0);
  };
  let cut: Promise<void> | undefined;
  const { sizeBytes, linkBytes } = await load(
    "cut",
    () => {
      cut = outage().finally(() => balancer.heal());
    },
    { mount: "/serial", to: "worker=w1" },
  );
  await cut;
  await client.unmount("/serial");
  assert.ok(linkBytes <= sizeBytes + 4 * MiB, `${linkBytes}`);
});

test("a policy of the site accepts a version, also if home does not say which links it lacks", async (t) => {
  await client.policies.set("own", { match: ["/models/acme/chat"], to: "all", alias: "prod" });
  const publish = async (version: string, seed: number): Promise<void> => {
    const path = `/models/acme/chat/${version}`;
    home.put(`${path}/model.safetensors`, safetensors([1000], seed));
    home.put(`${path}/_SUCCESS`, "");
    for await (const _ of client.sync("/models", { recursive: true }));
    await site.until(`prod is ${version}`, async () => (await client.aliases.list())[0]?.target.path === path);
  };
  await publish("v1", 1);
  t.mock.method(WholeCommits.prototype, "linksIn", () => Promise.reject(new HeadpondError("denied", "not relayed")));
  await publish("v2", 2);
  await client.policies.remove("own");
});

test("other paths, other methods and a node's token are refused", async () => {
  home.put("/private/key", "secret");
  const { file } = await root.call(methods.open, { path: "/private/key" });
  const [asSite, asRoot, asNode] = [remoteAs("hp_site_site"), remoteAs("hp_root_root"), remoteAs(nodeToken)];
  try {
    await assert.rejects(asSite.call(methods.stat, { path: "/private/key" }), { code: "denied" });
    await assert.rejects(asSite.call(methods.describe, { id: file.id }), { code: "denied" });
    await assert.rejects(asRoot.call(methods.changeAccess, { isOn: false }), /relays reads but not changeAccess/);
    await assert.rejects(asNode.call(methods.stat, { path: "/models" }), /not relayed for a node's token/);
    const own = await asSite.call(methods.location, { path: "/models/plain" });
    const { ticket = "" } = await asSite.call(methods.describe, { id: own.file.id });
    const url = `http://${balancer.address}/v1/relay/${file.id}/0`;
    assert.equal((await fetch(url, { headers: { [ticketHeader]: ticket } })).status, 401);
  } finally {
    await Promise.all([asSite.close(), asRoot.close(), asNode.close()]);
  }
});

test("a revoked token is refused on its open connection, and so is its earlier ticket", async () => {
  const remote = remoteAs("hp_gone_gone");
  try {
    const { file } = await remote.call(methods.location, { path: "/models/plain" });
    const { ticket = "" } = await remote.call(methods.describe, { id: file.id });
    const status = async (): Promise<number> => {
      const url = `http://${balancer.address}/v1/relay/${file.id}/4`;
      const response = await fetch(url, { headers: { [ticketHeader]: ticket } });
      await response.arrayBuffer();
      return response.status;
    };
    assert.equal(await status(), 200);
    await change({ removeCredentials: ["gone"] });
    await assert.rejects(remote.call(methods.stat, { path: "/models" }), { code: "unauthenticated" });
    assert.equal(await status(), 401);
  } finally {
    await remote.close();
  }
});

test("a range that is not a whole block comes through the same address", async () => {
  const bytes = random.bytes(5 * MiB);
  const { etag } = home.put("/models/range", bytes);
  const runtime = { disk: new MemoryDisk(), clock: new PausingClock(), logger: silentLogger, environment: {} };
  const uri = `headpond://${balancer.address}/models`;
  const store = await openUnderStore(uri, { token: "hp_site_site" }, { ...runtime, metrics: new Metrics() });
  try {
    const [chunks, before] = [[] as Buffer[], balancer.totalBytes];
    const onChunk = (chunk: Uint8Array): void => void chunks.push(Buffer.from(chunk));
    await store.read("range", { etag, position: 3 * MiB, length: MiB + 9, onChunk });
    assert.equal(Buffer.compare(Buffer.concat(chunks), bytes.subarray(3 * MiB, 4 * MiB + 9)), 0);
    assert.ok(balancer.totalBytes - before > MiB);
  } finally {
    await store.close();
  }
});

test("an ordinary client that is given a data port as a master gets an error that says so", async () => {
  const mistaken = connect({ masters: [balancer.address] });
  try {
    await assert.rejects(mistaken.stat("/"), /a worker's data port, not a master/);
  } finally {
    await mistaken.close();
  }
});
