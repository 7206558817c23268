/**
 * What a master tells the workers, each down a stream that the worker holds open: whether it leads, who the masters are, and as leader the
 * mounts, the other workers, what to free and what to pin. Workers attach to every master, leader or not: that is why a new leader
 * knows at once who holds what.
 */

import type { WorkerOrder } from "../../base/cluster.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type ClusterId, type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { EgressBudgets } from "../egress/budgets.ts";
import { locationOfMount, originBudget, storeOptions } from "../state/mount-options.ts";
import type { MountSecrets } from "../state/mount-secrets.ts";
import { PushQueue } from "../state/push-queue.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";
import type { MasterLists } from "../workers/master-lists.ts";
import { PublishedWorkers } from "../workers/worker-list.ts";
import type { Welcome, WorkerRegistry } from "../workers/worker-registry.ts";
import type { Leadership } from "./leadership.ts";

/** Orders that a worker may be behind; beyond, its stream ends, and it attaches anew. */
const ordersQueuedMax = 10_000;
const versionsPerOrder = 1000;
/** Workers that one line of the log names. */
const missingNamedMax = 100;
/** While workers that are waited for come back, one after the other, they are waited for longer: until none has come for so long, ... */
const comingMs = 3000;
/** ... and so long at most. */
const comingMaxMs = 50_000;
/** How often is looked whether all workers are here, and later who is to be remembered. */
const settleLookMs = 50;
const rememberMs = 1000;
/** So long for each worker no other list is sent after one, unless a load waits for it: to tell all of them takes the leader a twentieth of this. */
const listRestMsPerWorker = 1;

export type WorkerOrdersDependencies = {
  readonly leadership: Leadership;
  readonly registry: WorkerRegistry;
  readonly blockMap: Pick<BlockMap, "isPinned">;
  readonly clusterId: ClusterId;
  readonly lists: MasterLists;
  /** Those that the cluster had before this master led. */
  readonly known: KnownWorkers;
  readonly secrets: Pick<MountSecrets, "open">;
  /** Of what may move between places. */
  readonly egress: Pick<EgressBudgets, "all">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Changes of the list of workers are sent together, this long after the first. */
  readonly listDelayMs: number;
};

export class WorkerOrders {
  readonly #deps: WorkerOrdersDependencies;
  #lookTimer: Timer | undefined;
  readonly #told = new PublishedWorkers();
  #toldMs = Number.NEGATIVE_INFINITY;
  #isSettled = false;
  #settling = Promise.resolve();
  #endSettling: () => void = () => {};
  /** Of those that are waited for, how many had not come back when it was looked last, and when one of them came last. */
  #missingCount = 0;
  #cameMs = Number.NEGATIVE_INFINITY;
  #listTimer: Timer | undefined;
  #closed = false;

