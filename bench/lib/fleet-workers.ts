/**
 * Many simulated workers in one process. They use the real master connections, but have no data and no ports. Prints a
 * JSON line whenever the number of workers that know the leader and have its full worker list changes.
 *
 * Usage: `fleet-workers.ts FIRST COUNT TOTAL MASTERS FILES`. FILES lists the ids of the files that they report.
 */

import { readFileSync } from "node:fs";
import { parseAddressSetting } from "../../src/base/address.ts";
import type { FileVersionId, WorkerId } from "../../src/base/ids.ts";
import type { Place } from "../../src/base/place.ts";
import { Random } from "../../src/base/random.ts";
import type { Holding } from "../../src/base/worker-messages.ts";
import { silentLogger } from "../../src/io/logger.ts";
import { NodeClock } from "../../src/io/node-clock.ts";
import { TcpNetwork } from "../../src/io/tcp-network.ts";
import { masterLinkLimits, type WorkerView } from "../../src/worker/masters/master-link.ts";
import { MasterLinks } from "../../src/worker/masters/master-links.ts";
import { RpcMaster } from "../../src/worker/masters/rpc-master.ts";

/** Number of this process's registered workers, by the address of the leader that they follow. */
export type FleetReport = { readonly there: Readonly<Record<string, number>> };

const filesEach = 500;
const reportMs = 100;
/** Maximum workers that register concurrently while the fleet starts. */
const startingMax = 50;
/** Number of worker list versions per term (`master/workers/worker-registry.ts`). */
const listsPerTerm = 2 ** 22;

const [firstText, countText, totalText, masters = "", filesPath = ""] = process.argv.slice(2);
const first = Number(firstText);
const count = Number(countText);
const total = Number(totalText);
const masterCount = masters.split(",").length;
const clock = new NodeClock();
const network = new TcpNetwork();
const files = (JSON.parse(readFileSync(filesPath, "utf8")) as FileVersionId[]).map(
  (id): Holding => ({ id, blockCount: 8, complete: true, originBytes: 0 }),
);

class SimulatedWorker {
  readonly #links: MasterLinks;
  #list: { readonly version: number; readonly workers: readonly unknown[] } = { version: 0, workers: [] };

  constructor(number: number) {
    const id = `worker-${String(number).padStart(5, "0")}` as WorkerId;
    const random = new Random(number);
    const connect = (address: string): RpcMaster => {
      const self = { software: "simulated", role: "worker", name: id };
      return new RpcMaster({ address: parseAddressSetting(address), network, clock, logger: silentLogger, self });
    };
    this.#links = new MasterLinks({
      masters: masters.split(",").map(connect),
      connect,
      clock,
      random,
      logger: silentLogger,
      limits: masterLinkLimits,
    });
    const address = {
      id,
      place: `cloud/region/zone-${number % 4}/${id}` as Place,
      data: `${id}.fleet.internal:7080`,
      http: `${id}.fleet.internal:7081`,
      gateways: { hf: `${id}.fleet.internal:7083`, files: `${id}.fleet.internal:7084` },
    };
    const held = Array.from({ length: filesEach }, (_, i) => files[(number * 97 + i) % files.length] as Holding);
    const worker: WorkerView = {
      id,
      incarnation: `incarnation-${process.pid}-${number}`,
      software: "simulated",
      address: () => address,
      heartbeat: () => ({ usedBytes: 1, capacityBytes: 2, originBytes: 0, originRate: 0, peerRate: 0, problems: [] }),
      holdings: () => held,
      holding: (file) => held.find((holding) => holding.id === file),
    };
    this.#links.start(worker, async (order) => {
      if (order.kind === "workers") this.#list = order.list;
    });
  }

  get isAttached(): boolean {
    return this.#links.attached().length === masterCount;
  }

  /** The leader that it follows, once that leader has sent a list with the whole fleet. */
  get leader(): string | undefined {
    const link = this.#links.inCharge();
    if (link === undefined || this.#list.workers.length !== total) return undefined;
    return this.#list.version >= link.term * listsPerTerm ? link.master.name : undefined;
  }
}

const workers: SimulatedWorker[] = [];
let reported = "";
setInterval(() => {
  const there: Record<string, number> = {};
  for (const { leader } of workers) if (leader !== undefined) there[leader] = (there[leader] ?? 0) + 1;
  const line = JSON.stringify({ there } satisfies FleetReport);
  if (line !== reported) process.stdout.write(`${line}\n`);
  reported = line;
}, reportMs);

// Machines do not boot in the same millisecond.
while (workers.length < count) {
  const starting = workers.reduce((sum, worker) => sum + (worker.isAttached ? 0 : 1), 0);
  for (let i = starting; i < startingMax && workers.length < count; i++) {
    workers.push(new SimulatedWorker(first + workers.length));
  }
  await clock.sleep(reportMs);
}
