/**
 * A client's connections to the masters, its view of them, and the master that it tries first. It watches all of them,
 * so it learns of a new leader from whichever knows first. It then releases the calls waiting at the old leader, even
 * if that connection is still open, because a stopped process closes nothing.
 */

import { normaliseAddress, parseAddress } from "../base/address.ts";
import type { HeadpondError } from "../base/errors.ts";
import type { MasterList } from "../base/masters.ts";
import type { Random } from "../base/random.ts";
import type { Clock, Timer } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { Network } from "../io/network.ts";
import { type ClientLimits, RpcClient, type TokenSource } from "./client.ts";
import type { PeerInfo } from "./hello.ts";
import { KnownMasters } from "./known-masters.ts";
import { MastersWatch } from "./masters-watch.ts";
import type { Service, StreamMethod } from "./method.ts";
import { OneCluster } from "./one-cluster.ts";

export type MasterClientsLimits = {
  /** Maximum masters with open connections. */
  readonly mastersMax: number;
  /** Delay from the first call until the watch starts, so that short-lived clients skip it. */
  readonly watchDelayMs: number;
  /** How long reads from any master skip one that has failed. */
  readonly restMs: number;
};

export type MasterClientsOptions = {
  readonly network: Network;
  /** `host:port`, at least one. */
  readonly seeds: readonly [string, ...string[]];
  readonly service: Service;
  readonly self: PeerInfo;
  readonly token: TokenSource | undefined;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly random: Random;
  readonly limits: MasterClientsLimits;
  readonly clientLimits: Partial<ClientLimits>;
  /** The method that streams the master list. Without it, the masters are not watched. */
  readonly mastersMethod: StreamMethod<object, MasterList> | undefined;
  readonly acceptsWorker?: boolean | undefined;
  readonly onClusterReplaced?: ((error: HeadpondError) => void) | undefined;
};

export class MasterClients {
  readonly known: KnownMasters;
  readonly cluster: OneCluster;
  readonly #options: MasterClientsOptions;
  readonly #clock: Clock;
  /** By `host:port`. */
  readonly #clients = new Map<string, RpcClient>();
  readonly #watch: MastersWatch | undefined;
  #isWatching = false;
  /** While true, all seeds are contacted, to check which cluster they belong to. */
  #isDiscovering = false;
  /** Masters whose streams are open. */
  readonly #streaming = new Set<string>();
  #watchTimer: Timer | undefined;
  /** Monotonic times until which masters are skipped. */
  readonly #skippedUntilMs = new Map<string, number>();
  #rotation: number;
  #target: string;
  /** Woken when the view changes. */
  readonly #waiting = new Set<() => void>();
  #closed = false;

