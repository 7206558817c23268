/** The planner and the loop without sockets or disks: which sources are tried, for which blocks, in which order. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import { withOriginFailures } from "../../base/origin-failures.ts";
import type { Place } from "../../base/place.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { loadPriority, readerPriority } from "../../base/urgency.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { ClaimSession } from "../claims/session.ts";
import { ClaimView } from "../claims/view.ts";
import { Fill } from "../fill/fill.ts";
import { sentOn } from "../peers/block-chains.ts";
import { Members } from "../peers/members.ts";
import { SourceThroughput } from "../peers/source-throughput.ts";
import { type OutsideSource, origin } from "./cross-region-sources.ts";
import { fetchRun } from "./fetch-loop.ts";
import { fetcherLimits } from "./fetcher.ts";
import { PendingRun, type RunBlock } from "./pending-run.ts";
import { Planner } from "./planner.ts";
import type { Source } from "./source.ts";

const place = "gcp/north/a/h" as Place;
const east = "aws/east" as PriceLocation;
const ids = (...names: string[]) => names as WorkerId[];
const file = {
  id: "1-1" as FileVersionId,
  descriptor: { mountId: 1, path: "/m/f" },
  blockLength: () => 10,
  has: () => false,
} as unknown as CachedFile;
const refused = new HeadpondError("unavailable", "connection refused");
const notHeld = new HeadpondError("not-found", "the block is not held here");

type Case = {
  /** The workers of the region, best owner first. This worker is `self`. */
  readonly owners: readonly string[];
  readonly blocks?: number;
  readonly holders?: readonly string[];
  /** The worker to which this one has handed the block over. */
  readonly fetchedBy?: string;
  readonly isOriginOnly?: boolean;
  readonly outside?: readonly OutsideSource[];
  /** The claimant of each block, in a load whose ring is `owners`. */
  readonly claimants?: readonly string[];
  /** Only after this long does a load begin, on this worker alone. */
  readonly claimsAfterMs?: number;
  /** Such a load begins while the worker looks for one, and an observer of it learns no claim. */
  readonly beginsDuringLookup?: boolean;
  /** The load ends during the first attempt. `next`: the claimant in the load that follows it. */
  readonly ends?: { readonly next?: string; readonly hasReader?: boolean };
  /** Undefined delivers all blocks, a number so many, `slow` all after 4 s, and `silent` nothing until the attempt is aborted. */
  readonly respond?: (source: string, attempt: number) => HeadpondError | number | "slow" | "silent" | undefined;
};

function sessionOf({ owners, claimants = [] }: Case, returned: number[]): ClaimSession {
  const view = new ClaimView("self" as WorkerId);
  const claims = ids(...claimants).map((claimant, block) => [block, 1, claimant] as const);
  const plan = { ring: ids(...owners), rings: 1 };
  view.learn("table", { version: 1, claimsVersion: 1, claims, waits: [], outside: [], runBlocks: 4, plan });
  const session: Partial<ClaimSession> = {
    view,
    isClosed: false,
    claimant: async (block) => view.claimant(block) ?? assert.fail(),
    outsideHolders: async () => [],
    fetched: () => {},
    take: () => {},
    failed: async (block) => void returned.push(block),
  };
  return session as ClaimSession;
}

