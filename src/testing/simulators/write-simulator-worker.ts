/**
 * A worker of the write simulator. The product's worker needs real sockets, so this models what the write protocol
 * depends on: it registers with every master over the real RPC, reports the `workers://` replicas on its disk, and
 * deletes them on the leader's order. `SimulatedDataPort` stands for the workers' data ports.
 */

import { HeadpondError, throwIfCancelled, toHeadpondError } from "../../base/errors.ts";
import type { FileVersionId, MountId, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { workersUri } from "../../base/worker-storage.ts";
import type { DataPort, DataRange, ObjectPut, WrittenObject } from "../../client/data-port.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { silentLogger } from "../../io/logger.ts";
import type { Network } from "../../io/network.ts";
import { RpcClient } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import { rpcPort } from "./master-simulator-machine.ts";
import type { SimProcess } from "./sim-world.ts";
import type { SimulatedStores } from "./write-simulator-stores.ts";

const { methods } = masterService;
const heartbeatMs = 1000;

export class SimulatedWorker {
  readonly id: WorkerId;
  /** Its disk, which outlives its processes. */
  readonly replicas = new Map<FileVersionId, Buffer>();
  process: SimProcess | undefined;
  /** One for each master that it is registered with. */
  readonly #reporters = new Map<string, (id: FileVersionId) => Promise<unknown>>();

  constructor(id: string) {
    this.id = id as WorkerId;
  }

  get isUp(): boolean {
    return this.process?.isAlive === true;
  }

  start(process: SimProcess, network: Network, masters: readonly string[]): void {
    this.process = process;
    this.#reporters.clear();
    const self = { software: "simulated", role: "worker", name: this.id };
    for (const host of masters) {
      const address = { host, port: rpcPort };
      const { clock } = process;
      const client = new RpcClient({ network, address, service: masterService, self, clock, logger: silentLogger });
      const follow = async (): Promise<void> => {
        for (;;) {
          await this.#attach(process, client, host).catch(() => {});
          await clock.sleep(100);
        }
      };
      void follow();
    }
  }

  /** Adds or deletes a replica. Resolves when the masters have the report; never, if the process dies. */
  async set(id: FileVersionId, bytes: Buffer | undefined): Promise<void> {
    if (bytes === undefined) this.replicas.delete(id);
    else this.replicas.set(id, bytes);
    await Promise.allSettled([...this.#reporters.values()].map((report) => report(id)));
  }

  async #attach(process: SimProcess, client: RpcClient, host: string): Promise<void> {
    const { id: workerId } = this;
    const life = { workerId, incarnation: `incarnation-${process.name}` };
    const over = new AbortController();
    const call = { timeoutMs: 2000 };
    let sequence = 0;
    const report = (ids: readonly FileVersionId[], full: boolean): Promise<unknown> => {
      if (full) sequence = 0;
      const holdings = ids.map((id) => {
        const state = this.replicas.has(id) ? { complete: true, pinned: true } : { complete: false, gone: true };
        return { id, blockCount: 1, originBytes: 0, ...state };
      });
      return client
        .call(methods.reportHoldings, { ...life, sequence: sequence++, full, last: full, holdings }, call)
        .catch(() => over.abort());
    };
    const beat = async (): Promise<void> => {
      const usage = { usedBytes: 0, capacityBytes: 2 ** 30, originBytes: 0, originRate: 0, peerRate: 0, problems: [] };
      for (;;) {
        await process.clock.sleep(heartbeatMs, over.signal);
        await client.call(methods.heartbeat, { ...life, ...usage }, call);
      }
    };
    beat().catch(() => over.abort());
    const address = { id: workerId, place: `sim/r/z/${workerId}` as Place, data: workerId, http: "", gateways: {} };
    const request = { address, incarnation: life.incarnation, capacityBytes: 2 ** 30, version: "0" };
    try {
      for await (const order of client.openStream(methods.attachWorker, request, { signal: over.signal })) {
        if (order.kind === "free") for (const id of order.versions) void this.set(id, undefined);
        if (order.kind !== "welcome" && order.kind !== "report-all") continue;
        this.#reporters.set(host, (id) => report([id], false));
        void report([...this.replicas.keys()], true);
      }
    } finally {
      over.abort();
      this.#reporters.delete(host);
    }
  }
}

export type SimulatedDataPortOptions = {
  /** The client's process. */
  readonly process: SimProcess;
  readonly workers: readonly SimulatedWorker[];
  readonly stores: SimulatedStores;
  readonly uriOf: (mountId: MountId) => string;
};

/** Nothing is cached for mounts with an under store, so every read checks the store against the namespace. */
export class SimulatedDataPort implements DataPort {
  readonly #options: SimulatedDataPortOptions;

  constructor(options: SimulatedDataPortOptions) {
    this.#options = options;
  }

  call(): Promise<never> {
    return Promise.reject(new HeadpondError("unsupported", "the simulated worker has no RPC methods"));
  }

  async put({ address, mountId, key, file, handle, body, signal }: ObjectPut): Promise<WrittenObject> {
    const { process, workers, stores, uriOf } = this.#options;
    const worker = workers.find(({ id }) => id === address);
    const life = worker?.process;
    const hop = async (): Promise<void> => {
      await process.clock.sleep(process.world.random.between(1, 5));
      throwIfCancelled(signal);
      if (life?.isAlive !== true) throw new HeadpondError("unavailable", `the connection to ${address} broke`);
    };
    await hop();
    const chunks: Uint8Array[] = [];
    const received = async function* (): AsyncGenerator<Uint8Array> {
      for await (const chunk of body) {
        await hop();
        chunks.push(chunk);
        yield chunk;
      }
    };
    const { staging } = await stores.open(uriOf(mountId), process);
    let receipt: string | undefined;
    if (uriOf(mountId) === workersUri) {
      for await (const _ of received());
      const other = workers.find((each) => each !== worker && each.isUp);
      if (worker === undefined || other === undefined) throw new HeadpondError("under-store", "too few replicas");
      const reports = [worker, other].map((replica) => replica.set(file, Buffer.concat(chunks)));
      await Promise.race([Promise.all(reports), process.clock.sleep(500)]);
    } else if (staging === undefined || handle === undefined) {
      throw new HeadpondError("internal", "direct writes are not simulated");
    } else ({ receipt } = await staging.stage(key, handle, { body: received() }));
    await hop();
    const bytes = Buffer.concat(chunks);
    const digest = { algorithm: "sha256", value: digestHex("sha256", bytes) } as const;
    const object = { sizeBytes: bytes.length, etag: digest.value, modifiedMs: process.clock.wallMs(), digest };
    return receipt === undefined ? object : { ...object, etag: "", receipt };
  }

  async read({ file, position, length }: DataRange): Promise<Uint8Array> {
    const { process, workers, stores, uriOf } = this.#options;
    await process.clock.sleep(process.world.random.between(1, 20));
    if (uriOf(file.mountId) === workersUri) {
      const bytes = workers.find((worker) => worker.isUp && worker.replicas.has(file.id))?.replicas.get(file.id);
      if (bytes === undefined) throw new HeadpondError("not-found", `no live worker has ${file.id}`);
      return bytes.subarray(position, position + length);
    }
    const chunks: Uint8Array[] = [];
    const store = await stores.open(uriOf(file.mountId), process);
    await store
      .read(file.key, { position, length, etag: file.etag, onChunk: (chunk) => void chunks.push(Buffer.from(chunk)) })
      .catch((error: unknown) => Promise.reject(new HeadpondError("compacted", toHeadpondError(error).message)));
    return Buffer.concat(chunks);
  }

  async *stream(range: DataRange): AsyncGenerator<Uint8Array> {
    yield await this.read(range);
  }

  async send(range: DataRange, sink: Parameters<DataPort["send"]>[1]): Promise<void> {
    await sink.write(await this.read(range));
  }

  async close(): Promise<void> {}
}
