import assert from "node:assert/strict";
import { test } from "node:test";
import type { MountId } from "../base/ids.ts";
import { Random } from "../base/random.ts";
import { loadPriority, readerPriority, type Work } from "../base/urgency.ts";
import { fairShares } from "../master/origin/fair-division.ts";
import { type ShapedTransfer, TrafficShaper } from "../worker/traffic-shaper.ts";
import { ManualClock } from "./memory/manual-clock.ts";
import { testSeed } from "./seed.ts";

const tickMs = 10;
const bufferMs = 100;
const prefetch: Work = { priority: loadPriority(9), team: "a" };
const startOf = (team: string, priority = 5): Work => ({ priority: loadPriority(priority, true), team });

type Load = {
  work: Work;
  readonly transfers: ShapedTransfer[];
  /** The rate of its source, and the bytes that have gathered there: at most those of `bufferMs`. */
  rateMax: number;
  readyBytes: number;
  bytes: number;
};

/** A link that divides its rate equally among connections, as TCP does. Rates are bytes per millisecond. */
class Link {
  readonly clock = new ManualClock();
  elsewhere: number | undefined;
  readonly #shaper = new TrafficShaper({ clock: this.clock, awaitedElsewhere: () => this.elsewhere });
  readonly #loads = new Set<Load>();
  readonly #rate: number;

  constructor(rate: number) {
    this.#rate = rate;
  }

