/** The ports of a worker that restarts while no master answers, for each history of the access setting. */

import assert from "node:assert/strict";
import { afterEach, before, beforeEach, test } from "node:test";
import { type Address, formatAddress } from "../base/address.ts";
import type { Place } from "../base/place.ts";
import { Random } from "../base/random.ts";
import { GiB } from "../base/units.ts";
import { replaceFile } from "../io/disk/disk.ts";
import { digestHex } from "../io/hash/hash.ts";
import { IoThreads } from "../io/io-threads.ts";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { masterService } from "../rpc/master-service.ts";
import { RpcMaster } from "../worker/masters/rpc-master.ts";
import { Worker } from "../worker/worker.ts";
import { eventually, nodeToken, TestMaster } from "./fixtures/master.ts";
import { MemoryDisk } from "./memory/memory-disk.ts";
import { freePorts } from "./processes/role-process.ts";

const { methods } = masterService;
const record = "/cache/access.json";
let master: TestMaster;
let disk: MemoryDisk;
let fileId: string;
let stoppedMaster: Address;

type Setup = {
  /** `file`: from `access.tokenFile`. `implicit`: the node token that `up` generates. */
  readonly credential?: "file" | "implicit";
  readonly isMasterDown?: boolean;
};

function start({ credential, isMasterDown = false }: Setup): Promise<Worker> {
  const { clock, store } = master;
  const token = credential === undefined ? {} : { token: nodeToken };
  const link = new RpcMaster({
    ...{ network: new TcpNetwork(), clock, logger: silentLogger },
    address: isMasterDown ? stoppedMaster : master.master.rpcAddress,
    self: { software: "test", role: "worker", name: "worker", ...token },
  });
  const loopback = { host: "127.0.0.1", port: 0 };
  return Worker.start({
    threads: IoThreads.none,
    ...{ disk, clock, logger: silentLogger, metrics: new Metrics(), random: new Random(1), software: "test" },
    ...{ data: loopback, http: loopback, masters: [link], limits: { closeGraceMs: 10 } },
    incarnation: crypto.randomUUID(),
    place: "a/b/c/d" as Place,
    directories: [{ path: "/cache", capacityBytes: GiB }],
    openUnderStore: async () => store,
    nodeToken: token.token,
    expectsAccess: credential === "file",
  });
}

/** Which of the cached file, its holdings and the status a client without credentials gets. */
async function openRoutes(worker: Worker): Promise<string[]> {
  const [data, http] = [worker.dataAddress, worker.httpAddress].map(formatAddress);
  const routes = {
    file: `${data}/v1/files/${fileId}`,
    holdings: `${data}/v1/holdings/${fileId}`,
    status: `${http}/v1/status`,
  };
  const open: string[] = [];
  for (const [name, url] of Object.entries(routes)) {
    const response = await fetch(`http://${url}`);
    await response.arrayBuffer();
    if (response.ok) open.push(name);
  }
  return open;
}

async function afterRestart(setup: Setup): Promise<string[]> {
  const worker = await start(setup);
  try {
    return await openRoutes(worker);
  } finally {
    await worker.close();
  }
}

async function turnOn(): Promise<void> {
  const addCredentials = [{ id: "root", name: "root", hash: digestHex("sha256", "root") }];
  await master.client.call(methods.changeAccess, {
    isOn: true,
    addCredentials,
    grant: [{ to: "root", right: "admin", path: "/" }],
  });
}

const everything = ["file", "holdings", "status"];

before(async () => {
  const [port = 0] = await freePorts(1);
  stoppedMaster = { host: "127.0.0.1", port };
});
beforeEach(async () => {
  master = await TestMaster.start();
  disk = new MemoryDisk();
  await master.mount();
  master.memory.put("a", Buffer.from("weights"));
  fileId = (await master.client.call(methods.open, { path: "/m/a" })).file.id;
  const worker = await start({ credential: "implicit" });
  await eventually("the file is cached", async () => (await openRoutes(worker)).length === everything.length);
  await worker.close();
});
afterEach(() => master.close());

test("without access control, the cache is served while the masters are down", async () => {
  assert.deepEqual(await afterRestart({ isMasterDown: true }), everything);
  assert.deepEqual(await afterRestart({ isMasterDown: true, credential: "implicit" }), everything);
  await disk.unlink(record);
  assert.deepEqual(await afterRestart({ isMasterDown: true }), everything, "after an upgrade");
  assert.deepEqual(await afterRestart({ credential: "file" }), everything, "a master lifts the assumption");
});

test("the setting survives a restart without masters and without credentials, until it is turned off", async () => {
  await turnOn();
  assert.deepEqual(await afterRestart({ credential: "implicit" }), [], "also before the first heartbeat");
  assert.deepEqual(await afterRestart({ isMasterDown: true }), []);
  const root = master.connect("hp_root_root");
  await root.call(methods.changeAccess, { isOn: false });
  await root.close();
  assert.deepEqual(await afterRestart({}), everything);
  assert.deepEqual(await afterRestart({ isMasterDown: true }), everything);
});

test("a worker that was down when access control was turned on stays closed", async () => {
  await turnOn();
  assert.deepEqual(await afterRestart({ isMasterDown: true, credential: "file" }), []);
  assert.deepEqual(await afterRestart({}), [], "the master's refusal tells it");
  assert.deepEqual(await afterRestart({ isMasterDown: true }), []);
});

test("a worker with credentials and no readable setting stays closed", async () => {
  await disk.unlink(record);
  assert.deepEqual(await afterRestart({ isMasterDown: true, credential: "implicit" }), []);
  await replaceFile(disk, record, Buffer.from("{"));
  assert.deepEqual(await afterRestart({ isMasterDown: true }), []);
});
