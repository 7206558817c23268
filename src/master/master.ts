/**
 * Lifecycle of a master: it starts, follows the journal's role, and stops. The leader runs jobs, intents and
 * housekeeping. A standby only receives worker reports, so it knows their caches as soon as it is elected. wiring.ts
 * builds the components.
 */

import { type Address, formatAddress } from "../base/address.ts";
import { isRestoredCluster } from "../base/cluster-lineage.ts";
import { HeadpondError, toHeadpondError } from "../base/errors.ts";
import { faultOf } from "../base/status/master-health.ts";
import type { Clock } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import { timeoutSignal } from "../io/timeout-signal.ts";
import type { Role } from "../journal/journal.ts";
import type { MasterMethods } from "../rpc/master-service.ts";
import type { Handlers } from "../rpc/server.ts";
import { type MasterLimits, masterLimits } from "./limits.ts";
import type { MasterOptions } from "./options.ts";
import { initialLevelCommands, olderMasterProblem } from "./state/initial-level.ts";
import type { NewestNotices } from "./state/notices.ts";
import { type MasterParts, makeMaster } from "./wiring.ts";

const workerTickMs = 250;
const barrierRetryMs = 20;
/** Machine clocks are compared once per this many worker ticks. */
const clocksEveryTicks = 4;
/** A standby's state counts as live up to this age. */
const liveMsMax = 5000;

export class Master {
  readonly #options: MasterOptions;
  readonly #limits: MasterLimits;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #parts: MasterParts;
  readonly #closing = new AbortController();
  #listensSinceMs: number | undefined;
  #state: "new" | "starting" | "open" | "closed" = "new";
  #hasFault = false;
  /** It has been the standby of a working leader. */
  #hasFollowed = false;
  #rpcAddress: Address;
  #httpAddress: Address;
  /** Serializes role changes. */
  #roleChange: Promise<void> = Promise.resolve();
  #ticking: Promise<void> = Promise.resolve();

