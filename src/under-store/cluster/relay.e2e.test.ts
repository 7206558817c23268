/** A site reads from a home of real processes with TLS, worker certificates and access control, with only a token. */

import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { parseAddress } from "../../base/address.ts";
import { Random } from "../../base/random.ts";
import { MiB } from "../../base/units.ts";
import { connect } from "../../client/connect.ts";
import { HttpClient } from "../../io/http/client.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { makeAuthority } from "../../io/tls/authority.ts";
import { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { workerService } from "../../rpc/worker-service.ts";
import { Balancer } from "../../testing/memory/balancer.ts";
import { MemoryCluster } from "../../testing/memory/cluster.ts";
import { writeModel } from "../../testing/processes/cluster.ts";
import { type SecureHome, startSecureHome } from "../../testing/processes/secure-home.ts";
import { connectRemote, type RemoteOptions } from "./remote.ts";

const clock = new NodeClock();
const weights = new Random(1).bytes(24 * MiB + 7);
let directory: string;
let home: SecureHome;
let balancer: Balancer;

before(async () => {
  directory = await mkdtemp(join(tmpdir(), "headpond-test-"));
  await writeModel(join(directory, "store"), { "model.bin": weights });
  home = await startSecureHome(join(directory, "home"), join(directory, "store"), 2);
  balancer = await Balancer.listen(home.dataAddresses);
});
after(async () => {
  await balancer.close();
  await home[Symbol.asyncDispose]();
  await rm(directory, { recursive: true });
});

function remoteWith(options: Partial<RemoteOptions>) {
  const token = () => home.siteToken;
  return connectRemote({ addresses: [balancer.address], ca: home.ca, token, clock, logger: silentLogger, ...options });
}

async function stat(options: Partial<RemoteOptions>): Promise<void> {
  const remote = remoteWith(options);
  try {
    await remote.call(masterService.methods.stat, { path: "/models" });
  } finally {
    await remote.close();
  }
}

test("the site verifies home's CA and an optional name, and the worker's certificate gives it no access", async () => {
  await stat({ serverName: "home.internal" });
  const other = await makeAuthority("other", Date.now(), 1);
  await assert.rejects(stat({ ca: other.certificate }), { code: "unauthenticated" });
  await assert.rejects(stat({ serverName: "elsewhere" }), { code: "unauthenticated" });
  await assert.rejects(stat({ token: undefined }), { code: "unauthenticated", message: /requires a token/ });
});

test("without a certificate, the data port offers nothing but the relay", async () => {
  const { network } = remoteWith({});
  const http = new HttpClient({ clock, clusterTls: network.tls });
  const self = { software: "test", role: "client", name: "site", token: home.siteToken };
  const address = parseAddress(balancer.address);
  const rpc = new RpcClient({ network, address, service: workerService, self, clock, logger: silentLogger });
  try {
    const { id } = (await home.admin.open("/models/model.bin")).descriptor;
    for (const route of ["alive", `blocks/${id}/0`, `holdings/${id}`, `relay/${id}/0`, `files/${id}`]) {
      const response = await http.request({ method: "GET", url: `http://${balancer.address}/v1/${route}` });
      response.destroy();
      assert.equal(response.status, 401, route);
    }
    await assert.rejects(rpc.call(workerService.methods.free, { ids: [id] }), /no certificate was shown/);
  } finally {
    await Promise.all([http.close(), rpc.close()]);
  }
});

test("a load survives kill -9 of a worker behind the address", { timeout: 120_000 }, async () => {
  const site = await MemoryCluster.start({ clusterId: "site", mounts: [] });
  const client = connect({ masters: site.masters });
  try {
    const options = { ca: home.ca, token: home.siteToken };
    await client.mount("/models", `headpond://${balancer.address}/models`, { options });
    let killed: Promise<unknown> | undefined;
    balancer.onSent = () => {
      if (balancer.totalBytes > 2 * MiB) killed ??= home.workers[0]?.process.stop("SIGKILL");
    };
    assert.equal((await (await client.load("/models/model.bin")).done()).state, "succeeded");
    assert.ok(killed !== undefined);
    const file = await client.open("/models/model.bin");
    assert.equal(Buffer.compare(await file.read({ position: 0, length: weights.length }), weights), 0);
  } finally {
    await client.close();
    await site.close();
  }
});
