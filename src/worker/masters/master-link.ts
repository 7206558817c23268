/**
 * The link to one master: attaches, reports all holdings in batches and then their changes, sends heartbeats, and
 * receives orders. A worker has a link to every master, so a new leader has full knowledge at once. A lost link
 * reconnects indefinitely while the worker keeps running.
 */

import { backoffMs } from "../../base/backoff.ts";
import type { WorkerAddress } from "../../base/cluster.ts";
import type { PriceTable } from "../../base/egress/prices.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Labels } from "../../base/labels.ts";
import type { AliasNews } from "../../base/models/catalogue.ts";
import type { ShownModel } from "../../base/models/model-status.ts";
import { shownChanges, withShownChanges } from "../../base/models/shown-changes.ts";
import type { Random } from "../../base/random.ts";
import { newestFeatureLevel } from "../../base/releases.ts";
import type { Holding, WorkerOrder } from "../../base/worker-messages.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { RevokedCertificate } from "../../io/tls/revoked-certificates.ts";
import type { AccessUpdates } from "../../rpc/access-updates.ts";
import { refusalLengthMax, shownModelsMax } from "../../rpc/master/workers.ts";
import { masterService } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import { ChangeSet } from "../cache/change-set.ts";

type Methods = typeof masterService.methods;
export type HeartbeatRequest = RequestOf<Methods["heartbeat"]>;
export type LoadReport = RequestOf<Methods["reportLoad"]>;
export type OriginLeaseRequest = RequestOf<Methods["leaseOrigins"]>;
export type EgressRequest = RequestOf<Methods["reportEgress"]>;
export type SignpostRequest = RequestOf<Methods["signpost"]>;
export type DescribeReply = ReplyOf<Methods["describe"]>;
export type Keepers = ReplyOf<Methods["keepers"]>;

/** Implemented by `RpcMaster`, and by a fake in tests. */
export interface MasterConnection {
  readonly name: string;
  attach(request: RequestOf<Methods["attachWorker"]>, signal: AbortSignal): AsyncIterable<WorkerOrder>;
  reportHoldings(request: RequestOf<Methods["reportHoldings"]>): Promise<unknown>;
  heartbeat(request: HeartbeatRequest): Promise<ReplyOf<Methods["heartbeat"]>>;
  reportLoad(request: LoadReport): Promise<unknown>;
  reportDrop?(request: RequestOf<Methods["reportDrop"]>): Promise<unknown>;
  describe(request: RequestOf<Methods["describe"]>): Promise<DescribeReply>;
  holders(request: RequestOf<Methods["holders"]>): Promise<ReplyOf<Methods["holders"]>>;
  /** Throws when it does not lead. */
  leaseOrigins(request: OriginLeaseRequest): Promise<ReplyOf<Methods["leaseOrigins"]>>;
  /** Throws when it does not lead. */
  admitLease?(request: RequestOf<Methods["admitLease"]>): Promise<ReplyOf<Methods["admitLease"]>>;
  /** Throws when it does not lead. */
  reportEgress(request: EgressRequest): Promise<ReplyOf<Methods["reportEgress"]>>;
  /** Throws when it does not lead. */
  copiers(request: RequestOf<Methods["copiers"]>): Promise<ReplyOf<Methods["copiers"]>>;
  /** Throws when it does not lead, or no worker can store the file. */
  keepers(request: RequestOf<Methods["keepers"]>): Promise<Keepers>;
  /** Throws when it does not lead. */
  signpost(request: SignpostRequest): Promise<ReplyOf<Methods["signpost"]>>;
  /** Throws when it does not lead. */
  workerChanges(request: RequestOf<Methods["workerChanges"]>): Promise<ReplyOf<Methods["workerChanges"]>>;
  /** Throws when it does not lead. */
  manifestEntries(request: RequestOf<Methods["manifestEntries"]>): Promise<ReplyOf<Methods["manifestEntries"]>>;
  /** Throws when it does not lead. */
  mayFollowLink(request: RequestOf<Methods["mayFollowLink"]>): Promise<ReplyOf<Methods["mayFollowLink"]>>;
  /** Throws when it does not lead. */
  admitRelayPass?(pass: string): Promise<ReplyOf<Methods["admitRelayPass"]>>;
  close(): Promise<void>;
}