/** Fetches a run in virtual time. Each attempt is listed as its source and its blocks. */
async function fetched(given: Case) {
  const clock = new ManualClock();
  const { signal } = new AbortController();
  const members = new Members({ self: "self" as WorkerId, place, clock });
  const workers = ids(...given.owners).map((id) => ({ id, place, data: "", http: "", gateways: {} }));
  members.setList({ version: 1, workers });
  members.order = () => ids(...given.owners);
  const attempts: string[] = [];
  const deferred: number[] = [];
  const returned: number[] = [];
  let session = given.claimants && sessionOf(given, returned);
  const elsewhere = async (): Promise<ClaimSession | undefined> => {
    if (given.beginsDuringLookup !== true) return undefined;
    session = sessionOf({ owners: ["self"], claimants: ["self"] }, returned);
    const claimant: ClaimSession["claimant"] = (_, until) => untilAborted(new Promise(() => {}), until);
    return { ...session, claimant } as ClaimSession;
  };
  const outsideThroughput = new SourceThroughput();
  const planner = new Planner({
    ...{
      clock,
      members,
      outsideThroughput,
      signal,
      logger: silentLogger,
      limits: fetcherLimits,
      throughput: { isSlow: false },
    },
    claims: { of: () => session, elsewhere },
    holders: { find: async () => ids(...(given.holders ?? [])), areSilent: async () => false },
    outside: { of: async () => given.outside ?? [origin], together: () => [] },
    chains: { fetchedBy: () => given.fetchedBy as WorkerId | undefined },
    cutOff: { hasMaster: () => true, receivedMs: () => 0, cutOffMs: 5000, nameOf: () => "/m" },
    isOriginOnly: () => given.isOriginOnly === true,
    hasNoUnderStore: () => false,
    claimsOf: () => session?.view,
    silenceMs: async () => 0,
  });
  type Block = RunBlock<Fill>;
  const read = async (blocks: readonly Block[], source: Source, onBlock: (b: Block, stored: Promise<void>) => void) => {
    const name = source.kind === "peer" ? source.worker : source.kind;
    const response = given.respond?.(name, attempts.length);
    attempts.push(`${name} ${blocks.map(({ fill }) => fill.block).join(",")}`);
    if (response instanceof HeadpondError) throw response;
    if (response === "silent") return untilAborted(new Promise<void>(() => {}), source.signal);
    if (response === "slow") await clock.sleep(4000, source.signal);
    for (const block of response === "slow" ? blocks : blocks.slice(0, response)) onBlock(block, Promise.resolve());
  };
  const blocks = Array.from({ length: given.blocks ?? 1 }, (_, block): Block => {
    const fill = new Fill({ file, block: block as BlockIndex, priority: loadPriority(5) });
    return { fill, isBlockingOthers: false, giveUp: () => {} };
  });
  const run = new PendingRun(blocks, {
    onBlock: () => {},
    onDeferred: (rest) => deferred.push(...rest.map(({ fill }) => fill.block)),
  });
  const fetching = fetchRun(run, {
    plan: (one) => planner.plan(one),
    readers: { origin: { read }, peer: { read } },
    signal,
  });
  const ended = fetching.catch((error: unknown) => error);
  if (given.claimsAfterMs !== undefined) {
    await clock.advance(given.claimsAfterMs);
    session = sessionOf({ owners: ["self"], claimants: ["self"] }, returned);
    run.current.fill.asking = attempts.at(-1)?.split(" ")[0] as WorkerId;
    planner.noteClaim(run.current.fill);
  }
  if (given.ends !== undefined) {
    const { next, hasReader } = given.ends;
    await clock.advance(50);
    if (hasReader === true) run.current.fill.priority = readerPriority;
    Object.assign(session ?? {}, { isClosed: true });
    session = next === undefined ? undefined : sessionOf({ ...given, claimants: [next] }, returned);
  }
  await clock.advance(3000);
  const isEastAway = outsideThroughput.isSkipped(east, clock.monotonicMs());
  return { attempts, deferred, returned, isEastAway, error: await ended };
}

test("a block comes from its owner, and from the next owner if that one fails", async () => {
  const owners = ["a", "b", "self"];
  assert.deepEqual((await fetched({ owners })).attempts, ["a 0"]);
  const { attempts } = await fetched({ owners, respond: (source) => (source === "origin" ? undefined : refused) });
  assert.deepEqual(attempts, ["a 0", "b 0", "origin 0"]);
});

test("an owner's redirect is followed, and the owner is asked again if it leads nowhere", async () => {
  const responses = [sentOn(file.id, 0 as BlockIndex, "b" as WorkerId), notHeld];
  const { attempts } = await fetched({ owners: ["a", "b", "self"], respond: (_, attempt) => responses[attempt] });
  assert.deepEqual(attempts, ["a 0", "b 0", "a 0"]);
});

test("an owner waits for a worker that is taking over a block, but not for one that has dropped it since", async () => {
  const handed = { owners: ["self", "a"], fetchedBy: "a" };
  const stillAsking = new HeadpondError("already-exists", "it is not the owner");
  const taking = await fetched({ ...handed, respond: (_, attempt) => (attempt < 2 ? stillAsking : undefined) });
  assert.deepEqual(taking.attempts, ["a 0", "a 0", "a 0"]);
  const dropped = await fetched({ ...handed, respond: (_, attempt) => (attempt < 1 ? notHeld : undefined) });
  assert.deepEqual(dropped.attempts, ["a 0", "origin 0"]);
});

test("an owner tries the holders before the under store", async () => {
  const respond = (source: string) => (source === "origin" ? undefined : notHeld);
  const { attempts } = await fetched({ owners: ["self", "a", "b"], holders: ["b", "a"], respond });
  assert.deepEqual(attempts, ["b 0", "a 0", "origin 0"]);
});

test("after a digest mismatch no owner, holder or neighbour is asked", async () => {
  const { attempts } = await fetched({ owners: ["a", "self"], holders: ["a"], claimants: ["a"], isOriginOnly: true });
  assert.deepEqual(attempts, ["origin 0"]);
});

test("no third worker tries an under store at which two have failed", async () => {
  const failure = withOriginFailures(new HeadpondError("under-store", "status 500"), 1);
  const { attempts, error } = await fetched({ owners: ["a", "b", "self"], respond: () => failure });
  assert.deepEqual(attempts, ["a 0", "b 0"]);
  assert.match(String(error), /status 500/);
});

test("a run takes one request: to the neighbour, or to the under store for a claimant or a worker alone", async () => {
  const owners = ["a", "b", "self"];
  const cases: readonly (readonly [Case, string])[] = [
    [{ owners, claimants: ["a", "a", "a"] }, "b 0,1,2"],
    [{ owners, claimants: ["self", "self", "self"] }, "origin 0,1,2"],
    [{ owners: ["self"] }, "origin 0,1,2"],
  ];
  for (const [given, attempt] of cases) assert.deepEqual((await fetched({ ...given, blocks: 3 })).attempts, [attempt]);
});

