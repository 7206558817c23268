/**
 * The worker's links to all masters. The configured addresses are only seeds: links follow the membership that the
 * masters announce. Only the leader with the highest known term is obeyed, never a deposed one that was partitioned or
 * paused.
 */

import { present } from "../../base/assert.ts";
import type { TeamLease } from "../../base/auth/quotas.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError, ignoring } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId, MountId, WorkerId } from "../../base/ids.ts";
import type { ListedWorkers } from "../../base/listed-workers.ts";
import type { MasterList } from "../../base/masters.ts";
import type { ManifestAnswer } from "../../base/models/published-files.ts";
import type { OriginDemand, OriginLease } from "../../base/origin-lease.ts";
import type { FollowedLink } from "../../base/symlinks.ts";
import type { WorkerOrder } from "../../base/worker-messages.ts";
import { KnownMasters } from "../../rpc/known-masters.ts";
import type { AdmittedPass } from "../../rpc/master/sites.ts";
import type { CacheChange } from "../cache/events.ts";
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
  "clock" | "random" | "logger" | "limits" | "onAccess" | "onRevoked" | "onFailure" | "onPrices" | "onAliases"
> & {
  /** The configured seeds. */
  readonly masters: readonly MasterConnection[];
  /** Connects to another master by `host:port`; absent if the seeds are all. */
  readonly connect: ((address: string) => MasterConnection) | undefined;
};

/** The orders that the links pass on to the worker. */
export type Order =
  | Exclude<WorkerOrder, { readonly kind: "workers-changed" | "masters" | "report-all" }>
  | { readonly kind: "workers"; readonly list: ListedWorkers };
/** The worker that is reported on, and its order handler. */
type Client = {
  readonly worker: WorkerView;
  readonly handleOrder: (order: Order, from: MasterConnection) => Promise<void>;
};

