/**
 * A master: the namespace driven by its journal, the workers that report to it, and the RPC and HTTP ports. This file leads its life:
 * it starts, follows the role of the journal, and stops. A leader runs jobs, intents and housekeeping; a standby only listens to the
 * workers, so that it knows what they hold the moment it leads. wiring.ts makes the parts.
 */

import { type Address, formatAddress } from "../base/address.ts";
import { HeadpondError, toHeadpondError } from "../base/errors.ts";
import type { Clock } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { Role } from "../journal/journal.ts";
import type { MasterMethods } from "../rpc/master-service.ts";
import type { Handlers } from "../rpc/server.ts";
import { type MasterLimits, masterLimits } from "./limits.ts";
import type { MasterOptions } from "./options.ts";
import type { NewestNotices } from "./state/notices.ts";
import { type MasterParts, makeMaster } from "./wiring.ts";

const workerTickMs = 250;
const barrierRetryMs = 20;
/** The clocks of all machines are compared with every so many of the workers' ticks. */
const clocksEveryTicks = 4;
/** The state of a standby is live when it is no older. */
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
  #rpcAddress: Address;
  #httpAddress: Address;
  #leading = false;
  /** Steps of the role run one after the other. */
  #roleChange: Promise<void> = Promise.resolve();
  #ticking: Promise<void> = Promise.resolve();

  constructor(options: MasterOptions) {
    this.#options = options;
    this.#limits = { ...masterLimits, ...options.limits };
    this.#clock = options.clock;
    this.#logger = options.logger.child({ part: "master" });
    this.#rpcAddress = options.rpcAddress;
    this.#httpAddress = options.httpAddress;
    const life = {
      isLeading: () => this.#leading,
      notReady: () => this.notReady,
      trouble: () => this.#trouble(),
      addresses: () => this.addresses,
      closing: this.#closing.signal,
    };
    this.#parts = makeMaster({ ...options, limits: this.#limits, logger: this.#logger, life });
    options.journal.onRoleChange((role) => this.#roleChanged(role));
  }

  /** One handler for each method, as the RPC server calls them: for those in the same process. */
  get handlers(): Handlers<MasterMethods> {
    return this.#parts.handlers;
  }

  /** Where its parts tell what others want to hear. */
  get notices(): NewestNotices {
    return this.#parts.state.notices;
  }

  /** `host:port` of both ports, as others should use them. */
  get addresses(): { readonly rpc: string; readonly http: string } {
    const host = this.#options.advertisedHost;
    const at = (address: Address): string => formatAddress(host === undefined ? address : { ...address, host });
    return { rpc: at(this.#rpcAddress), http: at(this.#httpAddress) };
  }

  /** Where it listens; with the real ports once it has started. */
  get rpcAddress(): Address {
    return this.#rpcAddress;
  }

  get httpAddress(): Address {
    return this.#httpAddress;
  }

  /** Why it cannot serve; undefined: it can. */
  get notReady(): string | undefined {
    if (this.#state !== "open") return `the master is ${this.#state === "closed" ? "closing" : "starting"}`;
    const trouble = this.#trouble();
    if (trouble !== undefined) return trouble;
    const { journal } = this.#options;
    if (journal.role === "leader") return this.#leading ? undefined : "this master was elected and takes over";
    return journal.leaderAddress === undefined ? "no leader is known" : undefined;
  }

  #trouble(): string | undefined {
    const { namespace, alarm, journal } = this.#options;
    const { flushError } = namespace;
    if (flushError !== undefined) return `the state cannot be written: ${toHeadpondError(flushError).message}`;
    const reason = alarm?.();
    if (reason !== undefined) return reason;
    return journal.noSpace === undefined
      ? undefined
      : `the log cannot be written, there is no space: ${journal.noSpace}`;
  }

  /** Starts the journal, and resolves when the master serves. */
  async start(): Promise<void> {
    const { http, rpc, workers } = this.#parts;
    const { journal, network, httpAddress, rpcAddress } = this.#options;
    this.#state = "starting";
    // Health can be asked while a long log is read.
    this.#httpAddress = await http.listen(httpAddress);
    await journal.start();
    await this.#roleChange;
    this.#rpcAddress = await rpc.listen(network, rpcAddress);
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
   * A leader lets another master take over before it is closed, so that clients wait for a round trip and not for an election. Nothing to
   * do for a standby, or when nobody else votes. Never throws: without a successor the others elect one.
   */
  async handOver(): Promise<void> {
    const { cluster, role } = this.#options.journal;
    if (cluster === undefined || role !== "leader") return;
    if (cluster.members().filter(({ voter }) => voter).length < 2) return;
    const { handOverMs } = this.#limits;
    const startMs = this.#clock.monotonicMs();
    const patience = new AbortController();
    const timer = this.#clock.timer(handOverMs, () => {
      patience.abort(new HeadpondError("timeout", `nobody took over within ${handOverMs} ms`));
    });
    try {
      await cluster.transferLeadership(undefined, patience.signal);
      const durationMs = Math.round(this.#clock.monotonicMs() - startMs);
      this.#logger.info("handed over before stopping", { durationMs });
    } catch (error) {
      this.#logger.warn("stops without having handed over", { error: toHeadpondError(error).message });
    } finally {
      timer.clear();
    }
  }

  /** Ends requests, loops and connections. The journal and the namespace are left to whoever made them. */
  async close(): Promise<void> {
    if (this.#state === "closed") return;
    const { state, leader, workers, rpc, http, orders, hooks } = this.#parts;
    this.#state = "closed";
    this.#closing.abort(new HeadpondError("cancelled", "this master is closing"));
    workers.lists.close();
    state.events.end(new HeadpondError("unavailable", "this master is closing: watch at another"));
    for (const { sink } of workers.registry.all()) sink?.end();
    await Promise.all([rpc.close(), http.close()]);
    orders.close();
    await this.#ticking;
    await this.#roleChange;
    await this.#stopLeading();
    leader.sync.close();
    await hooks.close();
    await state.stores.close();
  }

  #roleChanged(role: Role): void {
    this.#roleChange = this.#roleChange
      .then(() => (role === "leader" ? this.#startLeading() : this.#stopLeading()))
      .catch((error: unknown) => this.#logger.error("a change of role failed", { role, error }));
  }

  async #startLeading(): Promise<void> {
    if (this.#leading || this.#state === "closed") return;
    const { journal } = this.#options;
    // Deposed and elected again while the time was settled, it needs a barrier of its new term.
    for (let term = -1; journal.status().term !== term; ) {
      term = journal.status().term;
      if (!(await this.#catchUp()) || !(await this.#settleTime())) return;
    }
    const { state, leader, workers, egress, replication, orders, originLimits, jobs, housekeeping, hooks } =
      this.#parts;
    const { features, proposer } = state;
    this.#leading = true;
    workers.registry.beginTerm(journal.status().term);
    workers.lists.refresh();
    orders.pushRole();
    orders.pushMounts();
    originLimits.begin();
    egress.budgets.forget();
    // One that stood by for a while knows the workers already: they report to all masters.
    const openMs = this.#listensSinceMs === undefined ? 0 : this.#clock.monotonicMs() - this.#listensSinceMs;
    orders.settleIn(this.#limits.settleMs - openMs, this.#limits.settleMaxMs - openMs);
    features.start((level) => proposer.propose({ kind: "set-feature-level", level, timeMs: proposer.nowMs() }));
    leader.intents.start();
    jobs.start();
    replication.upkeep.start();
    housekeeping.start();
    hooks.start();
  }

  /** Behind the first barrier the state has all that was ever acknowledged. False: this master leads no more. */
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

  /** The cluster's time goes on from that of the state. False: this master leads no more. */
  async #settleTime(): Promise<boolean> {
    const { state, pauses } = this.#parts;
    const { journal, namespace } = this.#options;
    state.leaderClock.begin(namespace.nowMs);
    // Housekeeping tries again what cannot be done now.
    await pauses.begin().catch((error: unknown) => this.#logger.warn("the time goes on without a step", { error }));
    return journal.role === "leader";
  }

  async #stopLeading(): Promise<void> {
    if (!this.#leading) return;
    const { state, leader, replication, orders, jobs, housekeeping, hooks } = this.#parts;
    this.#leading = false;
    orders.unsettle();
    leader.sync.close();
    orders.pushRole();
    const running = [replication.upkeep, jobs, housekeeping, leader.intents, state.features, hooks];
    await Promise.all(running.map((part) => part.stop()));
  }

  async #tick(): Promise<void> {
    const { registry, lists } = this.#parts.workers;
    const { signal } = this.#closing;
    for (let tick = 1; !signal.aborted; tick++) {
      await this.#clock.sleep(workerTickMs, signal).catch(() => {});
      if (signal.aborted) return;
      registry.tick();
      this.#followTime(tick % clocksEveryTicks === 0);
      // News come by events; this is for a term that changed without any.
      lists.refresh();
    }
  }

  /** A standby knows the cluster's time, so that it can go on from it. */
  #followTime(looksAtClocks: boolean): void {
    const { clocks, leaderClock } = this.#parts.state;
    const { journal, namespace } = this.#options;
    if (looksAtClocks) clocks.look();
    if (this.#leading || journal.role === "leader") return;
    const isLive = journal.leaderAddress !== undefined && (journal.cluster?.freshnessMs() ?? liveMsMax) < liveMsMax;
    leaderClock.follow(namespace.nowMs, isLive);
  }
}