  constructor(dependencies: WorkerOrdersDependencies) {
    this.#deps = dependencies;
    // Also a standby tells them who the masters are.
    dependencies.lists.onChange((list) => this.#pushAll({ kind: "masters", list }));
  }

  /**
   * A new leader sends no list before the workers had time to register with it: a short list would make wrong owners. It waits for
   * `waitMs`, and for those that it knows of from before for `waitMaxMs`, or as long as they come in.
   */
  settleIn(waitMs: number, waitMaxMs: number): void {
    this.unsettle();
    this.#told.forget();
    this.#deps.known.load();
    this.#missingCount = this.#deps.known.missing().length;
    const nowMs = this.#deps.clock.monotonicMs();
    const settled = Promise.withResolvers<void>();
    this.#settling = settled.promise;
    this.#endSettling = settled.resolve;
    this.#look(nowMs + waitMs, nowMs + waitMaxMs);
  }

  /** Of the list that workers were told last; 0: of none in this term. */
  get toldVersion(): number {
    return this.#deps.leadership.leads ? (this.#told.list?.version ?? 0) : 0;
  }

  /** Of lists of workers, since the start. */
  get listCounts(): PublishedWorkers["counts"] {
    return this.#told.counts;
  }

  /** Resolves when the workers had time to register with this leader, or when it leads no more. */
  get settled(): Promise<void> {
    return this.#settling;
  }

  unsettle(): void {
    this.#isSettled = false;
    this.#lookTimer?.clear();
    this.#endSettling();
    this.#endSettling = () => {};
  }

  /** While it leads: first whether everybody is here, then who is to be remembered. */
  #look(earliestMs: number, latestMs: number): void {
    const { clock, known, logger } = this.#deps;
    const nowMs = clock.monotonicMs();
    if (!this.#isSettled && nowMs >= earliestMs) {
      const missing = known.missing();
      if (missing.length < this.#missingCount) this.#cameMs = nowMs;
      this.#missingCount = missing.length;
      const isComing = nowMs - this.#cameMs < comingMs && nowMs < latestMs + comingMaxMs;
      if (missing.length === 0 || (nowMs >= latestMs && !isComing)) {
        if (missing.length > 0) this.#nameMissing(missing);
        this.#isSettled = true;
        this.pushWorkerList();
        this.#endSettling();
      }
    }
    if (this.#isSettled) {
      known.refresh().catch((error: unknown) => logger.error("the list of workers", { error }));
    }
    const lookMs = this.#isSettled ? rememberMs : Math.max(1, Math.min(settleLookMs, earliestMs - nowMs));
    this.#lookTimer = clock.timer(lookMs, () => this.#look(earliestMs, latestMs));
  }

  #nameMissing(missing: readonly WorkerId[]): void {
    this.#deps.logger.warn("workers have not come back yet: they are not waited for", {
      count: missing.length,
      missing: missing.slice(0, missingNamedMax),
    });
  }

  /** The stream of one worker. */
  async *attach(
    request: RequestOf<MasterMethods["attachWorker"]>,
    context: RequestContext,
  ): AsyncGenerator<WorkerOrder> {
    const { leadership, registry, lists } = this.#deps;
    const { id } = request.address;
    const { clusterId } = context.peer;
    if (clusterId !== undefined && clusterId !== this.#deps.clusterId) {
      throw new HeadpondError(
        "denied",
        `worker ${id} belongs to cluster ${clusterId}, this is ${this.#deps.clusterId}`,
      );
    }
    const orders = new PushQueue<WorkerOrder>({ name: `orders to worker ${id}`, limit: ordersQueuedMax });
    const isLeader = leadership.leads;
    registry.attach(request, orders, this.#welcome());
    const onAbort = (): void => orders.end();
    context.signal.addEventListener("abort", onAbort, { once: true });
    try {
      orders.push({ kind: "masters", list: lists.current });
      if (isLeader) {
        orders.push(this.#mountsOrder());
        const { list } = this.#told;
        if (list !== undefined) {
          orders.push(request.takesChanges === true ? this.#told.greeting() : { kind: "workers", list });
        }
      }
      yield* orders;
    } finally {
      context.signal.removeEventListener("abort", onAbort);
      registry.detach(id, orders);
    }
  }

  /** Sends the list a little later: a thousand workers that register at once make a few lists. The more workers there are, the fewer. */
  pushListSoon(): void {
    if (this.#closed) return;
    const { clock, listDelayMs, registry } = this.#deps;
    const earliestMs = this.#toldMs + registry.size * listRestMsPerWorker;
    this.#listTimer ??= clock.timer(Math.max(listDelayMs, earliestMs - clock.monotonicMs()), () => {
      this.#listTimer = undefined;
      this.pushWorkerList();
    });
  }

  /** Sends the list to all workers, if it has changed since it was sent last. */
  pushWorkerList(): void {
    const { leadership, registry, clock } = this.#deps;
    if (!this.#isSettled || !leadership.leads || registry.listVersion === this.#told.list?.version) return;
    const { list } = registry;
    const news = this.#told.tell(list);
    this.#toldMs = clock.monotonicMs();
    for (const { sink, takesChanges } of registry.all()) sink?.push(takesChanges ? news : { kind: "workers", list });
  }

  /** What a worker lacks of the list that it was told of. */
  workerChanges(request: RequestOf<MasterMethods["workerChanges"]>): ReplyOf<MasterMethods["workerChanges"]> {
    if (this.#told.list === undefined) {
      throw new HeadpondError("unavailable", "this master has just begun to lead, and has told no list of workers yet");
    }
    return this.#told.lacking(request);
  }

  pushMounts(): void {
    if (this.#deps.leadership.leads) this.#pushAll(this.#mountsOrder());
  }

  /** Tells every worker whether this master leads. */
  pushRole(): void {
    this.#pushAll(this.#welcome());
  }

  free(byWorker: ReadonlyMap<WorkerId, readonly FileVersionId[]>): void {
    this.#pushVersions(byWorker, (versions) => ({ kind: "free", versions }));
  }

  /** Whoever takes a pin away means that of people and policies: a copy of a file that is nowhere else stays pinned until `letGo`. */
  pin(byWorker: ReadonlyMap<WorkerId, readonly FileVersionId[]>, pinned: boolean): void {
    const { leadership, blockMap } = this.#deps;
    if (pinned || !leadership.mounts().some(isWorkerStorage)) return this.#pushPins(byWorker, pinned);
    const isKept = (worker: WorkerId, id: FileVersionId): boolean => {
      const { inodeId, contentVersion } = parseFileVersionId(id);
      if (!blockMap.isPinned(worker, inodeId, contentVersion)) return false;
      const file = leadership.namespace.current(id);
      return file !== undefined && isWorkerStorage(leadership.mountById(file.mountId));
    };
    const free = Array.from(byWorker, ([worker, ids]) => [worker, ids.filter((id) => !isKept(worker, id))] as const);
    this.#pushPins(new Map(free), pinned);
  }

  /** Others have enough copies of these files, which are nowhere else. */
  letGo(byWorker: ReadonlyMap<WorkerId, readonly FileVersionId[]>): void {
    this.#pushPins(byWorker, false);
  }

  close(): void {
    this.#closed = true;
    this.#listTimer?.clear();
    this.unsettle();
  }

  #pushPins(byWorker: ReadonlyMap<WorkerId, readonly FileVersionId[]>, pinned: boolean): void {
    this.#pushVersions(byWorker, (versions) => ({ kind: "pin", versions, pinned }));
  }

  #pushVersions(
    byWorker: ReadonlyMap<WorkerId, readonly FileVersionId[]>,
    order: (versions: FileVersionId[]) => WorkerOrder,
  ): void {
    for (const [id, versions] of byWorker) {
      for (let at = 0; at < versions.length; at += versionsPerOrder) {
        this.#deps.registry.get(id)?.sink?.push(order(versions.slice(at, at + versionsPerOrder)));
      }
    }
  }

  #pushAll(order: WorkerOrder): void {
    for (const { sink } of this.#deps.registry.all()) sink?.push(order);
  }

  #welcome(): Welcome {
    const { leadership, clusterId } = this.#deps;
    return { kind: "welcome", clusterId, leader: leadership.leads, term: leadership.journal.status().term };
  }

  #mountsOrder(): WorkerOrder {
    const { leadership, secrets, logger } = this.#deps;
    const mounts = leadership.mounts().map((mount) => {
      const { id, path, uri, readOnly } = mount;
      let { options } = mount;
      try {
        options = secrets.open(mount);
      } catch (error) {
        // The worker refuses the sealed text, and says why.
        logger.error("workers cannot be told the secrets of a mount", { path, error });
      }
      const budgeted = Object.keys(originBudget(options)).length > 0;
      return {
        id,
        path,
        uri,
        readOnly,
        options: storeOptions(options),
        ...(budgeted ? { budgeted } : {}),
        spot: locationOfMount(mount),
      };
    });
    const budgets = this.#deps.egress.all().filter(({ hard }) => hard);
    return { kind: "mounts", mounts, ...(budgets.length === 0 ? {} : { budgets }) };
  }
}
