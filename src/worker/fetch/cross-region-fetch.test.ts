import assert from "node:assert/strict";
import { test } from "node:test";
import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId, MountId, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../io/memory/manual-clock.ts";
import { DomainWaits } from "../peers/domain-waits.ts";
import { Members } from "../peers/members.ts";
import { SourcePace } from "../peers/source-pace.ts";
import { loadPriority } from "../slots.ts";
import { fetchFromOutside } from "./cross-region-fetch.ts";

const east = "aws/east" as PriceLocation;
const holders = ["h1", "h2"] as unknown as readonly WorkerId[];
const file = {
  ...{ id: "1-1" as FileVersionId, blockCount: 1, blockLength: () => 10 },
  descriptor: { mountId: 1 as MountId },
};

/** Brings in a block that a load wants and `holders` are said to hold. Returns who was asked, in order. */
async function fetched(answer: (source: WorkerId | "origin", times: number) => HeadpondError | undefined) {
  const clock = new ManualClock();
  const pace = new SourcePace();
  const asked: string[] = [];
  const ask = async (source: WorkerId | "origin"): Promise<void> => {
    const error = answer(source, asked.push(source));
    if (error !== undefined) throw error;
  };
  const fill = {
    ...({ file, block: 0 as BlockIndex, phase: "filling", filledBytes: 0, awaitsResources: false } as const),
    ...{ priority: loadPriority(5), waits: new DomainWaits() },
  };
  const fetching = fetchFromOutside(
    { fill, isCrowding: false, giveUp: () => {} },
    {
      ...{ clock, pace, logger: silentLogger, together: [], signal: new AbortController().signal },
      members: new Members({ self: "w1" as WorkerId, place: "gcp/north/a/h" as Place, clock }),
      sources: [
        { from: east, holders },
        { from: "origin", holders: [] },
      ],
      fromPeer: ({ worker }) => ask(worker),
      fromOrigin: () => ask("origin"),
    },
  );
  await clock.advance(3000);
  await fetching;
  return { asked, isAway: pace.isPassedOver(east, clock.monotonicMs()) };
}

const absent = new HeadpondError("not-found", "the block is not held here");

test("who has dropped a block is no reason to pass by others of its region", async () => {
  const { asked, isAway } = await fetched((source) => (source === "h1" ? absent : undefined));
  assert.deepEqual(asked, ["h1", "h2"]);
  assert.equal(isAway, false);
});

test("a region that has not got a block any more does not end a load whose under store is away for a moment", async () => {
  const { asked, isAway } = await fetched((source, times) => {
    if (source !== "origin") return absent;
    return times > 3 ? undefined : new HeadpondError("unavailable", "the store is away");
  });
  assert.deepEqual(asked, ["h1", "h2", "origin", "h1", "h2", "origin"]);
  assert.equal(isAway, false);
});