export type MasterLinkLimits = {
  readonly heartbeatMs: number;
  /** How long changes are batched before a report. */
  readonly reportDelayMs: number;
  readonly backoffMinMs: number;
  readonly backoffMaxMs: number;
  /** Longest wait for the masters to acknowledge a removal before the bytes are deleted. */
  readonly withdrawTimeoutMs: number;
  /** Hedging delay before a request also goes to the next master. */
  readonly askNextAfterMs: number;
};

export const masterLinkLimits: MasterLinkLimits = {
  heartbeatMs: 1000,
  reportDelayMs: 200,
  backoffMinMs: 50,
  backoffMaxMs: 1000,
  withdrawTimeoutMs: 1000,
  askNextAfterMs: 300,
};

/**
 * Limits the whole fleet to about 1,000 reattach attempts a second. An overloaded master would otherwise answer only
 * workers that have already timed out, and never catch up.
 */
const backoffMsPerWorker = 1;
/** The longest heartbeat interval that a master may request. */
const heartbeatMsMax = 10_000;
/** File versions in one report. */
const batchMax = 1000;
/** Approximate bytes of bitmaps and lists per report. */
const batchBytesMax = 1024 * 1024;

/** The worker's state, as the link reports it. */
export type WorkerView = {
  readonly id: WorkerId;
  readonly incarnation: string;
  readonly software: string;
  /** False if encoding is turned off. */
  readonly encodes?: boolean;
  readonly labels?: Labels;
  address(): WorkerAddress;
  heartbeat(): Omit<HeartbeatRequest, "workerId" | "incarnation">;
  /** Of each cached model, by the monotonic clock. */
  lastUses?(): ReadonlyMap<string, number>;
  holdings(): Iterable<Holding>;
  /** Undefined if nothing of the version is cached. */
  holding(id: Holding["id"]): Holding | undefined;
};

export type MasterLinkDependencies = {
  readonly master: MasterConnection;
  readonly worker: WorkerView;
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
  readonly limits: MasterLinkLimits;
  /** The known number of workers, all of which lose a master at the same moment. */
  readonly fleetSize: () => number;
  readonly onOrder: (link: MasterLink, order: WorkerOrder) => Promise<void>;
  readonly onAccess?: ((update: AccessUpdates | undefined) => void) | undefined;
  /** An attempt to attach has failed. `isRefusal`: the master's access control rejected this worker. */
  readonly onFailure?: ((master: string, isRefusal: boolean) => void) | undefined;
  readonly onRevoked?: ((added: readonly RevokedCertificate[]) => void) | undefined;
  readonly onPrices?: ((table: PriceTable) => void) | undefined;
  readonly onAliases?: ((news: AliasNews) => void) | undefined;
  /** Attaching failed, or the link was lost. */
  readonly onDetached: () => void;
};

export class MasterLink {
  readonly #deps: MasterLinkDependencies;
  readonly #logger: Logger;
  readonly #closing = new AbortController();
  readonly #loop: Promise<void>;
  readonly changes: ChangeSet;
  #attached = false;
  #leads = false;
  #term = 0;
  #problem: string | undefined;
  /** Why the worker rejected this master's last welcome. */
  #refusal: string | undefined;
  #sequence = 0;
  #fullWanted = true;
  /** The master has acknowledged everything up to `#sequence`. */
  #hasAnswered = false;
  /** After a reattach the master still has the holdings, and must be told that only changes follow. */
  #isResuming = false;
  #reattach = new AbortController();
  #wakeReporter: () => void = () => {};
  /** Ends the current batching delay. */
  #reportNow = new AbortController();
  #beatSoon = new AbortController();
  /** Callers that wait until everything is reported. */
  #unreported: (() => void)[] = [];
  /** Callers that wait for the next heartbeat. */
  #awaitingBeat: (() => void)[] = [];

