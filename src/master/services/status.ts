/** Status RPCs: the cluster, the journal and this master. */

import { isLoopback } from "../../base/address.ts";
import { exposureWarning } from "../../base/auth/exposure.ts";
import type { ClusterStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { ArchiveStatus } from "../../base/status/archives.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf } from "../../rpc/method.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { WorkerOrders } from "../leader/worker-orders.ts";
import type { MasterContext } from "../options.ts";
import type { MachineClocks } from "../state/machine-clocks.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { MemberService } from "./members.ts";
import type { UpgradeService } from "./upgrade.ts";

type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

export type StatusServiceDependencies = {
  readonly master: MasterContext;
  readonly leadership: Leadership;
  readonly registry: WorkerRegistry;
  readonly members: Pick<MemberService, "statuses">;
  readonly clocks: Pick<MachineClocks, "workerProblem">;
  readonly upgrade: Pick<UpgradeService, "status">;
  readonly orders: Pick<WorkerOrders, "isSettled">;
  readonly hubWarnings: () => string[];
  readonly refusedWorker: () => string | undefined;
  readonly sharing: () => ClusterStatus["sharing"];
  readonly archives: () => ArchiveStatus[];
};

export class StatusService {
  readonly #deps: StatusServiceDependencies;
  readonly #startedMs: number;

  constructor(dependencies: StatusServiceDependencies) {
    this.#deps = dependencies;
    this.#startedMs = dependencies.master.clock.wallMs();
  }

  clusterStatus(): ClusterStatus {
    const { leadership, registry, members, clocks, upgrade, orders } = this.#deps;
    const { id, version, clusterId, clusterName, lifecycle: life } = this.#deps.master;
    const { type, role, term } = leadership.journal.status();
    const { files, directories } = leadership.namespace.counters;
    const hubWarnings = this.#deps.hubWarnings();
    const archives = this.#deps.archives();
    const leader = role === "leader" ? life.addresses().rpc : leadership.journal.leaderAddress;
    return {
      clusterId,
      name: clusterName,
      journal: type,
      ...defined({ leader }),
      term,
      masters: members.statuses().map((master) => (master.id === id ? { ...master, version } : master)),
      workers: registry.statuses().map((worker) => {
        const problem = clocks.workerProblem(worker.id);
        return problem === undefined ? worker : { ...worker, problems: [...worker.problems, problem] };
      }),
      files,
      directories,
      ...this.#warnings(),
      ...upgrade.status(),
      ...(role === "leader" && !orders.isSettled ? { awaitsWorkers: true } : {}),
      ...(hubWarnings.length === 0 ? {} : { hubWarnings }),
      ...(archives.length === 0 ? {} : { archives }),
      ...(leadership.leads && { loops: leadership.terms.current.loops }),
      ...defined({ sharing: this.#deps.sharing() }),
    };
  }

  #warnings(): Pick<ClusterStatus, "warnings"> {
    const { leadership, registry } = this.#deps;
    const { network, rpcAddress, httpAddress, isOpen = false } = this.#deps.master;
    const workers = registry.statuses().map(({ data }) => ({
      host: data.replace(/:[^:]*$/, "").replace(/^\[|\]$/g, ""),
      port: 0,
    }));
    const warning = exposureWarning({
      isReachable: [rpcAddress, httpAddress, ...workers].some((address) => !isLoopback(address)),
      isTlsRequired: network.tls?.mode === "require",
      isAccessOn: leadership.namespace.policy.isOn,
      isOpen,
    });
    const warnings = [warning, this.#deps.refusedWorker()].filter((each) => each !== undefined);
    return warnings.length === 0 ? {} : { warnings };
  }

  journalStatus(): Reply<"journalStatus"> {
    const { journal } = this.#deps.leadership;
    return {
      ...journal.status(),
      ...defined({ health: journal.health(), declaredDigest: this.#deps.master.declared?.digest }),
    };
  }

  async journalCheckpoint(): Promise<Reply<"journalCheckpoint">> {
    return this.#deps.leadership.journal.checkpoint();
  }

  async journalVerify(): Promise<Reply<"journalVerify">> {
    const digest = this.#deps.leadership.namespace.digest();
    try {
      const { ok, entries, bytes, findings } = await this.#deps.master.verifyJournal();
      return { ok, entries, bytes, digest, findings: [...findings] };
    } catch (error) {
      return { ok: false, entries: 0, bytes: 0, digest, findings: [toHeadpondError(error).message] };
    }
  }

  async serverInfo(): Promise<Reply<"serverInfo">> {
    const { version, nodeVersion, directory, disk, clock, lifecycle: life, hub, network } = this.#deps.master;
    const { freeBytes } = await disk.space(directory);
    return {
      version,
      node: nodeVersion,
      startedMs: this.#startedMs,
      wallMs: clock.wallMs(),
      http: life.addresses().http,
      directory,
      freeBytes,
      clusterMs: this.#deps.leadership.proposer.nowMs(),
      ...defined({ hub }),
      usesTls: network.tls !== undefined,
    };
  }
}
