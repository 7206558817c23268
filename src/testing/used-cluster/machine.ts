/** A machine with drives in memory, and a worker whose gateways are wired as in `serve-worker.ts`. */

import { parseAddressSetting } from "../../base/address.ts";
import { present } from "../../base/assert.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { Random } from "../../base/random.ts";
import { connect } from "../../client/connect.ts";
import { modelCatalogue } from "../../client/models/catalogue.ts";
import { GatewayCallers } from "../../gateway/gateway-callers.ts";
import { IoThreads } from "../../io/io-threads.ts";
import { Metrics } from "../../io/metrics.ts";
import { TcpNetwork } from "../../io/tcp-network.ts";
import { workerLimits } from "../../worker/limits.ts";
import { RpcMaster } from "../../worker/masters/rpc-master.ts";
import type { WorkerOptions } from "../../worker/options.ts";
import { Worker } from "../../worker/worker.ts";
import { nodeToken } from "../fixtures/master.ts";
import { type DiskOperation, FaultyDisk } from "../memory/faulty-disk.ts";
import { serveGateways } from "../memory/gateways.ts";
import { MemoryFileNode, type MemoryNode } from "../memory/memory-disk-tree.ts";
import { MemoryLinks } from "../memory/memory-links.ts";
import { mortalDisk } from "../memory/mortal-disk.ts";
import { cacheBytes } from "./models.ts";

type Parts = Pick<WorkerOptions, "clock" | "logger" | "openUnderStore"> & {
  readonly masters: readonly string[];
  readonly host: string;
};
type Gateways = Awaited<ReturnType<typeof serveGateways>>;
type Process = { readonly worker: Worker; readonly gateways: Gateways; readonly kill: () => Promise<void> };

const directory = "/cache";
/** A second drive, which some machines get. */
const spare = "/spare";
const failing: readonly DiskOperation[] = ["open", "read", "write", "datasync", "stat", "list", "rename", "unlink"];
/** A replaced directory stays for ten minutes by default, which would double the cost of a history. */
const limits = { files: { ...workerLimits.files, replacedKeptMs: 40_000 } };

export class Machine {
  /** Also the id of its first worker. */
  readonly name: string;
  id: WorkerId;
  readonly place: Place;
  /** The files that engines have open, once for each. */
  readonly openFiles: MemoryNode[] = [];
  /** The capacity of the second drive from the next start on; 0 without one. */
  spareBytes = 0;
  readonly #parts: Parts;
  #drive: MemoryLinks;
  #faults: FaultyDisk | undefined;
  #metrics = new Metrics();
  #process: Process | undefined;
  #port = 0;

  constructor(id: string, parts: Parts) {
    this.name = id;
    this.id = id as WorkerId;
    this.place = `test/region/zone/${id}` as Place;
    this.#parts = parts;
    this.#drive = this.#newDrive();
  }

