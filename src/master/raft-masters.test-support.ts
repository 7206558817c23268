/** Three masters with Raft journals in one process: disks and Raft messages in memory, RPC on loopback. */

import { present } from "../base/assert.ts";
import type { ClusterId, MasterId } from "../base/ids.ts";
import { Random } from "../base/random.ts";
import { MiB } from "../base/units.ts";
import { silentLogger } from "../io/logger.ts";
import { MemoryDisk } from "../io/memory/memory-disk.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { TcpNetwork } from "../io/tcp-network.ts";
import { defaultWalLimits } from "../journal/log/wal.ts";
import { formatJournal } from "../journal/raft/format.ts";
import { RaftJournal } from "../journal/raft/raft-journal.ts";
import type { CommandResult } from "../namespace/command.ts";
import { featureLevelMax } from "../namespace/feature-level.ts";
import { Namespace } from "../namespace/namespace.ts";
import { MemoryStore } from "../namespace/store/memory-store.ts";
import { RpcClient } from "../rpc/client.ts";
import { masterService } from "../rpc/master-service.ts";
import { MemoryPeerNetwork } from "../testing/memory/memory-peers.ts";
import { eventually, partToken } from "./master.test-support.ts";
import { Master } from "./master.ts";
import type { MasterOptions } from "./options.ts";

type Options = Pick<MasterOptions, "openUnderStore" | "limits" | "siteLinks"> & { readonly clusterId: string };
type Member = { readonly master: Master; readonly journal: RaftJournal<CommandResult>; close(): Promise<void> };

const ids = ["m1", "m2", "m3"];
const directory = "/journal";
const clock = new NodeClock();
/** Long enough that a busy test machine causes no elections. */
const raft = { tickMs: 20, heartbeatMs: 100, electionTimeoutMs: 1500, leaseMs: 1300 };

export class RaftMasters {
  readonly #members: Set<Member>;
  #leader: Member | undefined;

  private constructor(members: readonly Member[]) {
    this.#members = new Set(members);
  }

  static async start(options: Options): Promise<RaftMasters> {
    const network = new MemoryPeerNetwork({ clock });
    const masters = new RaftMasters(await Promise.all(ids.map((id) => startMember(id, network, options))));
    await masters.#awaitLeader();
    return masters;
  }

  /** `host:port` of the running masters. */
  get addresses(): string[] {
    return [...this.#members].map(({ master }) => master.addresses.rpc);
  }

  get leaderPort(): number | undefined {
    return this.#leader?.master.rpcAddress.port;
  }

  /** A client of the present leader. */
  connect(token?: string): RpcClient {
    const self = { software: "test", role: "client", name: "test", ...(token && { token }) };
    const address = present(this.#leader, "a master leads").master.rpcAddress;
    return new RpcClient({
      network: new TcpNetwork(),
      address,
      service: masterService,
      self,
      clock,
      logger: silentLogger,
    });
  }

  /** Stops the leader, and resolves when another master leads. */
  async failOver(): Promise<void> {
    const leader = present(this.#leader, "a master leads");
    this.#members.delete(leader);
    await leader.close();
    await this.#awaitLeader();
  }

  async close(): Promise<void> {
    await Promise.all([...this.#members].map((member) => member.close()));
  }

  async #awaitLeader(): Promise<void> {
    this.#leader = await eventually("a leader", () =>
      [...this.#members].find(({ journal }) => journal.role === "leader"),
    );
  }
}

async function startMember(id: string, network: MemoryPeerNetwork, options: Options): Promise<Member> {
  const disk = new MemoryDisk();
  const common = { disk, clock, clusterId: options.clusterId as ClusterId, logger: silentLogger };
  const founders = Object.fromEntries(ids.map((name) => [name, `${name}:1`]));
  await formatJournal({ ...common, directory, segmentBytes: MiB, raft: { id, incarnation: id, founders } });
  const namespace = new Namespace({ store: new MemoryStore() });
  const fail = (error: unknown): never => {
    throw error;
  };
  const journal: RaftJournal<CommandResult> = new RaftJournal({
    ...{ ...common, id, directory, machine: namespace, metrics: new Metrics(), bootId: "boot" },
    peers: network.peers({ disk, directory: `${directory}/incoming` }),
    random: new Random(ids.indexOf(id) + 1),
    addresses: () => master.addresses,
    limits: { wal: { ...defaultWalLimits, segmentBytes: MiB, reserveBytes: 0 }, raft },
    featureLevel: featureLevelMax,
    onFatal: fail,
    onDiverged: fail,
    onRefused: fail,
  });
  const loopback = { host: "127.0.0.1", port: 0 };
  const master: Master = new Master({
    ...options,
    ...{ ...common, id: id as MasterId, clusterName: "test", version: "0", nodeVersion: "v0", directory: "/" },
    ...{ journal, namespace, partToken, network: new TcpNetwork(), metrics: new Metrics() },
    ...{ rpcAddress: loopback, httpAddress: loopback },
    storeNames: { normalise: (uri) => uri, redact: (_uri, given) => given },
    verifyJournal: async () => ({ ok: true, entries: 0, bytes: 0, findings: [] }),
  });
  await master.start();
  const close = async (): Promise<void> => {
    await master.close();
    await journal.close();
    await namespace.close();
  };
  return { master, journal, close };
}