test("a run ends where the claimant changes, and owners get one block each", async () => {
  const claimed = await fetched({ owners: ["a", "b", "self"], claimants: ["a", "a", "self", "self"], blocks: 4 });
  assert.deepEqual([claimed.attempts, claimed.deferred], [["b 0,1"], [2, 3]]);
  const owned = await fetched({ owners: ["a", "self"], blocks: 3 });
  assert.deepEqual([owned.attempts, owned.deferred], [["a 0"], [1, 2]]);
});

test("when a run breaks, its first missing block continues alone, and skips only a neighbour that stalled", async () => {
  const load = { owners: ["a", "b", "self"], claimants: ["a", "a", "a", "a"], blocks: 4 };
  const short = await fetched({ ...load, respond: (_, attempt) => (attempt === 0 ? 1 : undefined) });
  assert.deepEqual(
    [short.attempts, short.deferred],
    [
      ["b 0,1,2,3", "b 1"],
      [2, 3],
    ],
  );
  const stalled = await fetched({ ...load, respond: (source) => (source === "b" ? "silent" : undefined) });
  assert.deepEqual(
    [stalled.attempts, stalled.deferred],
    [
      ["b 0,1,2,3", "a 0"],
      [1, 2, 3],
    ],
  );
});

for (const [claim, claimant, ends, attempts] of [
  ["follows the next load's claim, and not the old one", "b", { next: "self" }, ["b 0", "origin 0"]],
  ["stops reading the origin if the next load has another claimant", "self", { next: "b" }, ["origin 0", "b 0"]],
  ["goes to the owner for a reader", "b", { hasReader: true }, ["b 0", "a 0"]],
  ["ends if only that load wanted it", "b", {}, ["b 0"]],
] as const) {
  test(`a silent transfer of a load that has ended ${claim}`, async () => {
    const respond = (_: string, attempt: number) => (attempt === 0 ? "silent" : undefined);
    const result = await fetched({ owners: ["a", "b", "self"], claimants: [claimant], ends, respond });
    assert.deepEqual([result.attempts, result.error === undefined], [attempts, attempts.length > 1]);
  });
}

test("a failed under store fails the whole run at once, and the claims are returned", async () => {
  const failure = new HeadpondError("under-store", "status 500");
  const claimants = ["self", "self", "self"];
  const { attempts, returned, error } = await fetched({
    owners: ["a", "self"],
    claimants,
    blocks: 3,
    respond: () => failure,
  });
  assert.deepEqual([attempts, returned, error], [["origin 0,1,2"], [0, 1, 2], failure]);
});

const outside = [{ from: east, holders: ids("h1", "h2") }, origin];

test("a holder in another region that has dropped a block does not rule out the others there", async () => {
  const respond = (source: string) => (source === "h1" ? notHeld : undefined);
  const { attempts, isEastAway } = await fetched({ owners: ["self"], outside, respond });
  assert.deepEqual([attempts, isEastAway], [["h1 0", "h2 0"], false]);
});

test("a region is not skipped because a budget has refused a read from it", async () => {
  const spent = new HeadpondError("denied", "the budget is spent", { details: { budget: "all" } });
  const { attempts, isEastAway, error } = await fetched({ owners: ["self"], outside, respond: () => spent });
  assert.deepEqual([attempts, isEastAway], [["h1 0", "origin 0"], false]);
  assert.match(String(error), /the budget is spent/);
});

test("a load tries all sources again while its under store is briefly unavailable", async () => {
  const respond = (source: string, attempt: number) => {
    if (source !== "origin") return notHeld;
    return attempt > 2 ? undefined : refused;
  };
  const { attempts, isEastAway } = await fetched({ owners: ["self"], outside, respond });
  assert.deepEqual([attempts, isEastAway], [["h1 0", "h2 0", "origin 0", "h1 0", "h2 0", "origin 0"], false]);
});

test("a block that becomes a claim while its owner waits for the origin is not read a second time", async () => {
  const attemptsAfter = async (...responses: (HeadpondError | "slow")[]) =>
    (await fetched({ owners: ["a", "self"], claimsAfterMs: 2000, respond: (_, attempt) => responses[attempt] }))
      .attempts;
  assert.deepEqual(await attemptsAfter("slow"), ["a 0"]);
  const redirect = sentOn(file.id, 0 as BlockIndex, "b" as WorkerId);
  assert.deepEqual(await attemptsAfter(redirect, "slow"), ["a 0", "b 0", "a 0"]);
  assert.deepEqual(await attemptsAfter(redirect, "slow", notHeld), ["a 0", "b 0", "a 0", "origin 0"]);
});

test("a block that was requested just before a load began here does not wait for that load's report", async () => {
  const respond = (source: string) =>
    source === "a" ? sentOn(file.id, 0 as BlockIndex, "self" as WorkerId) : undefined;
  const { attempts } = await fetched({ owners: ["a", "self"], beginsDuringLookup: true, respond });
  assert.deepEqual(attempts, ["a 0", "origin 0"]);
});