  begin(work: Work, connections: number, rateMax = this.#rate): Load {
    const load: Load = { work, transfers: [], rateMax, readyBytes: 0, bytes: 0 };
    const transfer = { work: () => load.work, mountId: 1 as MountId, isFromOutside: true };
    for (let i = 0; i < connections; i++) load.transfers.push(this.#shaper.begin(transfer));
    this.#loads.add(load);
    return load;
  }

  end(load: Load): void {
    for (const transfer of load.transfers) transfer.end();
    this.#loads.delete(load);
  }

  /** Returns the part of the link that each of the loads has had. */
  run(durationMs: number, ...measured: readonly Load[]): number[] {
    for (const load of measured) load.bytes = 0;
    for (let ms = 0; ms < durationMs; ms += tickMs) {
      for (const load of this.#loads)
        load.readyBytes = Math.min(load.rateMax * bufferMs, load.readyBytes + load.rateMax * tickMs);
      const all = [...this.#loads].flatMap((load) => load.transfers.map(({ valve }) => ({ load, valve })));
      const wants = all.map(({ load, valve }) =>
        Math.min(load.readyBytes / load.transfers.length, valve.isLimited ? valve.allowedBytes : 1e9),
      );
      const shares = fairShares(this.#rate * tickMs, wants);
      for (const [i, { load, valve }] of all.entries()) {
        const bytes = Math.floor(Math.min(shares[i] as number, wants[i] as number));
        valve.count(bytes);
        load.bytes += bytes;
        load.readyBytes -= bytes;
      }
      this.clock.advanceSync(tickMs);
    }
    return measured.map(({ bytes }) => bytes / (this.#rate * durationMs));
  }
}

function assertWithin(value: number | undefined, least: number, most: number, what: string): void {
  assert.ok(value !== undefined && value >= least && value <= most, `${what} has ${value} of the link`);
}

/** Runs `check` on links from 10 MB/s to 1 GB/s, with 1 to 64 connections for each load. */
function onRandomLinks(check: (link: Link, rate: number, connections: () => number, random: Random) => void): void {
  const random = new Random(testSeed());
  for (let round = 0; round < 8; round++) {
    const rate = 10 ** (4 + 2 * random.float());
    check(new Link(rate), rate, () => Math.ceil(64 ** random.float()), random);
  }
}

test("a start has most of the link, the prefetch keeps moving, and it has the link again afterwards", () =>
  onRandomLinks((link, _rate, connections, random) => {
    const other = link.begin(prefetch, connections());
    link.run(500 + 2000 * random.float());
    const start = link.begin(random.float() < 0.5 ? startOf("b", 0) : { priority: readerPriority }, connections());
    const [ofStart, ofOther] = link.run(3000, start, other);
    // A trial of the limit costs the start a little, and a prefetch that costs it less than a fifth is not slowed.
    assertWithin(ofStart, 0.8, 1, "the start");
    assertWithin(ofOther, 0.015, 0.2, "the prefetch");
    link.end(start);
    assertWithin(link.run(3000, other)[0], 0.9, 1, "the prefetch");
    link.end(other);
    link.run(1000);
    assert.equal(link.clock.pendingCount, 0);
  }));

test("a long start keeps the link, also from a prefetch that begins later", () =>
  onRandomLinks((link, _rate, connections) => {
    const start = link.begin(startOf("b"), connections());
    link.run(1000);
    link.begin(prefetch, connections());
    assertWithin(link.run(25_000, start)[0], 1 / 1.3, 1, "the start");
  }));

test("a team's later start gets about half of the link, although the earlier one has more connections", () =>
  onRandomLinks((link, _rate, connections) => {
    const [fewer = 0, more = 0] = [connections(), connections()].sort((a, b) => a - b);
    const first = link.begin(startOf("a", 9), more);
    link.run(2000);
    const second = link.begin(startOf("b", 0), fewer);
    assertWithin(link.run(4000, second)[0], 1 / 3, 0.7, "the later start");
    for (const share of link.run(6000, first, second)) assertWithin(share, 1 / 3, 2 / 3, "a start");
  }));

test("a third team's hanging start does not end the limit for the second team", () => {
  const link = new Link(1e5);
  link.begin(startOf("a"), 32);
  link.run(2000);
  const second = link.begin(startOf("b"), 4);
  link.run(1000);
  link.begin(startOf("c"), 4, 0);
  link.run(1000);
  assertWithin(link.run(10_000, second)[0], 1 / 3, 2 / 3, "the second start");
});

test("a start that is slow for another reason keeps its rate, and leaves most of the rest to others", () =>
  onRandomLinks((link, rate, connections, random) => {
    const other = link.begin(random.float() < 0.5 ? prefetch : startOf("a"), connections());
    link.run(1000);
    const share = 0.3 * random.float();
    const start = link.begin(startOf("b"), connections(), share * rate);
    link.run(1500);
    const [ofStart, ofOther] = link.run(5000, start, other);
    assertWithin(ofStart, 0.9 * share - 0.01, 1.05 * share, "the start");
    assertWithin(ofOther, Math.max(0.02, 0.72 - 1.5 * share), 1, "the other load");
  }));

test("a start that is slow at first is not held to the rate of another team's slow start", () => {
  for (const slowMs of [1200, 1650, 2300]) {
    const link = new Link(1e6);
    link.begin(startOf("a"), 8, 2e4);
    link.run(3000);
    const start = link.begin(startOf("b"), 8, 1e3);
    link.run(slowMs);
    start.rateMax = 1e6;
    assertWithin(link.run(10_000, start)[0], 0.7, 1, "the fast start");
  }
});

test("a start from a hanging store slows nothing, and nothing slows a reader or a promoted prefetch", () => {
  const link = new Link(1e5);
  const other = link.begin(prefetch, 8);
  link.run(1000);
  const hanging = link.begin(startOf("b"), 8, 0);
  link.run(1000);
  assertWithin(link.run(2000, other)[0], 0.99, 1, "the prefetch");
  link.end(hanging);
  link.begin(startOf("b"), 8);
  link.run(2000);
  other.work = { priority: readerPriority };
  assertWithin(link.run(2000, other)[0], 0.48, 0.5, "the promoted prefetch");
});

test("a load loses little beside a start with which it shares no bottleneck, whichever begins first", () =>
  onRandomLinks((link, rate, _connections, random) => {
    const [own, others] = [0.05 + 0.4 * random.float(), 0.05 + 0.4 * random.float()];
    const work = random.pick([prefetch, startOf("a")]);
    const begins = [() => link.begin(work, 4, own * rate), () => link.begin(startOf("b"), 4, others * rate)];
    const isLater = random.chance(0.5);
    const first = begins[Number(isLater)]?.() ?? assert.fail();
    link.run(3000);
    const second = begins[Number(!isLater)]?.() ?? assert.fail();
    // The earlier one is limited until its first trial.
    const [ofLoad, ofStart] = link.run(
      isLater && work === prefetch ? 3000 : 90_000,
      ...(isLater ? [second, first] : [first, second]),
    );
    assertWithin(ofLoad, own / 1.2, 1, "the load");
    assertWithin(ofStart, others / (work === prefetch ? 1.05 : 1.2), 1, "the start");
  }));

test("a start that was slow at first gets the link when its source becomes fast", () => {
  const link = new Link(1e6);
  link.begin(prefetch, 32);
  link.run(1000);
  const start = link.begin(startOf("b"), 8, 5e4);
  link.run(5000);
  start.rateMax = 1e6;
  assertWithin(link.run(10_000, start)[0], 1 / 1.3, 1, "the start");
});

for (const [name, isShared] of [
  ["gives way to other workers' starts on its link", true],
  ["keeps its rate beside other workers' starts on another link", false],
] as const) {
  test(`a prefetch ${name}, although their rate is reported late`, () => {
    const link = new Link(1e5);
    const other = link.begin(prefetch, 8);
    link.run(1000);
    const shares = [0, 0];
    for (let ms = 0; ms < 90_000; ms += 500) {
      link.elsewhere = 1e8 * (isShared ? 1 - (shares.at(-2) ?? 0) : 1);
      shares.push(link.run(500, other)[0] ?? 0);
    }
    const share = shares.reduce((sum, each) => sum + each) / 180;
    assertWithin(share, isShared ? 0.02 : 1 / 1.2, isShared ? 0.15 : 1, "the prefetch");
    link.elsewhere = undefined;
    assertWithin(link.run(3000, other)[0], 0.97, 1, "the prefetch");
  });
}