  constructor(options: MasterOptions) {
    this.#options = options;
    this.#limits = { ...masterLimits, ...options.limits };
    this.#clock = options.clock;
    this.#logger = options.logger.child({ part: "master" });
    this.#rpcAddress = options.rpcAddress;
    this.#httpAddress = options.httpAddress;
    const lifecycle = {
      isLeading: (): boolean => this.#isLeading(),
      notReady: () => this.notReady,
      trouble: () => this.#trouble(),
      addresses: () => this.addresses,
      closing: this.#closing.signal,
    };
    this.#parts = makeMaster({ ...options, limits: this.#limits, logger: this.#logger, lifecycle });
    options.journal.onRoleChange((role) => this.#roleChanged(role));
  }

  /** The RPC handlers, for callers in the same process. */
  get handlers(): Handlers<MasterMethods> {
    return this.#parts.handlers;
  }

  /** Notices that the master's components publish. */
  get notices(): NewestNotices {
    return this.#parts.state.notices;
  }

  /** The advertised `host:port` of both ports. */
  get addresses(): { readonly rpc: string; readonly http: string } {
    const host = this.#options.advertisedHost;
    const at = (address: Address): string => formatAddress(host === undefined ? address : { ...address, host });
    return { rpc: at(this.#rpcAddress), http: at(this.#httpAddress) };
  }

  /** The listen address, with the actual port once started. */
  get rpcAddress(): Address {
    return this.#rpcAddress;
  }

  get httpAddress(): Address {
    return this.#httpAddress;
  }

  /** The reason why this master cannot serve, if any. */
  get notReady(): string | undefined {
    if (this.#state !== "open") return `the master is ${this.#state === "closed" ? "closing" : "starting"}`;
    const trouble = this.#trouble();
    if (trouble !== undefined) return trouble;
    const { journal } = this.#options;
    if (journal.role === "leader") return this.#isLeading() ? undefined : "this master was elected and takes over";
    return journal.leaderAddress === undefined ? "no leader is known" : undefined;
  }

  #isLeading(): boolean {
    return this.#parts.state.terms.isLeading;
  }

  #trouble(): string | undefined {
    const { alarm, network } = this.#options;
    return alarm?.() ?? this.#fault() ?? network.tls?.expired();
  }

  #fault(): string | undefined {
    const { journal, namespace } = this.#options;
    return faultOf(journal.health(), journal.role === "leader") ?? olderMasterProblem(namespace, journal);
  }

  /** Starts the journal, and resolves when the master serves. */
  async start(): Promise<void> {
    const { http, rpc, workers } = this.#parts;
    const { journal, network, httpAddress, rpcAddress } = this.#options;
    this.#state = "starting";
    // Health checks work while a long log is replayed.
    this.#httpAddress = await http.listen(httpAddress);
    await journal.start();
    await this.#roleChange;
    this.#rpcAddress = await rpc.listen(network, rpcAddress, () => this.#parts.access.policy.isOn);
    this.#listensSinceMs = this.#clock.monotonicMs();
    this.#ticking = this.#tick();
    this.#state = "open";
    workers.lists.refresh();
    this.#logger.info("master serves", {
      rpc: formatAddress(this.#rpcAddress),
      http: formatAddress(this.#httpAddress),
      role: journal.role,
    });
  }

  /**
   * Transfers leadership before shutdown, so that clients wait for a round trip instead of an election. Does nothing on
   * a standby or a sole voter. Never throws: if the transfer fails, the other masters hold an election.
   */
  async handOver(): Promise<void> {
    const { cluster, role } = this.#options.journal;
    if (cluster === undefined || role !== "leader") return;
    if (cluster.members().filter(({ voter }) => voter).length < 2) return;
    const { handOverMs } = this.#limits;
    const startMs = this.#clock.monotonicMs();
    using deadline = timeoutSignal(this.#clock, handOverMs, { message: `no master took over within ${handOverMs} ms` });
    try {
      await cluster.transferLeadership(undefined, deadline.signal);
      const durationMs = Math.round(this.#clock.monotonicMs() - startMs);
      this.#logger.info("handed over the leadership", { durationMs });
    } catch (error) {
      this.#logger.warn("could not hand over the leadership", { error: toHeadpondError(error).message });
    }
  }

  /** Ends requests, loops and connections. The caller closes the journal and the namespace. */
  async close(): Promise<void> {
    if (this.#state === "closed") return;
    const { state, workers, rpc, http, orders, hooks } = this.#parts;
    this.#state = "closed";
    this.#closing.abort(new HeadpondError("cancelled", "this master is closing"));
    workers.lists.close();
    state.events.end(new HeadpondError("unavailable", "this master is closing: watch at another"));
    for (const { sink } of workers.registry.all()) sink?.end();
    await Promise.all([rpc.close(), http.close(), this.#parts.forwarding.close()]);
    orders.close();
    await this.#ticking;
    await this.#parts.access.refresh();
    await this.#roleChange;
    await state.terms.end();
    await hooks.close();
    await state.stores.close();
  }

  #roleChanged(role: Role): void {
    this.#roleChange = this.#roleChange
      .then(() => (role === "leader" ? this.#startLeading() : this.#parts.state.terms.end()))
      .catch((error: unknown) => this.#logger.error("a change of role failed", { role, error }));
  }

  async #startLeading(): Promise<void> {
    if (this.#isLeading() || this.#state === "closed") return;
    const { journal } = this.#options;
    const { state, workers, orders, duties } = this.#parts;
    using held = new DisposableStack();
    // If the master was deposed and re-elected meanwhile, it needs a barrier in the new term.
    for (let term = -1; journal.status().term !== term;) {
      term = journal.status().term;
      if (!(await this.#catchUp())) return;
      held.use(await state.storedJobs.hold());
      if (!(await this.#settleTime())) return;
    }
    const term = state.terms.begin();
    workers.registry.beginTerm(journal.status().term);
    workers.lists.refresh();
    // A master that has been a standby for a while already knows the workers, which report to all masters.
    const openMs = this.#listensSinceMs === undefined ? 0 : this.#clock.monotonicMs() - this.#listensSinceMs;
    const { settleMs, settleMaxMs, settleFailoverMs } = this.#limits;
    // After an outage of all masters, the workers may be restarting too.
    const absentMs = this.#hasFollowed ? settleFailoverMs - openMs : undefined;
    orders.lead(term, { minMs: settleMs - openMs, maxMs: settleMaxMs - openMs, absentMs });
    // First, because it reads the quotas that the other duties enforce.
    const declared = this.#parts.declarations.lead(term);
    for (const duty of duties) duty.lead(term);
    held.dispose();
    await declared;
  }

  /** Waits until the state includes every acknowledged change. Returns false if leadership is lost. */
  async #catchUp(): Promise<boolean> {
    const { journal } = this.#options;
    const { signal } = this.#closing;
    while (journal.role === "leader" && !signal.aborted) {
      try {
        await journal.readBarrier();
        return journal.role === "leader";
      } catch (error) {
        this.#logger.warn("a new leader could not catch up yet", { error: toHeadpondError(error).message });
        await this.#clock.sleep(barrierRetryMs, signal).catch(() => {});
      }
    }
    return false;
  }

  /** Resumes cluster time from the state's time. Returns false if leadership is lost. */
  async #settleTime(): Promise<boolean> {
    const { state, pauses } = this.#parts;
    const { journal, namespace } = this.#options;
    state.leaderClock.begin(namespace.nowMs);
    state.readLeases.inherit();
    if (!(await this.#initializeState())) return false;
    // Housekeeping retries on failure.
    await pauses
      .begin()
      .catch((error: unknown) => this.#logger.warn("could not step cluster time forward yet", { error }));
    return journal.role === "leader";
  }

  /** Proposes the first commands of a new, an upgraded or a restored cluster. Returns false if leadership is lost. */
  async #initializeState(): Promise<boolean> {
    const { proposer } = this.#parts.state;
    const { signal } = this.#closing;
    const { journal, namespace } = this.#options;
    while (journal.role === "leader" && !signal.aborted) {
      try {
        const older = olderMasterProblem(namespace, journal);
        if (older !== undefined) {
          await this.handOver();
          throw new HeadpondError("unsupported", older);
        }
        const times = { nowMs: proposer.nowMs(), wallMs: this.#clock.wallMs() };
        for (const command of initialLevelCommands(namespace, times)) await proposer.propose(command);
        await this.#skipLostIds();
        return true;
      } catch (error) {
        this.#logger.warn("could not initialize the state yet", { error: toHeadpondError(error).message });
        await this.#clock.sleep(workerTickMs, signal).catch(() => {});
      }
    }
    return false;
  }

  /**
   * Caches, open files and scripts may have ids that the backup lacks. The time in milliseconds exceeds them, also those
   * of an earlier restore, unless that cluster used a thousand a second all its life. Even then the version ids differ,
   * because they also have a content version. Sessions and intents are never named across clusters.
   */
  async #skipLostIds(): Promise<void> {
    const { clusterId, namespace } = this.#options;
    if (!isRestoredCluster(clusterId) || namespace.restoredAs === clusterId) return;
    const floor = Math.floor(Math.max(this.#clock.wallMs(), namespace.nowMs));
    // The time 0 leaves cluster time alone, which is stepped over the outage next.
    await this.#parts.state.proposer.propose({ kind: "skip-ids", clusterId, floor, timeMs: 0 });
  }

  async #tick(): Promise<void> {
    const { registry, lists } = this.#parts.workers;
    const { signal } = this.#closing;
    for (let tick = 1; !signal.aborted; tick++) {
      await this.#clock.sleep(workerTickMs, signal).catch(() => {});
      if (signal.aborted) return;
      registry.tick();
      this.#logFault();
      if (!this.#isLeading()) {
        this.#parts.declarations.follow();
        if (!this.#options.namespace.isResetting) this.#parts.rollouts.controller.prepare();
      }
      this.#parts.activity.tick(this.#isLeading());
      this.#parts.waits.tick();
      void this.#parts.access.refresh();
      if (!this.#options.namespace.isResetting) this.#parts.revocation.refresh();
      this.#followTime(tick % clocksEveryTicks === 0);
      // Events trigger most refreshes; this catches a term change without one.
      lists.refresh();
    }
  }

  #logFault(): void {
    const fault = this.#fault();
    if (fault !== undefined && !this.#hasFault) this.#logger.error("this master is not ready", { reason: fault });
    if (fault === undefined && this.#hasFault) this.#logger.info("this master's writes make progress again");
    this.#hasFault = fault !== undefined;
  }

  /** A standby tracks cluster time so that it can continue from it when elected. */
  #followTime(comparesClocks: boolean): void {
    const { clocks, leaderClock } = this.#parts.state;
    const { journal, namespace } = this.#options;
    if (comparesClocks) clocks.compare();
    if (this.#isLeading() || journal.role === "leader") return;
    const isLive = journal.leaderAddress !== undefined && (journal.cluster?.freshnessMs() ?? liveMsMax) < liveMsMax;
    this.#hasFollowed ||= isLive;
    leaderClock.follow(namespace.nowMs, isLive);
  }
}
