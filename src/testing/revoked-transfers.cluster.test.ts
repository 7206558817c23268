/** Revocations reach tickets and running downloads, on the data port and on the gateways, and spare all others. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { get, type IncomingMessage } from "node:http";
import { after, before, test } from "node:test";
import { MiB } from "../base/units.ts";
import { digestHex } from "../io/hash/hash.ts";
import type { AccessChange } from "../rpc/access-schemas.ts";
import { ticketHeader } from "../rpc/access-updates.ts";
import type { RpcClient } from "../rpc/client.ts";
import { masterService } from "../rpc/master-service.ts";
import type { Worker } from "../worker/worker.ts";
import { nodeToken } from "./fixtures/master.ts";
import { type MemoryGateways, startMemoryGateways } from "./memory/gateways.ts";

const { methods } = masterService;
/** Far more than the socket buffers hold. */
const sizeBytes = 32 * MiB;
let gateways: MemoryGateways;
let root: RpcClient;
let worker: Worker;

before(async () => {
  gateways = await startMemoryGateways({ workers: [{}], token: nodeToken });
  for (const name of ["a", "b"]) gateways.cluster.put(`/models/acme/${name}/model.bin`, Buffer.alloc(sizeBytes, name));
  root = gateways.cluster.master.connect("hp_root_root");
  worker = gateways.cluster.workers[0]?.worker as Worker;
});
after(async () => {
  await root.close();
  await gateways.close();
});

const made = (name: string) => ({ id: name, name, hash: digestHex("sha256", name) });
const reads = (to: string, model: string) => ({ to, right: "read", path: `/models/acme/${model}` }) as const;

/** Resolves when the worker knows of the change, and the gateways have checked a caller against it. */
async function change(request: AccessChange): Promise<void> {
  const { version } = await root.call(methods.changeAccess, request);
  await gateways.cluster.until("the worker knows the policy", () => worker.access.version >= version);
  await (await fetch(`${gateways.files}/`, { headers: { authorization: "Bearer hp_root_root" } })).text();
}

/** Starts a download and does not read it. */
async function begin(url: string, headers: Record<string, string>): Promise<IncomingMessage> {
  const [response] = (await once(get(url, { headers, agent: false }), "response")) as [IncomingMessage];
  return response.on("error", () => {});
}

/** Downloads of a model from the data port, the files gateway and the Hub gateway. */
async function downloadsOf(name: string | undefined, model: string) {
  const token = name === undefined ? undefined : `hp_${name}_${name}`;
  const path = `/models/acme/${model}/model.bin`;
  const client = gateways.cluster.master.connect(token);
  const { file, ticket = "" } = await client.call(methods.open, { path });
  await client.close();
  const bearer = token === undefined ? {} : { authorization: `Bearer ${token}` };
  const start = (): Promise<IncomingMessage[]> =>
    Promise.all([
      begin(`http://${worker.address().data}/v1/files/${file.id}`, { [ticketHeader]: ticket }),
      begin(`${gateways.files}${path}`, bearer),
      begin(`${gateways.hub}/acme/${model}/resolve/main/model.bin`, bearer),
    ]);
  const running = await start();
  assert.deepEqual(
    running.map(({ statusCode }) => statusCode),
    [200, 200, 200],
  );
  return {
    /** Whether each download is complete once it is read. */
    finish: () => Promise.all(running.map(isComplete)),
    /** The statuses of the same requests now. */
    repeat: async () => (await start()).map((response) => response.destroy().statusCode),
  };
}

async function isComplete(response: IncomingMessage): Promise<boolean> {
  let bytes = 0;
  try {
    for await (const chunk of response as AsyncIterable<Buffer>) bytes += chunk.length;
  } catch {
    return false;
  }
  return bytes === sizeBytes;
}

test("turning access control on ends anonymous downloads", async () => {
  const downloads = await downloadsOf(undefined, "a");
  await change({
    isOn: true,
    addCredentials: ["root", "ann", "bo"].map(made),
    grant: [{ to: "root", right: "admin", path: "/" }, reads("ann", "a"), reads("bo", "a"), reads("bo", "b")],
  });
  assert.deepEqual(await downloads.finish(), [false, false, false]);
  assert.deepEqual(await downloads.repeat(), [401, 401, 401]);
});

test("revoking a token or a grant ends the downloads and tickets that rest on it, and no others", async () => {
  const [ofToken, ofGrant, spared] = [
    await downloadsOf("ann", "a"),
    await downloadsOf("bo", "a"),
    await downloadsOf("bo", "b"),
  ];
  await change({ removeCredentials: ["ann"], revoke: [{ to: "bo", path: "/models/acme/a" }] });
  assert.deepEqual(await ofToken.repeat(), [401, 401, 401]);
  assert.deepEqual(await ofGrant.repeat(), [401, 404, 404]);
  assert.deepEqual(await ofToken.finish(), [false, false, false]);
  assert.deepEqual(await ofGrant.finish(), [false, false, false]);
  assert.deepEqual(await spared.finish(), [true, true, true]);
});

test("a grant that is given again issues valid tickets", async () => {
  await change({ grant: [reads("bo", "a")] });
  assert.deepEqual(await (await downloadsOf("bo", "a")).finish(), [true, true, true]);
});

test("a token that was revoked before the masters went down is not taken from the gateways' cache", async () => {
  await change({ removeCredentials: ["bo"] });
  await gateways.cluster.stopMaster();
  const response = await begin(`${gateways.files}/models/acme/a/model.bin`, { authorization: "Bearer hp_bo_bo" });
  assert.equal(response.destroy().statusCode, 503);
});
