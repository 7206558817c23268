/** A connection to a master over the framed RPC. */

import { formatAddress } from "../../base/address.ts";
import type { WorkerOrder } from "../../base/worker-messages.ts";
import { RpcClient, type RpcClientOptions } from "../../rpc/client.ts";
import { masterService } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type {
  DescribeReply,
  EgressRequest,
  HeartbeatRequest,
  LoadReport,
  MasterConnection,
  OriginLeaseRequest,
  SignpostRequest,
} from "./master-link.ts";

type Methods = typeof masterService.methods;
const callTimeoutMs = 5000;
/**
 * Generous, because a master answers slowly when thousands of workers reconnect, and timing out would cause an endless
 * reconnect storm. A dead master does no harm meanwhile: the others announce the leader.
 */
const timeouts = { connectTimeoutMs: 30_000, pingTimeoutMs: 9_000 };
/** The connection's pings show that the master is alive. Reattaching and reporting again would only add load. */
const reportTimeoutMs = 20_000;
/** A later lease would be half expired. */
const leaseTimeoutMs = 1000;
/** The worker's other leases and exports wait meanwhile. */
const admissionTimeoutMs = 3000;
/** Thousands of workers may request a list of thousands at once. */
const listTimeoutMs = 30_000;
/** The master has to ask an under store first. */
const signpostTimeoutMs = 20_000;

/** Called once for a file. Reports and leases serve many requests, and would add spans for each block. */
const tracedMethods = [masterService.methods.describe];

export class RpcMaster implements MasterConnection {
  readonly name: string;
  readonly #client: RpcClient;

  constructor(options: Pick<RpcClientOptions, "address" | "network" | "self" | "clock" | "logger">) {
    this.name = formatAddress(options.address);
    this.#client = new RpcClient({ ...options, service: masterService, limits: timeouts, tracedMethods });
  }

  attach(request: RequestOf<Methods["attachWorker"]>, signal: AbortSignal): AsyncIterable<WorkerOrder> {
    return this.#client.openStream(masterService.methods.attachWorker, request, { signal });
  }

  reportHoldings(request: RequestOf<Methods["reportHoldings"]>): Promise<unknown> {
    return this.#client.call(masterService.methods.reportHoldings, request, { timeoutMs: reportTimeoutMs });
  }

  heartbeat(request: HeartbeatRequest): ReturnType<MasterConnection["heartbeat"]> {
    return this.#client.call(masterService.methods.heartbeat, request, { timeoutMs: reportTimeoutMs });
  }

  reportDrop(request: RequestOf<typeof masterService.methods.reportDrop>): Promise<unknown> {
    return this.#client.call(masterService.methods.reportDrop, request, { timeoutMs: callTimeoutMs });
  }

  reportLoad(request: LoadReport): Promise<unknown> {
    return this.#client.call(masterService.methods.reportLoad, request, { timeoutMs: callTimeoutMs });
  }

  describe(request: RequestOf<Methods["describe"]>): Promise<DescribeReply> {
    return this.#client.call(masterService.methods.describe, request, { timeoutMs: callTimeoutMs });
  }

  holders(request: RequestOf<Methods["holders"]>): ReturnType<MasterConnection["holders"]> {
    return this.#client.call(masterService.methods.holders, request, { timeoutMs: callTimeoutMs });
  }

  leaseOrigins(request: OriginLeaseRequest): ReturnType<MasterConnection["leaseOrigins"]> {
    return this.#client.call(masterService.methods.leaseOrigins, request, { timeoutMs: leaseTimeoutMs });
  }

  admitLease(request: RequestOf<Methods["admitLease"]>): Promise<ReplyOf<Methods["admitLease"]>> {
    return this.#client.call(masterService.methods.admitLease, request, { timeoutMs: admissionTimeoutMs });
  }

  mayFollowLink(request: RequestOf<Methods["mayFollowLink"]>): Promise<ReplyOf<Methods["mayFollowLink"]>> {
    return this.#client.call(masterService.methods.mayFollowLink, request, { timeoutMs: callTimeoutMs });
  }

  admitRelayPass(pass: string): Promise<ReplyOf<Methods["admitRelayPass"]>> {
    return this.#client.call(masterService.methods.admitRelayPass, { pass }, { timeoutMs: admissionTimeoutMs });
  }

  reportEgress(request: EgressRequest): ReturnType<MasterConnection["reportEgress"]> {
    return this.#client.call(masterService.methods.reportEgress, request, { timeoutMs: reportTimeoutMs });
  }

  keepers(request: RequestOf<Methods["keepers"]>): ReturnType<MasterConnection["keepers"]> {
    return this.#client.call(masterService.methods.keepers, request, { timeoutMs: callTimeoutMs });
  }

  copiers(request: RequestOf<Methods["copiers"]>): ReturnType<MasterConnection["copiers"]> {
    return this.#client.call(masterService.methods.copiers, request, { timeoutMs: callTimeoutMs });
  }

  signpost(request: SignpostRequest): ReturnType<MasterConnection["signpost"]> {
    return this.#client.call(masterService.methods.signpost, request, { timeoutMs: signpostTimeoutMs });
  }

  manifestEntries(request: RequestOf<Methods["manifestEntries"]>): Promise<ReplyOf<Methods["manifestEntries"]>> {
    const timeoutMs = request.waits ? signpostTimeoutMs : callTimeoutMs;
    return this.#client.call(masterService.methods.manifestEntries, request, { timeoutMs });
  }

  workerChanges(request: RequestOf<Methods["workerChanges"]>): ReturnType<MasterConnection["workerChanges"]> {
    return this.#client.call(masterService.methods.workerChanges, request, { timeoutMs: listTimeoutMs });
  }

  close(): Promise<void> {
    return this.#client.close();
  }
}
