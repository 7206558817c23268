/** A real worker of a `TestMaster`, whose data port relays the calls of sites. */

import type { WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { Random } from "../../base/random.ts";
import { IoThreads } from "../../io/io-threads.ts";
import { silentLogger } from "../../io/logger.ts";
import { Metrics } from "../../io/metrics.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import type { MutualTls } from "../../io/tls/mutual-tls.ts";
import { RpcMaster } from "../../worker/masters/rpc-master.ts";
import type { WorkerOptions } from "../../worker/options.ts";
import { Worker } from "../../worker/worker.ts";
import type { TestMaster } from "../fixtures/master.ts";
import { MemoryDisk } from "./memory-disk.ts";

export function startRelayingWorker(
  { master, clock, store }: TestMaster,
  tls: MutualTls | undefined,
  { id = "w1", place = "test/region/zone/host" } = {},
  overrides: Partial<WorkerOptions> = {},
): Promise<Worker> {
  const network = new TcpNetwork({ tls });
  const logger = silentLogger;
  const any = { host: "127.0.0.1", port: 0 };
  const self = { software: "test", role: "worker", name: id };
  return Worker.start({
    ...{
      clock,
      logger,
      tls,
      data: any,
      http: any,
      software: "test",
      incarnation: "incarnation-1",
      id: id as WorkerId,
    },
    ...{ threads: IoThreads.none, disk: new MemoryDisk(), random: new Random(1), metrics: new Metrics() },
    place: place as Place,
    directories: [{ path: "/cache", capacityBytes: 1 << 30 }],
    gateways: () => ({}),
    masters: [new RpcMaster({ address: master.rpcAddress, network, self, clock, logger })],
    relayTo: { network, masters: [master.rpcAddress] },
    openUnderStore: async () => store,
    limits: { closeGraceMs: 10 },
    ...overrides,
  });
}