  constructor(options: MasterClientsOptions) {
    const { seeds, clock, random, mastersMethod } = options;
    this.#options = options;
    this.#clock = clock;
    this.known = new KnownMasters(seeds);
    this.cluster = new OneCluster(mastersMethod === undefined ? [] : seeds, options.onClusterReplaced);
    this.#target = seeds[0];
    this.#rotation = Math.floor(random.float() * 1024);
    if (mastersMethod === undefined) return;
    this.#watch = new MastersWatch({
      open: (address, signal) => this.client(address).openStream(mastersMethod, {}, { signal }),
      onList: (from, list) => this.#learn(from, list),
      onLost: (from) => this.#onLost(from),
      clock,
      random,
    });
  }

  /** The master that is tried first: the presumed leader. */
  get target(): string {
    return this.#target;
  }

  get isClosed(): boolean {
    return this.#closed;
  }

  /** The client for one master, created on demand. Do not call after `close`. */
  client(address: string): RpcClient {
    let client = this.#clients.get(address);
    if (client === undefined) {
      this.#forgetOne();
      const { network, service, self, token, clock, logger, random, clientLimits: limits } = this.#options;
      const onQuiet = (): void => this.#onQuiet(address);
      const refuses = (server: PeerInfo): string | undefined => this.cluster.refusal(address, server);
      const events = { onQuiet, refuses, acceptsWorker: this.#options.acceptsWorker };
      const parts = {
        network,
        address: parseAddress(address),
        service,
        self,
        token,
        clock,
        logger,
        random,
        limits,
        ...events,
      };
      client = new RpcClient(parts);
      this.#clients.set(address, client);
    }
    return client;
  }

  /** Starts watching the masters after `watchDelayMs`. */
  listenSoon(): void {
    if (this.#isWatching || this.#watch === undefined || this.#watchTimer !== undefined || this.#closed) return;
    this.#watchTimer = this.#clock.timer(this.#options.limits.watchDelayMs, () => this.listen());
  }

  /** Starts watching the masters now. */
  listen(): void {
    if (this.#watch === undefined || this.#closed) return;
    this.#isWatching = true;
    const { members, isComplete, addresses } = this.known;
    // While some master reports the membership, stop dialling seeds that are not members.
    const isKnown = isComplete && this.#streaming.size > 0 && !this.#isDiscovering;
    const wanted = isKnown ? members.values() : addresses;
    this.#watch.watch([...new Set([this.#target, ...wanted])]);
  }

  /** Handles a `not-leader` error. Returns whether the target changed. */
  redirect(asked: string, error: HeadpondError): boolean {
    const { leader, term } = error.details ?? {};
    const reportedTerm = typeof term === "number" && Number.isSafeInteger(term) ? term : undefined;
    const named = typeof leader === "string" ? normaliseAddress(leader) : undefined;
    // A master that names itself is about to lead. One that names no term was handing over, and may still lead.
    if (named !== asked && reportedTerm !== undefined) this.known.deny(asked, reportedTerm);
    if (named !== undefined && named !== asked && this.known.hint(named, reportedTerm)) this.#followLeader();
    if (this.#target === asked && this.known.leader !== undefined) this.#target = this.known.leader;
    return this.#target !== asked;
  }

  /** Makes the next master the target, unless another call has already changed it. */
  moveOn(asked: string): void {
    if (this.#target !== asked) return;
    const { addresses } = this.known;
    this.#target = addresses[(addresses.indexOf(asked) + 1) % addresses.length] as string;
  }

  /** Waits for a new leader, or for the leader to finish taking over. Returns false on timeout or abort. */
  async untilLeader(waitMs: number, signal: AbortSignal | undefined): Promise<boolean> {
    const { known } = this;
    const { leader, term, readyTerm } = known;
    const isNew = (): boolean =>
      known.leader !== undefined && (known.term !== term || known.leader !== leader || known.readyTerm !== readyTerm);
    await this.#until(isNew, waitMs, signal);
    return isNew();
  }

  /** Waits up to `waitMs` for the member list. */
  async untilMembersKnown(waitMs: number, signal: AbortSignal | undefined, id?: string): Promise<void> {
    if (this.#watch === undefined) return;
    const { known } = this;
    const isKnown = (): boolean =>
      known.isComplete || (id === undefined ? known.members.size > 0 : known.members.has(id));
    if (isKnown()) return;
    this.listen();
    await this.#until(isKnown, waitMs, signal);
  }

  /**
   * Before the first call, checks that the seeds belong to one cluster, and rejects otherwise. Waits up to `waitMs` for
   * silent ones.
   */
  async meet(waitMs: number, signal: AbortSignal | undefined): Promise<void> {
    const { cluster, known } = this;
    this.#isDiscovering = true;
    this.listen();
    await this.#until(() => cluster.isKnown([...known.members.values()]), waitMs, signal);
    this.#isDiscovering = false;
    if (cluster.mixed !== undefined) throw cluster.mixed;
    if (signal?.aborted !== true) cluster.settle();
  }

  /** Round robin over the masters that have not failed recently. */
  next(): string {
    const nowMs = this.#clock.monotonicMs();
    const { members, addresses } = this.known;
    const all = members.size > 0 ? [...members.values()] : addresses;
    const awake = all.filter((address) => (this.#skippedUntilMs.get(address) ?? nowMs) <= nowMs);
    const candidates = awake.length > 0 ? awake : all;
    return candidates[this.#rotation++ % candidates.length] as string;
  }

  /** Makes `next` skip a failed master for a while. */
  rest(address: string): void {
    this.#skippedUntilMs.set(address, this.#clock.monotonicMs() + this.#options.limits.restMs);
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.#watchTimer?.clear();
    this.#wake();
    const watch = this.#watch?.close();
    await Promise.all([...this.#clients.values()].map((client) => client.close()));
    await watch;
  }

  #onLost(from: string): void {
    this.known.unreachable(from);
    this.#streaming.delete(from);
    this.cluster.silent(from);
    this.#wake();
    if (this.#streaming.size === 0) this.listen();
  }

  #learn(from: string, list: MasterList): void {
    if (this.#closed) return;
    this.#streaming.add(from);
    const leaderChanged = this.known.note(from, list);
    this.#skippedUntilMs.delete(from);
    this.listen();
    if (leaderChanged) this.#followLeader();
    this.#wake();
  }

  #followLeader(): void {
    const { leader, term } = this.known;
    if (leader === undefined) return;
    const old = this.#target;
    this.#target = leader;
    if (old !== leader) {
      this.#options.logger.debug("another master leads", { leader, before: old, term });
      this.#clients.get(old)?.abandon(`${old} is no longer the leader: ${leader} leads in term ${term}`);
    }
    this.#wake();
  }

  /** Calls are waiting at a silent master. They keep waiting only if it may be the leader. */
  #onQuiet(address: string): void {
    if (this.#closed) return;
    this.listen();
    const { leader } = this.known;
    if (address === this.#target) {
      if (leader === undefined || leader === address) return;
      this.#target = leader;
    }
    this.rest(address);
    this.#clients.get(address)?.abandon(`no response from ${address}`);
  }

  /** Waits until the condition holds, the time is up, the signal fires, or the client is closed. */
  async #until(condition: () => boolean, waitMs: number, signal: AbortSignal | undefined): Promise<void> {
    const endMs = this.#clock.monotonicMs() + waitMs;
    while (!this.#closed && signal?.aborted !== true && !condition()) {
      const leftMs = endMs - this.#clock.monotonicMs();
      if (leftMs <= 0) return;
      const pause = new AbortController();
      const wake = (): void => pause.abort();
      this.#waiting.add(wake);
      signal?.addEventListener("abort", wake, { once: true });
      await this.#clock.sleep(leftMs, pause.signal).catch(() => {});
      this.#waiting.delete(wake);
      signal?.removeEventListener("abort", wake);
    }
  }

  #wake(): void {
    const waiting = [...this.#waiting];
    this.#waiting.clear();
    for (const wake of waiting) wake();
  }

  /** Closes one connection to make space for a redirect target. Known masters are kept. */
  #forgetOne(): void {
    const { addresses } = this.known;
    if (this.#clients.size < Math.max(this.#options.limits.mastersMax, addresses.length + 1)) return;
    for (const [address, client] of this.#clients) {
      if (addresses.includes(address) || address === this.#target) continue;
      this.#clients.delete(address);
      void client.close();
      return;
    }
  }
}