  constructor(dependencies: MasterLinkDependencies) {
    this.#deps = dependencies;
    this.#logger = dependencies.logger.child({ master: dependencies.master.name });
    this.changes = new ChangeSet((id) => dependencies.worker.holding(id));
    this.#loop = this.#run();
  }

  get master(): MasterConnection {
    return this.#deps.master;
  }

  get isAttached(): boolean {
    return this.#attached;
  }

  /** Why it is not attached: the master is unreachable, or refuses this worker. */
  get problem(): string | undefined {
    return this.#problem;
  }

  /** Whether the master last said that it leads. */
  get leads(): boolean {
    return this.#leads;
  }

  /** The term that the master last reported. */
  get term(): number {
    return this.#term;
  }

  /** Ends this attachment, if there is one, and attaches at once. */
  reattach(): void {
    this.#reattach.abort(new Error("the worker's address changed"));
  }

  /** There are changes to report. */
  wake(): void {
    this.#wakeReporter();
  }

  /** Reports pending changes now, for example because a load has ended. */
  reportNow(): void {
    this.#reportNow.abort();
    this.#wakeReporter();
  }

  /** Sends the next heartbeat early. */
  beat(): void {
    this.#beatSoon.abort();
  }

  /** Sends a heartbeat now. Resolves when it has been answered or has failed, or as soon as the link is not attached. */
  heartbeatNow(): Promise<void> {
    if (!this.#attached) return Promise.resolve();
    return new Promise((resolve) => {
      this.#awaitingBeat.push(resolve);
      this.beat();
    });
  }

  /** Resolves when the master has acknowledged all earlier changes, or as soon as it is not attached. */
  reported(): Promise<void> {
    if (!this.#attached) return Promise.resolve();
    return new Promise((resolve) => {
      this.#unreported.push(resolve);
      this.reportNow();
    });
  }

  async close(): Promise<void> {
    this.#closing.abort(new Error("the link is closing"));
    this.#wakeReporter();
    await this.#loop;
    await this.#deps.master.close();
  }

  async #run(): Promise<void> {
    const { clock, random, limits, fleetSize } = this.#deps;
    let failures = 0;
    while (!this.#closing.signal.aborted) {
      if (this.#reattach.signal.aborted) this.#reattach = new AbortController();
      const startedMs = clock.monotonicMs();
      try {
        await this.#attach();
        this.#logger.info("the master ended the stream of orders");
      } catch (error) {
        if (this.#closing.signal.aborted) return;
        this.#noteDetached(error);
      }
      if (clock.monotonicMs() - startedMs > 5000) failures = 0;
      const fleetBackoffMs = fleetSize() * backoffMsPerWorker;
      const minMs = Math.max(limits.backoffMinMs, fleetBackoffMs / 8);
      const maxMs = Math.max(limits.backoffMaxMs, fleetBackoffMs);
      const waitMs = backoffMs(failures++, minMs, maxMs, random);
      const woken = AbortSignal.any([this.#closing.signal, this.#reattach.signal]);
      await clock.sleep(waitMs, woken).catch(() => {});
    }
  }

  #noteDetached(error: unknown): void {
    this.#deps.onDetached();
    if (this.#reattach.signal.aborted) return;
    const { message, code, retryable } = toHeadpondError(error);
    // A rejected TLS handshake has the same code, but is retryable.
    this.#deps.onFailure?.(this.master.name, code === "unauthenticated" && !retryable);
    // Warn once, not every second of an outage.
    if (message === this.#problem) this.#logger.debug("still not attached to this master", { error: message });
    else this.#logger.warn("not attached to this master", { error: message });
    this.#problem = message;
  }

  async #attach(): Promise<void> {
    const { master, worker, onOrder } = this.#deps;
    const attachment = new AbortController();
    const signal = AbortSignal.any([this.#closing.signal, this.#reattach.signal, attachment.signal]);
    const { capacityBytes } = worker.heartbeat();
    const request = {
      address: worker.address(),
      incarnation: worker.incarnation,
      capacityBytes,
      version: worker.software,
      takesChanges: true,
      keeps: true,
      featureLevel: newestFeatureLevel,
      takesZones: true,
      encodes: worker.encodes !== false,
      labels: { ...worker.labels },
      ...(this.#refusal !== undefined && { refusal: this.#refusal }),
    };
    const background: Promise<void>[] = [];
    const guard = (work: Promise<void>): void => {
      background.push(work.catch((error: unknown) => attachment.abort(error)));
    };
    try {
      for await (const order of master.attach(request, signal)) {
        if (order.kind === "welcome") {
          this.#leads = order.leader;
          this.#term = order.term ?? 0;
          if (!this.#attached) {
            this.#attached = true;
            this.#isResuming = this.#hasAnswered && order.nextSequence === this.#sequence;
            this.#fullWanted = !this.#isResuming;
            this.#refusal = undefined;
            await onOrder(this, order).catch((error: unknown) => {
              this.#refusal = toHeadpondError(error).message.slice(0, refusalLengthMax);
              throw error;
            });
            this.#problem = undefined;
            guard(this.#beat(signal));
            guard(this.#report(signal));
            continue;
          }
          // A new leader has had only the less frequent heartbeats of a standby.
          if (order.leader) this.beat();
        }
        if (order.kind === "report-all") {
          this.#fullWanted = true;
          this.#wakeReporter();
          continue;
        }
        await onOrder(this, order);
      }
    } finally {
      this.#attached = false;
      this.#leads = false;
      for (const resolve of this.#awaitingBeat.splice(0)) resolve();
      this.#notifyReported();
      attachment.abort(attachment.signal.aborted ? attachment.signal.reason : new Error("detached"));
      this.#wakeReporter();
      await Promise.all(background);
    }
  }

  async #beat(signal: AbortSignal): Promise<void> {
    const { master, worker, clock, random, limits } = this.#deps;
    let sent: Pick<HeartbeatRequest, "shown" | "leases"> = {};
    let known: Pick<HeartbeatRequest, "aliases"> = {};
    let revokedCursor = "";
    const sentUses = new Map<string, number>();
    /** The exports in the master's order, if it takes their changes. */
    let atMaster: readonly ShownModel[] | undefined;
    while (!signal.aborted) {
      const { id: workerId, incarnation } = worker;
      const { shown, leases, teamLeases = [], ...beat } = worker.heartbeat();
      const changed = {
        ...(shown === undefined || shown === sent.shown ? {} : { shown }),
        ...(leases === undefined || leases === sent.leases ? {} : { leases, teamLeases }),
      };
      const changes = atMaster && changed.shown && shownChanges(atMaster, changed.shown);
      const { shown: _, ...withoutShown } = changed;
      const awaiting = this.#awaitingBeat.length;
      const {
        nextMs = 0,
        access,
        prices,
        aliases,
        changedModels,
        revoked,
      } = await master.heartbeat({
        workerId,
        incarnation,
        ...beat,
        ...(changes ? { ...withoutShown, shownChanges: changes } : changed),
        ...known,
        revokedCursor,
        uses: takeChangedUses(sentUses, worker.lastUses?.() ?? sentUses, clock.monotonicMs()),
        wallMs: clock.wallMs(),
      });
      this.#deps.onAccess?.(access);
      if (revoked !== undefined) this.#deps.onRevoked?.(revoked.added);
      revokedCursor = revoked?.cursor ?? revokedCursor;
      if (prices !== undefined) this.#deps.onPrices?.(prices);
      if (aliases !== undefined) this.#deps.onAliases?.({ tag: aliases, since: known.aliases, models: changedModels });
      known = aliases === undefined ? {} : { aliases };
      sent = { ...sent, ...changed };
      atMaster = changes ? withShownChanges(atMaster ?? [], changes) : (changed.shown ?? atMaster);
      for (const resolve of this.#awaitingBeat.splice(0, awaiting)) resolve();
      // Jitter, so that workers that attached together do not stay synchronized.
      const restMs = nextMs <= limits.heartbeatMs ? 0 : Math.min(nextMs, heartbeatMsMax) - limits.heartbeatMs;
      const pauseMs = limits.heartbeatMs + (restMs === 0 ? 0 : Math.round(restMs * (0.5 + random.float() / 2)));
      await clock.sleep(pauseMs, AbortSignal.any([signal, this.#beatSoon.signal])).catch(() => {});
      if (this.#beatSoon.signal.aborted) this.#beatSoon = new AbortController();
    }
  }

  async #report(signal: AbortSignal): Promise<void> {
    const { clock, limits } = this.#deps;
    while (!signal.aborted) {
      if (this.#fullWanted) {
        this.#fullWanted = false;
        await this.#reportAll(signal);
        // The link may have ended meanwhile, or a full report may be due; no wake-up would follow for those.
        continue;
      }
      if (this.#isResuming) {
        this.#isResuming = false;
        await this.#send([], false, true);
        continue;
      }
      if (this.changes.isEmpty) {
        this.#notifyReported();
        await new Promise<void>((resolve) => (this.#wakeReporter = resolve));
        await clock.sleep(limits.reportDelayMs, AbortSignal.any([signal, this.#reportNow.signal])).catch(() => {});
        if (this.#reportNow.signal.aborted) this.#reportNow = new AbortController();
        continue;
      }
      const batch = this.changes.take(batchMax);
      await this.#send(batch, false, false);
    }
  }

  #notifyReported(): void {
    for (const resolve of this.#unreported.splice(0)) resolve();
  }

  async #reportAll(signal: AbortSignal): Promise<void> {
    this.#sequence = 0;
    // Earlier changes are part of the full report; later ones follow it.
    this.changes.clear();
    let batch: Holding[] = [];
    let bytes = 0;
    const whole = [...this.#deps.worker.holdings()];
    for (const holding of whole) {
      if (signal.aborted) return;
      batch.push(holding);
      bytes += 64 + (holding.bitmap?.length ?? 0);
      if (batch.length < batchMax && bytes < batchBytesMax) continue;
      await this.#send(batch, true, false);
      batch = [];
      bytes = 0;
    }
    await this.#send(batch, true, true);
  }

  async #send(holdings: readonly Holding[], full: boolean, last: boolean): Promise<void> {
    const { master, worker } = this.#deps;
    const isWhole = full ? last : this.#hasAnswered;
    this.#hasAnswered = false;
    await master.reportHoldings({
      workerId: worker.id,
      incarnation: worker.incarnation,
      sequence: this.#sequence++,
      full,
      last,
      holdings: [...holdings],
    });
    this.#hasAnswered = isWhole;
  }
}

/** Brings `sent` up to date, as far as one heartbeat can, and returns the changes. */
function takeChangedUses(sent: Map<string, number>, uses: ReadonlyMap<string, number>, nowMs: number) {
  const paths = [...sent.keys().filter((path) => !uses.has(path))];
  for (const [path, usedMs] of uses) if (sent.get(path) !== usedMs) paths.push(path);
  return paths.slice(0, shownModelsMax).map((path) => {
    const usedMs = uses.get(path);
    if (usedMs === undefined) sent.delete(path);
    else sent.set(path, usedMs);
    return usedMs === undefined ? { path } : { path, idleMs: Math.max(0, Math.round(nowMs - usedMs)) };
  });
}