/** A longer member list is ignored as implausible. */
const linksMax = 16;
/** How long a change of leases waits for the leader to learn of it. */
const beatWaitMaxMs = 2000;
/** A master that has not answered the first attempt to attach by then counts as absent. */
const firstAnswerMs = 10_000;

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
  #client: Client | undefined;
  #startedMs = Number.POSITIVE_INFINITY;
  #ledMs: number | undefined;
  #closed = false;

  constructor(dependencies: MasterLinksDependencies) {
    this.#deps = dependencies;
    this.#given = dependencies.masters.map(({ name }) => name);
    this.#known = new KnownMasters(this.#given);
  }

  /** Attaches to the masters, reports `worker` to them, and passes the leader's orders to `handleOrder`. */
  start(worker: WorkerView, handleOrder: Client["handleOrder"]): void {
    this.#client = { worker, handleOrder };
    this.#startedMs = this.#deps.clock.monotonicMs();
    for (const master of this.#deps.masters) this.#open(master);
  }

  all(): readonly MasterLink[] {
    return [...this.#links.values()];
  }

  /** The link to the current leader. */
  inCharge(): MasterLink | undefined {
    let best: MasterLink | undefined;
    for (const link of this.#links.values()) {
      if (link.leads && link.term >= (best?.term ?? this.#known.term)) best = link;
    }
    return best;
  }

  /** Whether no master leads, as far as this worker can tell. A slow leader keeps its link. */
  get lacksLeader(): boolean {
    if (this.#client === undefined || this.inCharge() !== undefined) return false;
    const hasTriedAll = this.all().every((link) => link.isAttached || link.problem !== undefined);
    return hasTriedAll || this.#deps.clock.monotonicMs() - this.#startedMs >= firstAnswerMs;
  }

  /** The wall time at which a leader last sent its permissions. Undefined if none has since the worker started. */
  get ledMs(): number | undefined {
    return this.#ledMs;
  }

  /** Attached links, the leader's first. */
  attached(): readonly MasterLink[] {
    const leader = this.inCharge();
    const attached = this.all().filter((link) => link.isAttached);
    return attached.sort((a, b) => Number(b === leader) - Number(a === leader));
  }

  /** Queues a cache change for all masters. */
  noteChange(id: FileVersionId, change: CacheChange): void {
    for (const link of this.#links.values()) {
      if ("gone" in change) link.changes.noteGone(id);
      else link.changes.note(id, change);
      link.wake();
    }
  }

  /** Reports pending changes to all masters now. */
  reportNow(): void {
    for (const link of this.#links.values()) link.reportNow();
  }

  /** All masters get a heartbeat now. */
  beat(): void {
    for (const link of this.#links.values()) link.beat();
  }

  /** Sends heartbeats now. Resolves when the leader, if there is one, has answered, or after a timeout. */
  async heartbeatNow(): Promise<void> {
    this.beat();
    const answered = new AbortController();
    const timeout = this.#deps.clock.sleep(beatWaitMaxMs, answered.signal).catch(() => {});
    await Promise.race([this.inCharge()?.heartbeatNow(), timeout]);
    answered.abort();
  }

  /**
   * Resolves when all attached masters, including a leader, have acknowledged all earlier changes, or after a timeout:
   * an unreachable master soon considers this worker lost anyway.
   */
  async reported(): Promise<void> {
    if (this.#client === undefined) return;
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

  /** Asks the leader. Throws `unavailable` if there is none. */
  async leaseOrigins(demands: OriginDemand[]): Promise<readonly OriginLease[]> {
    const master = this.#leader();
    const { id: workerId, incarnation } = this.#served.worker;
    return (await master.leaseOrigins({ workerId, incarnation, demands })).leases;
  }

  /** Asks the leader, and returns the team's quota here. Throws `no-space`, or `unavailable` if there is no leader. */
  async admitLease(lease: TeamLease, others: TeamLease[]): Promise<number | undefined> {
    const master = this.#leader();
    return (await master.admitLease?.({ workerId: this.#served.worker.id, lease, others }))?.limitBytes;
  }

  /** Throws `unavailable` if there is no leader. */
  async mayFollowLink(mountId: MountId, link: FollowedLink): Promise<boolean> {
    const master = this.inCharge()?.master;
    if (master === undefined)
      throw new HeadpondError("unavailable", "no leading master can be reached to check a link");
    return (await master.mayFollowLink({ mountId, ...link })).isAllowed;
  }

  /** Asks the leader, which asks home. Throws `unavailable` if there is no leader. */
  async admitRelayPass(pass: string): Promise<AdmittedPass> {
    const admitted = await this.inCharge()?.master.admitRelayPass?.(pass);
    if (admitted === undefined) throw new HeadpondError("unavailable", "no leading master can be reached");
    return admitted;
  }

  /** Reports to the leader. Throws `unavailable` if there is none. */
  async reportEgress(
    update: Omit<EgressRequest, "workerId" | "incarnation">,
  ): ReturnType<MasterConnection["reportEgress"]> {
    const master = this.#leader();
    const { id: workerId, incarnation } = this.#served.worker;
    return master.reportEgress({ workerId, incarnation, ...update });
  }

  /** Asks the leader, hedged with the other attached masters. Throws `unavailable` if none is attached. */
  async describe(id: FileVersionId, path?: string): Promise<DescribeReply> {
    if (this.#client === undefined) throw new HeadpondError("unavailable", "no master has been contacted yet");
    const requesters = this.attached().map(
      ({ master }) =>
        () =>
          master.describe({ id, ...defined({ path }) }),
    );
    if (requesters.length === 0) throw new HeadpondError("unavailable", "no master can be reached");
    return hedged(requesters, { clock: this.#deps.clock, afterMs: this.#deps.limits.askNextAfterMs });
  }

  /** The files from which the content may be fetched for `path`, best first. Throws like `describe`. */
  async sources(id: FileVersionId, path: string | undefined): Promise<readonly FileDescriptor[]> {
    const { file, places = [], sources } = await this.describe(id, path);
    return sources ?? [file, ...places].sort((a, b) => Number(b.path === path) - Number(a.path === path));
  }

  /** The holders of these versions according to the leader; undefined if no leader answers. */
  async holders(ids: readonly FileVersionId[]): Promise<ReadonlyMap<FileVersionId, readonly WorkerId[]> | undefined> {
    const reply = await this.inCharge()?.master.holders({ ids: [...ids] });
    return reply && new Map(reply.held.map(({ id, workers }) => [id, workers]));
  }

  /** Asks the leader. Throws `unavailable` if there is none. */
  async manifestEntries(
    files: readonly FileDescriptor[],
    waits: boolean,
    suspect?: number,
  ): Promise<readonly ManifestAnswer[]> {
    const master = this.#leader();
    const request = {
      ids: files.map(({ id }) => id),
      waits,
      ...defined({ suspect }),
      paths: files.map(({ path }) => path),
    };
    return (await master.manifestEntries(request)).answers;
  }

  /** Workers that should cache a version being written through this one. Throws `unavailable` without a leader. */
  async copiersOf(id: FileVersionId, sizeBytes: number): Promise<readonly WorkerId[]> {
    const master = this.#leader();
    const { id: workerId, incarnation } = this.#served.worker;
    return (await master.copiers({ workerId, incarnation, id, sizeBytes })).workers;
  }

  /** Workers that may store a `workers://` file being written through this one. Throws `unavailable`. */
  async keepersOf(id: FileVersionId, sizeBytes: number): Promise<Keepers> {
    const master = this.#leader();
    const { id: workerId, incarnation } = this.#served.worker;
    return master.keepers({ workerId, incarnation, id, sizeBytes });
  }

  /** The leader's cached signpost from the under store; undefined if it has none or there is no leader. */
  async signpost(request: SignpostRequest): Promise<string | undefined> {
    return (await this.inCharge()?.master.signpost(request))?.text;
  }

  /** The bytes of `request.range`, if the leader can read them with a caller's token. */
  async relay(request: SignpostRequest): Promise<Uint8Array | undefined> {
    return (await this.inCharge()?.master.signpost(request))?.bytes;
  }

  async close(): Promise<void> {
    this.#closed = true;
    await Promise.all([...this.all().map((link) => link.close()), ...this.#closing]);
  }

  get #served(): Client {
    return present(this.#client, "there are links once the worker can be reached");
  }

  #leader(): MasterConnection {
    const master = this.inCharge()?.master;
    if (master === undefined) throw new HeadpondError("unavailable", "no leading master can be reached");
    return master;
  }

  #open(master: MasterConnection): void {
    const { clock, random, logger, limits, onAccess, onRevoked, onFailure, onPrices, onAliases } = this.#deps;
    const link: MasterLink = new MasterLink({
      master,
      worker: this.#served.worker,
      clock,
      random,
      logger,
      limits,
      fleetSize: () => this.#workers.list.workers.length,
      onOrder: (from, order) => this.#onOrder(from, order),
      onAccess: (update) => {
        if (link === this.inCharge() && update?.isBehind !== true) this.#ledMs = clock.wallMs();
        onAccess?.(update);
      },
      onRevoked,
      onFailure,
      onPrices,
      onAliases,
      onDetached: () => this.#onDetached(master.name),
    });
    this.#links.set(master.name, link);
  }

  /** With no master left to announce the members, retry the seeds: they may resolve to other machines by now. */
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
    const { handleOrder } = this.#served;
    if (kind === "workers-changed") {
      const list = await this.#follow(link, order);
      if (list !== undefined) await handleOrder({ kind: "workers", list }, link.master);
    } else {
      await handleOrder(order, link.master);
    }
  }

  /** Undefined if the master's leadership has changed; the current leader will send the list. */
  async #follow(
    { master }: MasterLink,
    update: Extract<WorkerOrder, { readonly kind: "workers-changed" }>,
  ): Promise<ListedWorkers | undefined> {
    return await this.#workers.follow(update, master).catch(ignoring("not-leader", "unavailable"));
  }

  #learn(from: string, list: MasterList): void {
    this.#known.note(from, list);
    const { connect } = this.#deps;
    if (connect === undefined || this.#closed) return;
    const { members, isComplete, addresses } = this.#known;
    // Until a leader has announced the members, keep the seeds: they may know more than the master that answered.
    const wanted = new Set(isComplete ? members.values() : addresses);
    if (wanted.size > linksMax) return;
    for (const address of wanted) {
      if (this.#links.has(address)) continue;
      this.#deps.logger.info("connecting to a newly announced master", { address });
      this.#open(connect(address));
    }
    for (const [address, link] of this.#links) {
      if (wanted.has(address)) continue;
      this.#deps.logger.info("disconnecting from a removed master", { address });
      this.#links.delete(address);
      const closed = link.close().catch(() => {});
      this.#closing.add(closed);
      void closed.finally(() => this.#closing.delete(closed));
    }
  }
}
