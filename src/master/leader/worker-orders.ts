/**
 * Sends orders to workers over the streams that they keep open. Every master sends its role and the master list. The
 * leader also sends mounts, the worker list, and versions to free or pin. Workers attach to all masters, so a new
 * leader already knows their caches.
 */

import { HeadpondError } from "../../base/errors.ts";
import { type ClusterId, type FileVersionId, type WorkerId } from "../../base/ids.ts";
import type { WorkerOrder } from "../../base/worker-messages.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { EgressBudgets } from "../egress/budgets.ts";
import { locationOfMount, originBudget, storeOptions, verifiesBeforeRead } from "../state/mount-options.ts";
import type { MountSecrets } from "../state/mount-secrets.ts";
import { PushQueue } from "../state/push-queue.ts";
import type { Term, Terms } from "../state/term.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";
import type { MasterLists } from "../workers/master-lists.ts";
import { PublishedWorkers } from "../workers/worker-list.ts";
import type { Welcome, WorkerRegistry } from "../workers/worker-registry.ts";
import type { Leadership } from "./leadership.ts";
import { type SettleTimes, type Settling, settle } from "./settling.ts";

/** If a worker falls further behind, its stream ends and it reattaches. */
const ordersQueuedMax = 10_000;
const versionsPerOrder = 1000;
/** How long a request waits for the workers before it is refused. */
const settleWaitMs = 2000;
/** Minimum gap between worker lists, per worker, unless a load is waiting. A broadcast takes about 5 % of it. */
const listRestMsPerWorker = 1;

export type WorkerOrdersDependencies = {
  readonly terms: Terms;
  readonly leadership: Leadership;
  readonly registry: WorkerRegistry;
  readonly clusterId: ClusterId;
  readonly lists: MasterLists;
  /** The workers that the cluster had before this master was elected. */
  readonly known: KnownWorkers;
  readonly secrets: Pick<MountSecrets, "open">;
  readonly egress: Pick<EgressBudgets, "all">;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Worker list changes are batched for this long. */
  readonly listDelayMs: number;
};

export class WorkerOrders {
  readonly #deps: WorkerOrdersDependencies;
  readonly #published = new PublishedWorkers();
  #publishedMs = Number.NEGATIVE_INFINITY;
  readonly #state: () => { settling?: Settling };
  #listTimer: Timer | undefined;
  #closed = false;

  constructor(dependencies: WorkerOrdersDependencies) {
    this.#deps = dependencies;
    this.#state = dependencies.terms.local(() => ({}));
    // Standbys send the master list too.
    dependencies.lists.onChange((list) => this.#pushAll({ kind: "masters", list }));
  }

  /** The first worker list of the term waits for the workers. */
  lead(term: Term, times: SettleTimes): void {
    this.#published.forget();
    this.#state().settling = settle(term, times, { ...this.#deps, onSettled: () => this.pushWorkerList() });
    this.#pushAll(this.#welcome());
    this.pushMounts();
    term.onEnd(() => this.#pushAll(this.#welcome()));
  }

  /** Version of the last published worker list; 0 if none was published in this term. */
  get publishedVersion(): number {
    return this.#deps.leadership.leads ? (this.#published.list?.version ?? 0) : 0;
  }

  /** Worker list counters since startup. */
  get listCounts(): PublishedWorkers["counts"] {
    return this.#published.counts;
  }

  /** Resolves when the workers have had time to register with this leader, or when leadership ends. */
  get settled(): Promise<void> {
    return this.#state().settling?.settled ?? Promise.resolve();
  }

  get isSettled(): boolean {
    return this.#state().settling?.isSettled() === true;
  }

  /** Waits briefly for `settled`, then throws `overloaded`, so that the client retries and tells its user why. */
  async requireSettled(): Promise<void> {
    if (this.isSettled) return;
    const { clock, leadership } = this.#deps;
    const done = new AbortController();
    await Promise.race([this.settled, clock.sleep(settleWaitMs, done.signal).catch(() => {})]);
    done.abort();
    leadership.requireLeader();
    if (!this.isSettled) throw new HeadpondError("overloaded", "the new leader is waiting for the workers to register");
  }

  /** The order stream of one worker. */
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
        if (this.#published.list !== undefined) orders.push(this.#published.greeting());
      }
      yield* orders;
    } finally {
      context.signal.removeEventListener("abort", onAbort);
      registry.detach(id, orders);
    }
  }

  /** Batches list changes, so that a thousand registrations cause only a few lists. The delay grows with the fleet. */
  pushListSoon(): void {
    if (this.#closed) return;
    const { clock, listDelayMs, registry } = this.#deps;
    const earliestMs = this.#publishedMs + registry.size * listRestMsPerWorker;
    this.#listTimer ??= clock.timer(Math.max(listDelayMs, earliestMs - clock.monotonicMs()), () => {
      this.#listTimer = undefined;
      this.pushWorkerList();
    });
  }

  /** Broadcasts the worker list if it has changed. */
  pushWorkerList(): void {
    const { leadership, registry, clock } = this.#deps;
    if (!this.isSettled || !leadership.leads || registry.listVersion === this.#published.list?.version) return;
    const update = this.#published.publish(registry.list);
    this.#publishedMs = clock.monotonicMs();
    for (const { sink } of registry.all()) sink?.push(update);
  }

  /** The part of the published list that a worker lacks. */
  workerChanges(request: RequestOf<MasterMethods["workerChanges"]>): ReplyOf<MasterMethods["workerChanges"]> {
    if (this.#published.list === undefined) {
      throw new HeadpondError("unavailable", "this master was just elected and has not published a worker list yet");
    }
    return this.#published.lacking(request);
  }

  pushMounts(): void {
    if (this.#deps.leadership.leads) this.#pushAll(this.#mountsOrder());
  }

  free(byWorker: ReadonlyMap<WorkerId, readonly FileVersionId[]>, isRequested = false): void {
    this.#pushVersions(byWorker, (versions) => ({ kind: "free", versions, ...(isRequested && { isRequested }) }));
  }

  /** Only for the pin reconciler, like `free`. */
  pin(byWorker: ReadonlyMap<WorkerId, readonly FileVersionId[]>, pinned: boolean): void {
    this.#pushVersions(byWorker, (versions) => ({ kind: "pin", versions, pinned }));
  }

  close(): void {
    this.#closed = true;
    this.#listTimer?.clear();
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
        // The worker rejects the encrypted value and reports why.
        logger.error("cannot decrypt the secrets of a mount for the workers", { path, error });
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
        ...(verifiesBeforeRead(options) ? { verifiesBeforeRead: true } : {}),
      };
    });
    const budgets = this.#deps.egress.all().filter(({ hard }) => hard);
    return { kind: "mounts", mounts, ...(budgets.length === 0 ? {} : { budgets }) };
  }
}