  get gateways(): Gateways {
    return present(this.#process, `${this.id} runs`).gateways;
  }

  async start(): Promise<void> {
    const { clock, masters, host, openUnderStore } = this.#parts;
    const logger = this.#parts.logger.child({ worker: this.id });
    const { id, place } = this;
    const { disk, kill } = mortalDisk(this.#drive);
    this.#faults = new FaultyDisk({ disk, clock });
    const spares = this.spareBytes > 0 ? [{ path: spare, capacityBytes: this.spareBytes }] : [];
    const self = { software: "test", role: "worker", name: id, token: nodeToken };
    const link = { network: new TcpNetwork(), self, clock, logger };
    this.#metrics = new Metrics();
    const worker = await Worker.start({
      ...{ id, place, clock, logger, nodeToken, openUnderStore, metrics: this.#metrics, software: "test" },
      ...{ limits, disk: this.#faults, links: disk as MemoryLinks, showsModels: true, threads: IoThreads.none },
      incarnation: crypto.randomUUID(),
      boot: { id: "boot", atMs: 0 },
      random: new Random(Number(this.name.slice(1))),
      directories: [{ path: directory, capacityBytes: cacheBytes }, ...spares],
      masters: masters.map((address) => new RpcMaster({ ...link, address: parseAddressSetting(address) })),
      data: { host, port: this.#port },
      http: { host, port: 0 },
    });
    this.#port = worker.dataAddress.port;
    const client = connect({
      ...{ masters, place, clock, token: nodeToken, immutableOnUnavailable: true, readLeases: true },
      ...{ preferredWorker: worker.address(), localReader: worker.reader, localWriter: worker.writer },
    });
    const callers = new GatewayCallers({ client, clock, access: worker.access });
    this.#process = { worker, kill, gateways: await serveGateways({ client, callers, clock }) };
    worker.showModels(modelCatalogue(client, id));
  }

  async stop(): Promise<void> {
    const stopped = this.#process;
    this.#process = undefined;
    await stopped?.gateways.close();
    await stopped?.worker.close();
  }

  /** The worker loses its drive first, so it saves nothing. */
  async kill(): Promise<void> {
    await this.#process?.kill();
    await this.stop().catch(() => {});
  }

  /** The next worker has empty drives and another id, at the same address. */
  erase(): void {
    this.#drive = this.#newDrive();
    this.id = `${this.id}x` as WorkerId;
  }

  /** Returns the function that repairs the second drive. */
  failSpare(): () => void {
    const faults = present(this.#faults, `${this.id} runs`);
    const effect = { kind: "error", code: "EIO" } as const;
    for (const operation of failing) faults.inject({ operation, path: spare, effect });
    return () => faults.heal();
  }

  get hasAllDrives(): boolean {
    return present(this.#process, `${this.id} runs`).worker.cache.directories.every(({ isUsable }) => isUsable);
  }

  /** Since the worker's start. It fetches from stores and peers, and sends to peers. */
  async traffic(): Promise<{ fetchedBytes: number; sentBytes: number; uncachedReads: number }> {
    const text = await this.#metrics.text();
    const total = (name: string): number =>
      [...text.matchAll(new RegExp(`^headpond_worker_${name}_total\\S* (\\d+)$`, "gm"))].reduce(
        (sum, [, value]) => sum + Number(value),
        0,
      );
    return {
      fetchedBytes: total("origin_bytes") + total("peer_received_bytes"),
      sentBytes: total("peer_sent_bytes"),
      uncachedReads: total("pass_through_reads"),
    };
  }

  /**
   * Evicts what `free` may leave: a file that several of the `current` ones share, if the worker has lost the record of
   * its holds, or has a hold at a path that no longer has it. Returns their number.
   */
  async evictUncertain(current: readonly FileDescriptor[]): Promise<number> {
    const { cache } = present(this.#process, `${this.id} runs`).worker;
    const uncertain = [...cache.list()].filter((file) => {
      const paths = current.flatMap(({ id, path }) => (id === file.id ? path : []));
      const isStale = cache.holds.of(file).some(({ path, isDropped }) => !isDropped && !paths.includes(path));
      return paths.length > 1 && (isStale || cache.holds.isUncertain(file));
    });
    await cache.free(uncertain.map(({ id }) => id));
    return uncertain.length;
  }

  fileAt(path: string): MemoryNode | undefined {
    return this.#drive.nodeAt(this.#drive.resolve(path));
  }

  /** Each file of the drives, with one of its paths. */
  files(): Map<MemoryNode, string> {
    return new Map([directory, spare].flatMap((top) => this.#drive.walk(top)).map(([path, file]) => [file, path]));
  }

  #newDrive(): MemoryLinks {
    const drive = new MemoryLinks({ wallMs: () => this.#parts.clock.wallMs() });
    drive.openFiles = () => this.openFiles;
    return drive;
  }
}

export function bytesOf(file: MemoryNode | undefined): Buffer {
  if (!(file instanceof MemoryFileNode)) return Buffer.alloc(0);
  const bytes = Buffer.allocUnsafe(file.content.sizeBytes);
  file.content.read(bytes, 0);
  return bytes;
}
