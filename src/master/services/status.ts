/** What masters say about themselves, their journal and the cluster. */

import { type Address, isLoopback } from "../../base/address.ts";
import { exposureWarning } from "../../base/auth/exposure.ts";
import type { ClusterStatus } from "../../base/cluster.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { Network } from "../../io/network.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf } from "../../rpc/method.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { MachineClocks } from "../state/machine-clocks.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { MemberService } from "./members.ts";

type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

/** What reads the whole log and says what is wrong with it. */
export type VerifyJournal = () => Promise<{
  readonly ok: boolean;
  readonly entries: number;
  readonly bytes: number;
  readonly findings: readonly string[];
}>;

export type StatusServiceDependencies = {
  readonly leadership: Leadership;
  readonly registry: WorkerRegistry;
  readonly members: Pick<MemberService, "statuses">;
  readonly clusterId: ClusterId;
  readonly clusterName: string;
  readonly version: string;
  readonly nodeVersion: string;
  readonly directory: string;
  readonly disk: Disk;
  readonly clock: Clock;
  readonly clocks: Pick<MachineClocks, "workerProblem">;
  readonly verifyJournal: VerifyJournal;
  readonly network: Pick<Network, "tls">;
  /** What it listens on. */
  readonly rpcAddress: Address;
  readonly httpAddress: Address;
  /** `host:port`, known once the master listens. */
  readonly addresses: () => { readonly rpc: string; readonly http: string };
};

export class StatusService {
  readonly #deps: StatusServiceDependencies;
  readonly #startedMs: number;

  constructor(dependencies: StatusServiceDependencies) {
    this.#deps = dependencies;
    this.#startedMs = dependencies.clock.wallMs();
  }

  clusterStatus(): ClusterStatus {
    const { leadership, registry, clusterId, clusterName, addresses, members, clocks } = this.#deps;
    const { type, role, term } = leadership.journal.status();
    const { files, directories } = leadership.namespace.counters;
    const leader = role === "leader" ? addresses().rpc : leadership.journal.leaderAddress;
    return {
      clusterId,
      name: clusterName,
      journal: type,
      ...(leader === undefined ? {} : { leader }),
      term,
      masters: members.statuses(),
      workers: registry.statuses().map((worker) => {
        const problem = clocks.workerProblem(worker.id);
        return problem === undefined ? worker : { ...worker, problems: [...worker.problems, problem] };
      }),
      files,
      directories,
      ...this.#warnings(),
    };
  }

  #warnings(): Pick<ClusterStatus, "warnings"> {
    const { leadership, registry, network, rpcAddress, httpAddress } = this.#deps;
    const workers = registry.statuses().map(({ data }) => ({
      host: data.replace(/:[^:]*$/, "").replace(/^\[|\]$/g, ""),
      port: 0,
    }));
    const warning = exposureWarning({
      isReachable: [rpcAddress, httpAddress, ...workers].some((address) => !isLoopback(address)),
      isTlsRequired: network.tls?.mode === "require",
      isAccessOn: leadership.namespace.policy.isOn,
    });
    return warning === undefined ? {} : { warnings: [warning] };
  }

  journalStatus(): Reply<"journalStatus"> {
    return { ...this.#deps.leadership.journal.status() };
  }

  async journalCheckpoint(): Promise<Reply<"journalCheckpoint">> {
    return this.#deps.leadership.journal.checkpoint();
  }

  async journalVerify(): Promise<Reply<"journalVerify">> {
    const digest = this.#deps.leadership.namespace.digest();
    try {
      const { ok, entries, bytes, findings } = await this.#deps.verifyJournal();
      return { ok, entries, bytes, digest, findings: [...findings] };
    } catch (error) {
      return { ok: false, entries: 0, bytes: 0, digest, findings: [toHeadpondError(error).message] };
    }
  }

  async serverInfo(): Promise<Reply<"serverInfo">> {
    const { version, nodeVersion, directory, disk, clock, addresses, leadership } = this.#deps;
    const { freeBytes } = await disk.space(directory);
    return {
      version,
      node: nodeVersion,
      startedMs: this.#startedMs,
      wallMs: clock.wallMs(),
      http: addresses().http,
      directory,
      freeBytes,
      clusterMs: leadership.proposer.nowMs(),
    };
  }
}
