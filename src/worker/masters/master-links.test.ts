/** A worker with several masters: which ones it links to, and whose orders it follows. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { defaultTable, type PriceLocation, type PriceTable } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileVersionId, MasterId, WorkerId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import type { Holding, WorkerOrder } from "../../base/worker-messages.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { KnownPrices } from "../egress/known-prices.ts";
import { hedged } from "./hedged.ts";
import { type MasterConnection, masterLinkLimits } from "./master-link.ts";
import { MasterLinks } from "./master-links.ts";

/** One master as a worker sees it, by its address. */
class FakeMaster {
  readonly address: string;
  isUp = true;
  closed = false;
  readonly reported: FileVersionId[] = [];
  /** The last report. */
  last: { readonly sequence: number; readonly full: boolean; readonly last: boolean } | undefined;
  beats = 0;
  nextMs = 1000;
  prices: PriceTable | undefined;
  /** Answers to reports wait for it. */
  holdBack: Promise<void> = Promise.resolve();
  #queue: WorkerOrder[] = [];
  #wake: () => void = () => {};
  attached = 0;

  constructor(address: string) {
    this.address = address;
  }

  push(...orders: readonly WorkerOrder[]): void {
    this.#queue.push(...orders);
    this.#wake();
  }

  welcome(leader: boolean, term: number, nextSequence?: number): void {
    const known = nextSequence === undefined ? {} : { nextSequence };
    this.push({ kind: "welcome", clusterId: "c" as never, leader, term, ...known });
  }

  goAway(): void {
    this.isUp = false;
    this.#wake();
  }

  connection(): MasterConnection {
    return {
      name: this.address,
      attach: (_request, signal) => this.#attach(signal),
      reportHoldings: async ({ holdings, sequence, full, last }) => {
        this.last = { sequence, full, last };
        this.reported.push(...holdings.map(({ id }) => id));
        await this.holdBack;
      },
      heartbeat: async () => {
        this.beats++;
        const prices = this.prices && { ...this.prices, links: [...this.prices.links] };
        return { workersVersion: 0, nextMs: this.nextMs, ...(prices === undefined ? {} : { prices }) };
      },
      manifestEntries: async () => ({ answers: [] }),
      mayFollowLink: async () => ({ isAllowed: true }),
      reportLoad: async () => {},
      describe: () => Promise.reject(new HeadpondError("not-found", "none")),
      holders: async () => ({ held: [] }),
      leaseOrigins: async () => ({ leases: [] }),
      copiers: async () => ({ workers: [] }),
      keepers: async () => ({ workers: [], needed: 0, wanted: 0 }),
      reportEgress: async () => ({ clusterMs: 0 }),
      signpost: async () => ({}),
      workerChanges: () => Promise.reject(new HeadpondError("unsupported", "this master tells whole lists")),
      close: async () => {
        this.closed = true;
      },
    };
  }

