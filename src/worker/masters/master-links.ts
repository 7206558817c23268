/**
 * The links of a worker to all masters. Those that are given are only a beginning: the masters tell who they are, and links
 * come and go with them. Of several that say that they lead, the one of the highest term that anybody has told of is in charge; an old
 * leader that was cut off or paused is not obeyed.
 */

import { present } from "../../base/assert.ts";
import type { WorkerOrder } from "../../base/cluster.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileVersionId, WorkerId } from "../../base/ids.ts";
import type { ListedWorkers } from "../../base/listed-workers.ts";
import type { MasterList } from "../../base/masters.ts";
import type { OriginDemand, OriginLease } from "../../base/origin-lease.ts";
import { KnownMasters } from "../../rpc/known-masters.ts";
import type { CacheChange } from "../cache/block-cache.ts";
import { hedged } from "./hedged.ts";
import { ListFollower } from "./list-follower.ts";
import {
  type DescribeReply,
  type EgressRequest,
  type Keepers,
  type MasterConnection,
  MasterLink,
  type MasterLinkDependencies,
  type SignpostRequest,
  type WorkerView,
} from "./master-link.ts";

export type MasterLinksDependencies = Pick<
  MasterLinkDependencies,
  "clock" | "random" | "logger" | "limits" | "onAccess" | "onPrices" | "onAliases"
> & {
  /** Those that were given. */
  readonly masters: readonly MasterConnection[];
  /** A connection to another one, by its `host:port`; absent: there are no others. */
  readonly connect: ((address: string) => MasterConnection) | undefined;
};

/** What is left of the orders for others to obey. */
export type Order =
  | Exclude<WorkerOrder, { readonly kind: "workers" | "workers-changed" | "masters" | "report-all" }>
  | { readonly kind: "workers"; readonly list: ListedWorkers };
/** Whom the masters are told of, and what follows their orders. */
type Servant = { readonly worker: WorkerView; readonly obey: (order: Order, from: MasterConnection) => Promise<void> };

/** More masters than this are no cluster of ours. */
const linksMax = 16;

export class MasterLinks {
  readonly #deps: MasterLinksDependencies;
  readonly #known: KnownMasters;
  readonly #workers = new ListFollower();
  /** By `host:port`, the name of the connection. */
  readonly #links = new Map<string, MasterLink>();
  readonly #given: readonly string[];
  /** Links that are no longer wanted, until they have closed. */
  readonly #closing = new Set<Promise<void>>();
  /** Undefined until the worker can be reached. */
  #servant: Servant | undefined;
  #closed = false;

  constructor(dependencies: MasterLinksDependencies) {
    this.#deps = dependencies;
    this.#given = dependencies.masters.map(({ name }) => name);
    this.#known = new KnownMasters(this.#given);
  }

