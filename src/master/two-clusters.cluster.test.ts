import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { type Address, formatAddress } from "../base/address.ts";
import { silentLogger } from "../io/logger.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { ClusterClient, type ClusterClientLimits } from "../rpc/cluster-client.ts";
import { masterService } from "../rpc/master-service.ts";
import { TestMaster } from "../testing/fixtures/master.ts";
import { PausingClock } from "../testing/memory/pausing-clock.ts";

const { methods } = masterService;
let one: TestMaster;
let other: TestMaster;

before(async () => {
  one = await TestMaster.start({ clusterId: "cluster-one" });
  other = await TestMaster.start({ clusterId: "cluster-other" });
});
after(() => Promise.all([one.close(), other.close()]));

async function withClient(
  addresses: readonly Address[],
  use: (client: ClusterClient) => Promise<void>,
  limits: Partial<ClusterClientLimits> = {},
): Promise<void> {
  const client = new ClusterClient({
    network: new TcpNetwork(),
    addresses,
    service: masterService,
    mastersMethod: methods.masters,
    self: { software: "test", role: "client", name: "test" },
    clock: new PausingClock(),
    logger: silentLogger,
    limits,
  });
  try {
    await use(client);
  } finally {
    await client.close();
  }
}

test("a client that was given masters of two clusters changes neither, and names both", async () => {
  for (const masters of [
    [one, other],
    [other, one],
  ]) {
    const addresses = masters.map(({ master }) => master.rpcAddress);
    const check = async (client: ClusterClient): Promise<void> => {
      const mixed = (error: Error): boolean =>
        addresses.every((address) => error.message.includes(formatAddress(address))) &&
        /cluster-one/.test(error.message) &&
        /cluster-other/.test(error.message);
      await assert.rejects(client.call(methods.mkdir, { path: "/made" }), mixed);
      await assert.rejects(client.call(methods.stat, { path: "/" }, { readOnly: true }), mixed);
    };
    // Both live, however late their answers are.
    await withClient(addresses, check, { discoveryMs: 15_000 });
  }
  for (const { namespace } of [one, other]) assert.equal(namespace.counters.directories, 1);
});

test("an unresponsive address delays no change", async () => {
  const gone = { host: "127.0.0.1", port: 1 };
  await withClient([gone, one.master.rpcAddress], async (client) => {
    await client.call(methods.mkdir, { path: "/made" });
  });
  assert.equal(one.namespace.counters.directories, 2);
});
