/**
 * Distribution of the worker list from a leader to a fleet, with the real code of both sides and no network. Each
 * message is counted at its wire size.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerAddress } from "../base/cluster.ts";
import type { ClusterId, WorkerId } from "../base/ids.ts";
import type { Place } from "../base/place.ts";
import { WorkerOrder } from "../base/worker-messages.ts";
import { silentLogger } from "../io/logger.ts";
import { WorkerOrders, type WorkerOrdersDependencies } from "../master/leader/worker-orders.ts";
import { BlockMap } from "../master/workers/block-map.ts";
import { WorkerRegistry } from "../master/workers/worker-registry.ts";
import { masterService } from "../rpc/master-service.ts";
import { pack } from "../rpc/packed.ts";
import type { RequestContext } from "../rpc/server.ts";
import { ListFollower } from "../worker/masters/list-follower.ts";
import { leadingTerms } from "./fixtures/terms.ts";
import { ManualClock } from "./memory/manual-clock.ts";

const listDelayMs = 50;

function addressOf(id: string): WorkerAddress {
  const host = `${id}.fleet.internal`;
  return {
    id: id as WorkerId,
    place: `cloud/region/zone/${id}` as Place,
    data: `${host}:7080`,
    http: `${host}:7081`,
    gateways: {},
  };
}

function idsOf(count: number): string[] {
  return Array.from({ length: count }, (_, i) => `worker-${String(i).padStart(4, "0")}`);
}

/** One master, as far as workers are concerned. */
class Leader {
  readonly clock = new ManualClock();
  readonly registry: WorkerRegistry;
  readonly orders: WorkerOrders;
  /** Orders and answers about the list, and their bytes. */
  sent = { messages: 0, bytes: 0 };
  readonly #leadership = { leads: false, term: 0, mounts: () => [], journal: { status: () => this.#leadership } };
  readonly #terms = leadingTerms(this.clock);
  readonly #ends = new AbortController();

  constructor(missing: () => WorkerId[] = () => []) {
    const blockMap = new BlockMap({ isKnown: () => true });
    this.registry = new WorkerRegistry({ blockMap, clock: this.clock, logger: silentLogger });
    const parts = {
      leadership: this.#leadership,
      lists: { onChange: () => {}, current: { self: "m1", term: 1, masters: [] } },
      known: { missing, refresh: async () => {} },
      egress: { all: () => [] },
    };
    this.orders = new WorkerOrders({
      ...(parts as unknown as WorkerOrdersDependencies),
      terms: this.#terms,
      registry: this.registry,
      clusterId: "c" as ClusterId,
      clock: this.clock,
      logger: silentLogger,
      listDelayMs,
    });
    const changed = (): void => this.orders.pushListSoon();
    this.registry.listen({ onLive: changed, onLost: changed });
  }