  /** From now on it is attached to the masters: they are told of `worker`, and the orders of the one in charge are obeyed. */
  start(worker: WorkerView, obey: Servant["obey"]): void {
    this.#servant = { worker, obey };
    for (const master of this.#deps.masters) this.#open(master);
  }

  all(): readonly MasterLink[] {
    return [...this.#links.values()];
  }

  /** The one to the master whose orders count. */
  inCharge(): MasterLink | undefined {
    let best: MasterLink | undefined;
    for (const link of this.#links.values()) {
      if (link.leads && link.term >= (best?.term ?? this.#known.term)) best = link;
    }
    return best;
  }

  /** Attached ones, the one in charge first. */
  attached(): readonly MasterLink[] {
    const leader = this.inCharge();
    const attached = this.all().filter((link) => link.isAttached);
    return attached.sort((a, b) => Number(b === leader) - Number(a === leader));
  }

  /** The file version has changed in the cache: all masters hear of it soon. */
  noteChange(id: FileVersionId, change: CacheChange): void {
    for (const link of this.#links.values()) {
      if ("gone" in change) link.changes.noteGone(id);
      else link.changes.note(id, change);
      link.wake();
    }
  }

  /** What has changed is waited for: all masters hear of it now. */
  hurry(): void {
    for (const link of this.#links.values()) link.hurry();
  }

  /** All masters get a heartbeat now. */
  beat(): void {
    for (const link of this.#links.values()) link.beat();
  }

  /**
   * Resolves when all masters that are attached have answered for everything that changed before, and one of them is in charge; or
   * when the time for it is over: a master that cannot be reached takes this worker for lost soon.
   */
  async reported(): Promise<void> {
    if (this.#servant === undefined) return;
    const { clock, limits } = this.#deps;
    const deadlineMs = clock.monotonicMs() + limits.withdrawTimeoutMs;
    const over = new AbortController();
    const timeout = clock.sleep(limits.withdrawTimeoutMs, over.signal).catch(() => {});
    try {
      for (;;) {
        await Promise.race([timeout, Promise.all(this.all().map((link) => link.reported()))]);
        const leftMs = deadlineMs - clock.monotonicMs();
        if (this.#closed || leftMs <= 0 || this.inCharge() !== undefined) return;
        await clock.sleep(Math.min(leftMs, limits.backoffMinMs), over.signal);
      }
    } finally {
      over.abort(new Error("it is over"));
    }
  }

  /** Asks the master in charge. Throws `unavailable` when there is none. */
  async leaseOrigins(demands: OriginDemand[]): Promise<readonly OriginLease[]> {
    const master = this.inCharge()?.master;
    if (master === undefined) throw new HeadpondError("unavailable", "no leading master can be reached");
    const { id: workerId, incarnation } = this.#served.worker;
    return (await master.leaseOrigins({ workerId, incarnation, demands })).leases;
  }

  /** Tells the master in charge. Throws `unavailable` when there is none. */
  async reportEgress(
    news: Omit<EgressRequest, "workerId" | "incarnation">,
  ): ReturnType<MasterConnection["reportEgress"]> {
    const master = this.inCharge()?.master;
    if (master === undefined) throw new HeadpondError("unavailable", "no leading master can be reached");
    const { id: workerId, incarnation } = this.#served.worker;
    return master.reportEgress({ workerId, incarnation, ...news });
  }

  /** Of the master in charge, or another attached one when it does not answer soon. Throws `unavailable` when none is attached. */
  async describe(id: FileVersionId): Promise<DescribeReply> {
    if (this.#servant === undefined) throw new HeadpondError("unavailable", "no master has been asked for yet");
    const requesters = this.attached().map(
      ({ master }) =>
        () =>
          master.describe({ id }),
    );
    if (requesters.length === 0) throw new HeadpondError("unavailable", "no master can be reached");
    return hedged(requesters, { clock: this.#deps.clock, afterMs: this.#deps.limits.askNextAfterMs });
  }

  /** Who holds which of these, as the master in charge knows; undefined: there is none that says it. */
  async holders(ids: readonly FileVersionId[]): Promise<ReadonlyMap<FileVersionId, readonly WorkerId[]> | undefined> {
    const reply = await this.inCharge()?.master.holders({ ids: [...ids] });
    return reply && new Map(reply.held.map(({ id, workers }) => [id, workers]));
  }

  /** Workers that are to hold a version, too, which is written through this one now. Throws `unavailable` when no master is in charge. */
  async copiersOf(id: FileVersionId, sizeBytes: number): Promise<readonly WorkerId[]> {
    const master = this.inCharge()?.master;
    if (master === undefined) throw new HeadpondError("unavailable", "no leading master can be reached");
    const { id: workerId, incarnation } = this.#served.worker;
    return (await master.copiers({ workerId, incarnation, id, sizeBytes })).workers;
  }

  /** Who may keep a file that is nowhere else, and is written through this one now. Throws `unavailable`, also when no master is in charge. */
  async keepersOf(id: FileVersionId, sizeBytes: number): Promise<Keepers> {
    const master = this.inCharge()?.master;
    if (master === undefined) throw new HeadpondError("unavailable", "no leading master can be reached");
    const { id: workerId, incarnation } = this.#served.worker;
    return master.keepers({ workerId, incarnation, id, sizeBytes });
  }

  /** What the master in charge has heard of its under store; undefined: nothing, or there is none in charge. */
  async signpost(request: SignpostRequest): Promise<string | undefined> {
    return (await this.inCharge()?.master.signpost(request))?.text;
  }

  async close(): Promise<void> {
    this.#closed = true;
    await Promise.all([...this.all().map((link) => link.close()), ...this.#closing]);
  }

  get #served(): Servant {
    return present(this.#servant, "there are links once the worker can be reached");
  }

  #open(master: MasterConnection): void {
    const { clock, random, logger, limits, onAccess, onPrices, onAliases } = this.#deps;
    const link = new MasterLink({
      master,
      worker: this.#served.worker,
      clock,
      random,
      logger,
      limits,
      fleetSize: () => this.#workers.list.workers.length,
      onOrder: (from, order) => this.#onOrder(from, order),
      ...(onAccess === undefined ? {} : { onAccess }),
      ...(onPrices === undefined ? {} : { onPrices }),
      ...(onAliases === undefined ? {} : { onAliases }),
      onDetached: () => this.#onDetached(master.name),
    });
    this.#links.set(master.name, link);
  }

  /** With no master left to tell of the others, those that were given are tried again: they may be other machines by now. */
  #onDetached(address: string): void {
    this.#known.unreachable(address);
    const { connect } = this.#deps;
    if (connect === undefined || this.#closed || this.all().some((link) => link.isAttached)) return;
    for (const given of this.#given) if (!this.#links.has(given)) this.#open(connect(given));
  }

  async #onOrder(link: MasterLink, order: WorkerOrder): Promise<void> {
    const { kind } = order;
    if (kind === "masters") {
      this.#learn(link.master.name, order.list);
      return;
    }
    if (kind === "report-all") return;
    if (kind !== "welcome" && link !== this.inCharge()) {
      const { term } = this.#known;
      this.#deps.logger.info("an order of a master that does not lead is ignored", {
        from: link.master.name,
        kind,
        term,
      });
      return;
    }
    const { obey } = this.#served;
    if (kind === "workers") {
      await obey({ kind, list: this.#workers.replace(order.list) }, link.master);
    } else if (kind === "workers-changed") {
      const list = await this.#follow(link, order);
      if (list !== undefined) await obey({ kind: "workers", list }, link.master);
    } else {
      await obey(order, link.master);
    }
  }

  /** Undefined: the master leads no more, or anew, and whoever leads will tell. */
  async #follow(
    { master }: MasterLink,
    news: Extract<WorkerOrder, { readonly kind: "workers-changed" }>,
  ): Promise<ListedWorkers | undefined> {
    try {
      return await this.#workers.follow(news, master);
    } catch (error) {
      if (isHeadpondError(error, "not-leader", "unavailable")) return undefined;
      throw error;
    }
  }

  #learn(from: string, list: MasterList): void {
    this.#known.note(from, list);
    const { connect } = this.#deps;
    if (connect === undefined || this.#closed) return;
    const { members, isComplete, addresses } = this.#known;
    // Before a leader has said who they are, somebody who was given may know better than whoever was reached.
    const wanted = new Set(isComplete ? members.values() : addresses);
    if (wanted.size > linksMax) return;
    for (const address of wanted) {
      if (this.#links.has(address)) continue;
      this.#deps.logger.info("one more master", { address });
      this.#open(connect(address));
    }
    for (const [address, link] of this.#links) {
      if (wanted.has(address)) continue;
      this.#deps.logger.info("no master is there any more", { address });
      this.#links.delete(address);
      const closed = link.close().catch(() => {});
      this.#closing.add(closed);
      void closed.finally(() => this.#closing.delete(closed));
    }
  }
}
