import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { ClaimRelay } from "./relay.ts";
import { ClaimView } from "./view.ts";
import { parseRelayReply, parseRelayRequest } from "./wire.ts";

const ring = ["a0", "b0", "a1", "b1", "a2", "b2"] as WorkerId[];
const feeder = "feeder" as WorkerId;
const blockCount = 8;

/** Two rows of three workers that know the rows and no claim. `older` workers refuse to relay. */
function openRows(older: readonly string[] = []) {
  const clock = new ManualClock();
  const closing = new AbortController();
  const named: WorkerId[] = [];
  const open = (self: WorkerId) => {
    const view = new ClaimView(self);
    let change = Promise.withResolvers<void>();
    const wake = (): void => {
      change.resolve();
      change = Promise.withResolvers();
    };
    const learn = (...claims: (readonly [number, number, WorkerId])[]): void => {
      const plan = { ring, rings: 2, feeders: [feeder] };
      view.learn("table", {
        version: 1,
        claimsVersion: 0,
        claims,
        waits: [],
        outside: [],
        runBlocks: 1,
        plan,
        isSettled: true,
      });
      wake();
    };
    const relay: ClaimRelay = new ClaimRelay({
      ...{ name: self, blockCount, view, clock },
      ask: async (worker, request, signal) => {
        if (older.includes(worker)) throw new HeadpondError("not-found", "there is nothing here");
        return parseRelayReply(await at(worker).relay.serve(request, signal), blockCount);
      },
      changed: (signal) => untilAborted(change.promise, signal),
      onClaims: (isNamed) => {
        if (isNamed) named.push(self);
        wake();
      },
    });
    learn();
    return { view, relay, learn };
  };
  const workers = new Map<string, ReturnType<typeof open>>(ring.map((self) => [self, open(self)]));
  const at = (worker: string): ReturnType<typeof open> => workers.get(worker) ?? assert.fail();
  for (const { relay } of workers.values()) void relay.follow(closing.signal);
  return { clock, at, named, close: () => closing.abort() };
}

test("claims that the first worker of a row learns reach the end of that row without a report", async (context) => {
  const { clock, at, close } = openRows();
  context.after(close);
  for (const first of [0, 4]) {
    // Longer than a poll.
    await clock.advance(1500);
    at("a0").learn([first, 4, feeder]);
    await clock.advance(1);
    assert.equal(at("a2").view.claimed.length, first + 4);
  }
  assert.deepEqual(at("a2").view.route(7)?.[0], "a1");
  assert.deepEqual(at("b2").view.claimed, []);
});

test("a relayed claim never lets a worker read the origin: it asks the coordinator", async (context) => {
  const { clock, at, named, close } = openRows();
  context.after(close);
  at("a0").learn([0, 1, "a1" as WorkerId]);
  await clock.advance(50);
  assert.deepEqual([at("a1").view.mayRead(0), named], [false, ["a1"]]);
});

test("a follower reports less often, unless its neighbour runs a release that relays nothing", async (context) => {
  const { clock, at, close } = openRows(["b0"]);
  context.after(close);
  await clock.advance(50);
  assert.deepEqual(
    ["a0", "b1"].map((worker) => at(worker).relay.reportGapMs(400)),
    [400, 400],
  );
  assert.ok(at("a1").relay.reportGapMs(400) >= 600);
  assert.deepEqual(
    [900, 1600].map((gapMs) => at("a2").relay.reportGapMs(gapMs)),
    [1000, 1600],
  );
});

test("a relay request or reply is either within the file or refused", () => {
  const random = new Random(47);
  const values = [-1, 0, 1, 7, 8, 9, 1.5, 2 ** 40, "1", null];
  for (let round = 0; round < 500; round++) {
    const [first, count] = [random.pick(values), random.pick(values)];
    const isValid =
      [0, 1, 7].includes(first as number) &&
      [1, 7, 8].includes(count as number) &&
      Number(first) + Number(count) <= blockCount;
    const parse = () => parseRelayReply({ session: "s", next: 1, claims: [[first, count, feeder]] }, blockCount);
    if (isValid) parse();
    else assert.throws(parse, { code: "corrupt" });
  }
  for (const since of ["-1", "1.5", "x", "", "1".repeat(20)]) {
    assert.throws(() => parseRelayRequest(new URLSearchParams({ since })), { code: "invalid" });
  }
});
