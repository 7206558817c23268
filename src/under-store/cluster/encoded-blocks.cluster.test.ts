/** Compression and deltas from a home cluster to a site, measured at the load balancer between them. */

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { Random } from "../../base/random.ts";
import { connect, type HeadpondClient } from "../../client/connect.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { ticketHeader } from "../../rpc/access-updates.ts";
import type { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { baseTicketsHeader } from "../../rpc/worker-service.ts";
import { Balancer } from "../../testing/memory/balancer.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";
import { afterStep, bf16Weights, safetensorsFile } from "../../testing/weights.ts";

const { methods } = masterService;
const random = new Random(48);
const tensors = { a: bf16Weights(random, 1_500_000), b: bf16Weights(random, 1_500_000) };
const [first, second] = ["/models/step-1/model.safetensors", "/models/step-2/model.safetensors"];
const third = "/models/step-3/model.safetensors";
const contents = {
  [third]: safetensorsFile(afterStep(random, tensors, 0.02)),
  [first]: safetensorsFile(tensors),
  [second]: safetensorsFile(afterStep(random, tensors, 0.02), true),
};
let home: MemoryCluster;
let site: MemoryCluster;
let balancer: Balancer;
let root: RpcClient;
let client: HeadpondClient;

before(async () => {
  home = await MemoryCluster.start({ clusterId: "home", workers: [{}, {}], mounts: ["/models"] });
  for (const [path, bytes] of Object.entries(contents)) home.put(path, bytes, { sha256: true });
  root = home.master.connect("hp_root_root");
  const { version } = await root.call(methods.changeAccess, {
    isOn: true,
    addCredentials: ["root", "site"].map((id) => ({ id, name: id, hash: digestHex("sha256", id) })),
    grant: [
      { to: "root", right: "admin", path: "/" },
      { to: "site", right: "read", path: "/models" },
    ],
  });
  await home.until("the workers know the policy", () =>
    home.workers.every(({ worker }) => worker.access.version >= version),
  );
  balancer = await Balancer.listen(home.workers.map(({ worker }) => worker.dataAddress));
  site = await MemoryCluster.start({ clusterId: "site", workers: [{}, {}], mounts: [] });
  client = connect({ masters: site.masters });
  await client.mount("/models", `headpond://${balancer.address}/models`, { options: { token: "hp_site_site" } });
});
after(async () => {
  await Promise.all([client.close(), root.close()]);
  await site.close();
  await balancer.close();
  await home.close();
});

/** Returns the share of the file's size that has crossed the link. */
async function load(path: string, options: { readonly base?: string } = {}): Promise<number> {
  const before = balancer.totalBytes;
  const job = await (await client.load(path.slice(0, path.lastIndexOf("/")), options)).done();
  assert.equal(job.state, "succeeded", JSON.stringify(job));
  const linkBytes = balancer.totalBytes - before;
  const file = await client.open(path);
  const bytes = await file.read({ position: 0, length: file.sizeBytes });
  assert.equal(Buffer.compare(bytes, contents[path] ?? assert.fail()), 0);
  return linkBytes / file.sizeBytes;
}

test("weights reach a site at 0.69 of their size, and the next checkpoint at 0.03", async () => {
  const cold = await load(first);
  assert.ok(cold > 0.6 && cold <= 0.69, `${cold}`);
  const delta = await load(second, { base: "/models/step-1" });
  assert.ok(delta <= 0.03, `${delta}`);
  const metered = site.workers.reduce((sum, { worker }) => sum + worker.egress.totalBytes, 0);
  // The link also carries metadata, and the first 64 KiB of each file, which the site's master checks.
  const recorded = metered + 2 * 64 * 1024;
  await site.until("the ledger has both", async () => (await client.egress.report()).total.bytes === recorded);
  const others = balancer.totalBytes - recorded;
  assert.ok(others >= 0 && others <= 40_000, `${others}`);
});

test("a base that becomes unreadable after it was offered costs only the saving", async (t) => {
  const { id } = (await client.open(first)).descriptor;
  for (const { worker } of site.workers) {
    const base = worker.cache.get(id) ?? assert.fail();
    t.mock.method(base, "readBlock", async () => new Uint8Array(0));
    t.mock.method(base, "withSource", () => Promise.reject(new Error("EIO")));
  }
  const share = await load(third, { base: "/models/step-1" });
  assert.ok(share > 0.6 && share <= 0.72, `${share}`);
});

test("without its ticket a base has no effect on the response, also after another caller has used it", async () => {
  const describe = async (path: string) => {
    const { id } = (await root.call(methods.location, { path })).file;
    return { id, ticket: (await root.call(methods.describe, { id })).ticket ?? assert.fail() };
  };
  const [base, file] = [await describe(first), await describe(second)];
  const { host, port } = home.workers[0]?.worker.dataAddress ?? assert.fail();
  const get = async (baseId: string, baseTicket: string): Promise<Buffer> => {
    const url = `http://${host}:${port}/v1/relay/${file.id}/0?encodings=frames1&bases=${baseId}`;
    const response = await fetch(url, { headers: { [ticketHeader]: file.ticket, [baseTicketsHeader]: baseTicket } });
    assert.equal(response.status, 200);
    const frames = Buffer.from(await response.arrayBuffer());
    // A busy machine may add wait frames before the first bytes.
    let start = 0;
    while (frames[start] === 3) start += 9;
    return frames.subarray(start);
  };
  const delta = await get(base.id, base.ticket);
  const alone = await get("", "");
  assert.ok(delta.length < alone.length / 10);
  for (const ticket of ["", file.ticket]) assert.ok((await get(base.id, ticket)).equals(alone));
});