  async *#attach(signal: AbortSignal): AsyncGenerator<WorkerOrder> {
    this.closed = false;
    this.attached++;
    signal.addEventListener("abort", () => this.#wake());
    while (!signal.aborted && this.isUp) {
      const order = this.#queue.shift();
      if (order !== undefined) yield order;
      else await new Promise<void>((resolve) => (this.#wake = resolve));
    }
    throw new HeadpondError("unavailable", "away");
  }
}

class TestWorker implements AsyncDisposable {
  readonly clock = new ManualClock();
  readonly masters = new Map<string, FakeMaster>();
  readonly obeyed: string[] = [];
  readonly prices = new KnownPrices();
  readonly links: MasterLinks;

  constructor(given: readonly string[]) {
    const holding: Holding = { id: "7-1" as FileVersionId, blockCount: 1, complete: true, originBytes: 0 };
    this.links = new MasterLinks({
      masters: given.map((address) => this.master(address).connection()),
      connect: (address) => this.master(address).connection(),
      clock: this.clock,
      random: new Random(1),
      logger: silentLogger,
      limits: masterLinkLimits,
      onPrices: (table) => this.prices.learn(table),
    });
    const worker = {
      id: "w1" as WorkerId,
      incarnation: "incarnation",
      software: "1",
      address: () => ({ id: "w1" as WorkerId, place: "a/b/c/d" as never, data: "d", http: "h", gateways: {} }),
      heartbeat: () => ({ usedBytes: 0, capacityBytes: 1, originBytes: 0, originRate: 0, peerRate: 0, problems: [] }),
      holdings: () => [holding],
      holding: () => holding,
    };
    this.links.start(worker, async (order) => {
      if (order.kind !== "welcome") this.obeyed.push(order.kind);
    });
  }

  master(address: string): FakeMaster {
    let master = this.masters.get(address);
    if (master === undefined) {
      master = new FakeMaster(address);
      this.masters.set(address, master);
    }
    return master;
  }

  /** `from` announces that `leader` leads, and lists the masters. */
  announce(from: string, leader: string | undefined, term: number, members: readonly string[]): void {
    const masters = members.map((id) => ({ id: id as MasterId, rpc: `${id}:7070`, voter: true }));
    const leads = leader === undefined ? {} : { leader: leader as MasterId };
    this.master(`${from}:7070`).push({ kind: "masters", list: { self: from as MasterId, term, ...leads, masters } });
  }

  get linked(): string[] {
    return this.links
      .all()
      .map(({ master }) => master.name)
      .sort();
  }

  async settle(durationMs = 0): Promise<void> {
    await this.clock.advance(durationMs);
    await this.clock.advance(0);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const closing = this.links.close();
    await this.clock.advance(1000);
    await closing;
  }
}

const free: WorkerOrder = { kind: "free", versions: [] };
const load: WorkerOrder = { kind: "load", jobId: 1 as never, priority: 0, files: [] };

test("a worker that knows one master links to all, and reports everything to each", async () => {
  await using worker = new TestWorker(["m2:7070"]);
  worker.master("m2:7070").welcome(false, 4);
  worker.announce("m2", "m1", 4, ["m1", "m2", "m3"]);
  await worker.settle();
  assert.deepEqual(worker.linked, ["m1:7070", "m2:7070", "m3:7070"]);
  for (const id of ["m1", "m3"]) worker.master(`${id}:7070`).welcome(id === "m1", 4);
  await worker.settle();
  for (const master of worker.masters.values()) assert.deepEqual(master.reported, ["7-1"], master.address);
  assert.equal(worker.links.inCharge()?.master.name, "m1:7070");
});

test("only the leader can remove a master from the list, and its link is then closed", async () => {
  await using worker = new TestWorker(["m1:7070", "m2:7070", "m3:7070"]);
  worker.master("m1:7070").welcome(true, 4);
  worker.announce("m1", "m1", 4, ["m1", "m2", "m3"]);
  worker.announce("m3", "m1", 4, ["m3"]);
  await worker.settle();
  assert.deepEqual(worker.linked, ["m1:7070", "m2:7070", "m3:7070"]);
  worker.announce("m1", "m1", 4, ["m1", "m2", "m4"]);
  await worker.settle();
  assert.deepEqual(worker.linked, ["m1:7070", "m2:7070", "m4:7070"]);
  assert.equal(worker.master("m3:7070").closed, true);
});

test("orders from a standby are ignored, as are those of an old leader once its successor is known", async () => {
  await using worker = new TestWorker(["m1:7070", "m2:7070"]);
  const [old, standby] = [worker.master("m1:7070"), worker.master("m2:7070")];
  old.welcome(true, 4);
  standby.welcome(false, 4);
  await worker.settle();
  standby.push(free);
  old.push(load);
  await worker.settle();
  assert.deepEqual(worker.obeyed, ["load"]);
  // The old one is cut off from the others, and does not know that m3 was elected.
  worker.announce("m2", "m3", 5, ["m1", "m2", "m3"]);
  await worker.settle();
  assert.equal(worker.links.inCharge(), undefined);
  old.push(free, load);
  await worker.settle();
  assert.deepEqual(worker.obeyed, ["load"]);
  worker.master("m3:7070").welcome(true, 5);
  worker.master("m3:7070").push(free);
  await worker.settle();
  assert.deepEqual(worker.obeyed, ["load", "free"]);
});

test("of two masters that claim to lead, the one with the later term is followed", async () => {
  await using worker = new TestWorker(["m1:7070", "m2:7070"]);
  worker.master("m2:7070").welcome(true, 6);
  worker.master("m1:7070").welcome(true, 5);
  await worker.settle();
  worker.master("m1:7070").push(free);
  worker.master("m2:7070").push(load);
  await worker.settle();
  assert.deepEqual(worker.obeyed, ["load"]);
  assert.deepEqual(
    worker.links.attached().map(({ master }) => master.name),
    ["m2:7070", "m1:7070"],
  );
});

test("when no master is left, those that were given are tried again: they may be other machines by now", async () => {
  await using worker = new TestWorker(["seed:7070"]);
  worker.master("seed:7070").welcome(false, 4);
  worker.announce("seed", "m1", 4, ["m1"]);
  worker.master("seed:7070").push({
    kind: "masters",
    list: {
      self: "m9" as MasterId,
      term: 4,
      leader: "m1" as MasterId,
      masters: [{ id: "m1" as MasterId, rpc: "m1:7070", voter: true }],
    },
  });
  await worker.settle();
  worker.master("m1:7070").welcome(true, 4);
  worker.announce("m1", "m1", 4, ["m1"]);
  await worker.settle();
  assert.deepEqual(worker.linked, ["m1:7070"]);
  worker.master("m1:7070").goAway();
  await worker.settle(100);
  assert.deepEqual(worker.linked, ["m1:7070", "seed:7070"]);
});

test("a request goes to the next master when one fails or is slow, and the first response counts", async () => {
  const clock = new ManualClock();
  const options = { clock, afterMs: 300 };
  const asked: string[] = [];
  const requester = (name: string, answer: () => Promise<string>) => (): Promise<string> => {
    asked.push(name);
    return answer();
  };
  const slow = requester("slow", async () => {
    await clock.sleep(1000);
    return "late";
  });
  const answer = hedged([slow, requester("quick", async () => "quick")], options);
  await clock.advance(299);
  assert.deepEqual(asked, ["slow"]);
  await clock.advance(1);
  assert.equal(await answer, "quick");
  const away = requester("away", () => Promise.reject(new HeadpondError("unavailable", "away")));
  assert.equal(await hedged([away, requester("next", async () => "next")], options), "next");
  await assert.rejects(hedged([away, away], options), { code: "unavailable" });
  const gone = requester("gone", () => Promise.reject(new HeadpondError("not-found", "gone")));
  await assert.rejects(hedged([gone, requester("never", async () => "")], options), { code: "not-found" });
  assert.equal(asked.includes("never"), false);
});

test("an eviction is reported to every master before the bytes are deleted; a silent master delays it for a bounded time", async () => {
  await using worker = new TestWorker(["m1:7070", "m2:7070"]);
  const [leader, standby] = [worker.master("m1:7070"), worker.master("m2:7070")];
  leader.welcome(true, 4);
  standby.welcome(false, 4);
  await worker.settle();
  const answer = Promise.withResolvers<void>();
  standby.holdBack = answer.promise;
  for (const link of worker.links.all()) link.changes.noteGone("7-1" as FileVersionId);
  let told = false;
  const first = worker.links.reported().then(() => (told = true));
  await worker.settle();
  assert.deepEqual([leader.reported.at(-1), standby.reported.at(-1)], ["7-1", "7-1"]);
  assert.equal(told, false, "one master has not answered yet");
  answer.resolve();
  await first;
  const late = Promise.withResolvers<void>();
  standby.holdBack = late.promise;
  for (const link of worker.links.all()) link.changes.noteGone("7-1" as FileVersionId);
  told = false;
  const second = worker.links.reported().then(() => (told = true));
  await worker.clock.advance(masterLinkLimits.withdrawTimeoutMs - 10);
  assert.equal(told, false);
  await worker.clock.advance(20);
  await second;
  late.resolve();
});

test("a request for another full report, or a stop, during a full report is not missed", async () => {
  await using worker = new TestWorker(["m1:7070"]);
  const master = worker.master("m1:7070");
  const first = Promise.withResolvers<void>();
  master.holdBack = first.promise;
  master.welcome(true, 1);
  master.push(free, { kind: "report-all" });
  await worker.settle();
  const second = Promise.withResolvers<void>();
  master.holdBack = second.promise;
  first.resolve();
  await worker.settle();
  assert.equal(master.reported.length, 2);
  let isClosed = false;
  void worker.links.close().then(() => {
    isClosed = true;
  });
  await worker.settle();
  second.resolve();
  await worker.settle();
  assert.ok(isClosed, "it ends as soon as the master has answered");
});

test("a worker that attaches again reports all only if the master lacks something of what it reported before", async () => {
  await using worker = new TestWorker(["m1:7070"]);
  const master = worker.master("m1:7070");
  const attachAgain = async (nextSequence: number): Promise<void> => {
    master.goAway();
    await worker.settle();
    master.isUp = true;
    master.welcome(true, 1, nextSequence);
    await worker.settle(1000);
  };
  master.welcome(true, 1);
  await worker.settle();
  assert.deepEqual([master.reported, master.last], [["7-1"], { sequence: 0, full: true, last: true }]);
  await attachAgain(1);
  assert.deepEqual([master.reported, master.last], [["7-1"], { sequence: 1, full: false, last: true }]);
  await attachAgain(1);
  assert.deepEqual([master.reported, master.last], [["7-1", "7-1"], { sequence: 0, full: true, last: true }]);
});

test("a master with thousands of workers is sent fewer heartbeats", async () => {
  await using worker = new TestWorker(["m1:7070"]);
  const master = worker.master("m1:7070");
  master.welcome(true, 1);
  await worker.settle(20_000);
  const { beats } = master;
  assert.ok(beats >= 19);
  master.nextMs = 5000;
  await worker.settle(20_000);
  assert.ok(master.beats - beats <= 8, `${master.beats - beats} beats in 20 s`);
});

test("a worker uses public prices until a master sends others", async () => {
  await using worker = new TestWorker(["m1:7070"]);
  const master = worker.master("m1:7070");
  const [from, to] = ["aws/us-east-1" as PriceLocation, "gcp/us-central1" as PriceLocation];
  master.welcome(true, 1);
  await worker.settle(2000);
  assert.deepEqual([worker.prices.current.version, worker.prices.current.dollarsPerGb(from, to)], [0, 0.0838]);
  master.prices = { version: 3, links: [{ from: "aws/*", to: "gcp/*", dollarsPerGb: 0.01 }] };
  await worker.settle(2000);
  assert.deepEqual([worker.prices.current.version, worker.prices.current.dollarsPerGb(from, to)], [3, 0.01]);
  master.prices = { ...defaultTable, version: 4 };
  await worker.settle(2000);
  assert.equal(worker.prices.current.dollarsPerGb(from, to), 0.0838);
});
