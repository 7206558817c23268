/** RPCs that workers call. Standbys accept reports too. Orders to workers are in `master/leader/worker-orders.ts`. */

import { parseAddress } from "../../base/address.ts";
import type { RevokedCertificates } from "../../io/tls/revoked-certificates.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access } from "../auth/access.ts";
import type { WorkerOwners } from "../auth/worker-owners.ts";
import type { PriceStore } from "../egress/price-store.ts";
import type { EgressRecorder } from "../egress/recorder.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { OriginRateLimits } from "../origin/rate-limits.ts";
import type { VersionDrops } from "../pins/version-drops.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { WriteTargets } from "../replication/write-targets.ts";
import type { MachineClocks } from "../state/machine-clocks.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { MachineCertificates } from "./machine-certificates.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

export type WorkerServiceDependencies = {
  readonly leadership: Leadership;
  readonly registry: WorkerRegistry;
  readonly jobs: Jobs;
  readonly drops: Pick<VersionDrops, "reported">;
  readonly writeTargets: WriteTargets;
  readonly budgets: OriginRateLimits;
  readonly clocks: Pick<MachineClocks, "record">;
  readonly access: Pick<Access, "updates" | "policy">;
  readonly owners: Pick<WorkerOwners, "record">;
  readonly machines: Pick<MachineCertificates, "note">;
  /** Absent without TLS. */
  readonly revoked: Pick<RevokedCertificates, "since"> | undefined;
  readonly egress: Pick<EgressRecorder, "take">;
  readonly prices: Pick<PriceStore, "updateFor">;
  readonly aliases: Pick<AliasStore, "tag" | "changedSince">;
  /** Changes when a file selection or a Hub ref may have changed. */
  readonly otherNamesTag: () => string;
};

export class WorkerService {
  readonly #deps: WorkerServiceDependencies;

  constructor(dependencies: WorkerServiceDependencies) {
    this.#deps = dependencies;
  }

  reportHoldings(request: Request<"reportHoldings">): Reply<"reportHoldings"> {
    this.#deps.registry.report(request);
    return {};
  }

  heartbeat(request: Request<"heartbeat">, context: RequestContext): Reply<"heartbeat"> {
    const { leadership, registry, jobs, clocks, access, owners } = this.#deps;
    registry.heartbeat(request);
    if (!access.policy.isOn) owners.record(request.workerId, context);
    const { workerId, incarnation, wallMs, arriving = [] } = request;
    if (leadership.leads) jobs.arriving(workerId, arriving);
    if (wallMs !== undefined) {
      const { address } = registry.check(workerId, incarnation);
      clocks.record(workerId, parseAddress(address.data).host, wallMs);
    }
    if (leadership.leads) this.#deps.machines.note(registry.check(workerId, incarnation).address, context.certificate);
    const revoked = request.revokedCursor === undefined ? undefined : this.#deps.revoked?.since(request.revokedCursor);
    const common = { access: access.updates(), takesShownChanges: true, ...(revoked && { revoked }) };
    if (!leadership.leads) return { ...common, workersVersion: 0, nextMs: registry.beatMs("standby") };
    const prices = this.#deps.prices.updateFor(request.pricesVersion);
    return {
      ...common,
      workersVersion: registry.listVersion,
      nextMs: registry.beatMs("leader"),
      ...(prices === undefined ? {} : { prices: { ...prices, links: [...prices.links] } }),
      ...this.#names(request.aliases ?? ""),
    };
  }

  #names(known: string): Pick<Reply<"heartbeat">, "aliases" | "changedModels"> {
    const { aliases, otherNamesTag } = this.#deps;
    const rest = ` ${otherNamesTag()}`;
    const changedModels = known.endsWith(rest) ? aliases.changedSince(known.slice(0, -rest.length)) : undefined;
    return { aliases: aliases.tag + rest, ...(changedModels?.length && { changedModels }) };
  }

  reportLoad(request: Request<"reportLoad">): Reply<"reportLoad"> {
    const { leadership, registry, jobs } = this.#deps;
    registry.check(request.workerId, request.incarnation);
    if (leadership.leads) jobs.reported(request.workerId, request.jobId, request.files);
    return {};
  }

  reportDrop(request: Request<"reportDrop">): Reply<"reportDrop"> {
    this.#deps.registry.check(request.workerId, request.incarnation);
    this.#deps.drops.reported(request);
    return {};
  }

  async leaseOrigins(request: Request<"leaseOrigins">): Promise<Reply<"leaseOrigins">> {
    const { registry, budgets } = this.#deps;
    registry.check(request.workerId, request.incarnation);
    return { leases: await budgets.lease(request.workerId, request.demands) };
  }

  copiers({ workerId, incarnation, id, sizeBytes }: Request<"copiers">): Reply<"copiers"> {
    const { registry, writeTargets } = this.#deps;
    registry.check(workerId, incarnation);
    return { workers: writeTargets.forCache(workerId, id, sizeBytes) };
  }

  keepers({ workerId, incarnation, id, sizeBytes }: Request<"keepers">): Reply<"keepers"> {
    const { registry, writeTargets } = this.#deps;
    registry.check(workerId, incarnation);
    return writeTargets.forWorkerStorage(workerId, id, sizeBytes);
  }

  async reportEgress(request: Request<"reportEgress">): Promise<Reply<"reportEgress">> {
    const { registry, egress } = this.#deps;
    registry.check(request.workerId, request.incarnation);
    return egress.take(request);
  }
}