  lead(term: number, waitMaxMs = 0): void {
    Object.assign(this.#leadership, { leads: true, term });
    this.registry.beginTerm(term);
    this.orders.lead(this.#terms.current, { minMs: 0, maxMs: waitMaxMs });
  }

  /** Attaches it, and lets it report that it holds nothing. */
  take(worker: FollowingWorker): void {
    const { id } = worker.address;
    const peer = { software: "1", role: "worker", name: id };
    const context = { signal: this.#ends.signal, peer } as unknown as RequestContext;
    const request = { address: worker.address, incarnation: "incarnation", capacityBytes: 1, version: "1" };
    const orders = this.orders.attach(request, context);
    worker.obey(orders, this);
  }

  report(id: WorkerId): void {
    const report = { workerId: id, incarnation: "incarnation", sequence: 0, full: true, last: true, holdings: [] };
    this.registry.report(report);
  }

  count(message: Uint8Array): void {
    this.sent.messages++;
    this.sent.bytes += message.length;
  }

  forgetSent(): void {
    this.sent = { messages: 0, bytes: 0 };
  }

  close(): void {
    this.orders.close();
    void this.#terms.end();
    this.#ends.abort();
  }
}

class FollowingWorker {
  readonly address: WorkerAddress;
  readonly follower = new ListFollower();

  constructor(id: string) {
    this.address = addressOf(id);
  }

  obey(orders: AsyncIterable<WorkerOrder>, leader: Leader): void {
    const follow = async (): Promise<void> => {
      for await (const order of orders) {
        if (order.kind === "welcome") leader.report(this.address.id);
        if (order.kind !== "workers-changed") continue;
        leader.count(pack(WorkerOrder, order));
        await this.follower.follow(order, {
          workerChanges: async (request) => {
            const reply = leader.orders.workerChanges(request);
            leader.count(pack(masterService.methods.workerChanges.reply, reply));
            return reply;
          },
        });
      }
    };
    void follow();
  }

  knows(leader: Leader): void {
    const { version, workers } = leader.registry.list;
    assert.equal(this.follower.list.version, version, `${this.address.id} has the leader's list`);
    const reported = workers.map(({ id, place, data }) => ({ id, place, data }));
    assert.deepEqual(this.follower.list.workers, reported);
  }
}

/** A fleet that has the list of a leader, and a standby that every worker has reported to as well. */
async function fleetOf(count: number): Promise<{ workers: FollowingWorker[]; leader: Leader; standby: Leader }> {
  const [leader, standby] = [new Leader(), new Leader()];
  const workers = idsOf(count).map((id) => new FollowingWorker(id));
  leader.lead(1);
  for (const worker of workers) for (const master of [leader, standby]) master.take(worker);
  await leader.clock.advance(10_000);
  await standby.clock.advance(10_000);
  for (const worker of workers) worker.knows(leader);
  return { workers, leader, standby };
}

test("a new leader's traffic grows linearly with the fleet, even if it knows other workers than the old one", async () => {
  const bytesEach: number[] = [];
  for (const count of [60, 240]) {
    const { workers, leader, standby } = await fleetOf(count);
    standby.lead(2);
    await standby.clock.advance(10_000);
    assert.equal(standby.sent.messages, count, "who has the same workers needs no more than the new version");
    for (const worker of workers) worker.knows(standby);

    const third = new Leader();
    for (const worker of [...workers.slice(2), new FollowingWorker("another")]) third.take(worker);
    await third.clock.advance(1000);
    third.lead(3);
    await third.clock.advance(10_000);
    for (const worker of workers.slice(2)) worker.knows(third);
    bytesEach.push(third.sent.bytes / count);
    for (const master of [leader, standby, third]) master.close();
  }
  const [few = 0, many = 0] = bytesEach;
  assert.ok(many < 1.5 * few, `${many} bytes for each of 240 workers, ${few} for each of 60`);
});

test("a worker that missed changes gets a delta, and a new worker gets the whole list", async () => {
  const { workers, leader, standby } = await fleetOf(100);
  const away = new FollowingWorker("away");
  await away.follower.follow(
    { kind: "workers-changed", version: 2, sum: "other" },
    { workerChanges: async () => leader.orders.workerChanges({}) },
  );
  for (const id of ["new-1", "new-2", "new-3"]) {
    leader.take(new FollowingWorker(id));
    await leader.clock.advance(1000);
  }
  leader.forgetSent();
  leader.take(away);
  await leader.clock.advance(0);
  assert.equal(away.follower.list.workers.length, 103);
  assert.ok(leader.sent.bytes < 2000, `${leader.sent.bytes} bytes for three workers`);

  const fresh = new FollowingWorker("fresh");
  leader.take(fresh);
  await leader.clock.advance(1000);
  fresh.knows(leader);
  for (const worker of workers) worker.knows(leader);
  leader.close();
  standby.close();
});

test("a fleet that registers over seconds gets few lists, each worker as soon as a quiet fleet allows", async () => {
  const leader = new Leader();
  leader.lead(1);
  const ids = idsOf(300);
  const first = new FollowingWorker("first");
  leader.take(first);
  await leader.clock.advance(listDelayMs);
  first.knows(leader);
  leader.forgetSent();
  for (const [i, id] of ids.entries()) {
    leader.take(new FollowingWorker(id));
    if (i % 10 === 9) await leader.clock.advance(20);
  }
  await leader.clock.advance(1000);
  first.knows(leader);
  const lists = leader.registry.listVersion;
  assert.ok(leader.sent.messages < 20 * ids.length, `${leader.sent.messages} messages for ${lists} lists`);
  leader.close();
});

test("a new leader delays its first list while missing workers keep registering", async () => {
  const missing = new Set(idsOf(100) as WorkerId[]);
  const leader = new Leader(() => [...missing]);
  leader.lead(1, 1000);
  const workers = idsOf(100).map((id) => new FollowingWorker(id));
  for (const worker of workers) {
    await leader.clock.advance(50);
    assert.equal(leader.sent.messages, 0);
    leader.take(worker);
    missing.delete(worker.address.id);
  }
  await leader.clock.advance(100);
  assert.equal(workers[0]?.follower.list.workers.length, 100);
  leader.close();
});
