import assert from "node:assert/strict";
import { test } from "node:test";
import { BlockBitmap } from "../../base/blocks.ts";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { Liveness, livenessLimits } from "../peers/liveness.ts";
import { Members } from "../peers/members.ts";
import { ClaimSession, claimSessionLimits } from "./session.ts";

const clock = new NodeClock();
const id = (name: string): WorkerId => name as WorkerId;

test("a claimant does not ask a participant for its claim, wherever that one stands", async (context) => {
  const others = ["in-row", "feeder", "slow", "bystander"].map(id);
  const session = new ClaimSession({
    name: "session",
    file: {
      id: "1-1" as FileVersionId,
      blockCount: 4,
      has: () => false,
      bitmap: () => new Uint8Array(1),
      isFull: false,
    },
    members: new Members({ self: id("self"), place: "local/test/a/host" as Place, clock }),
    clock,
    logger: silentLogger,
    limits: claimSessionLimits,
    inFlight: () => [],
    start: () => {},
    isStarted: () => true,
    ask: async () => ({
      ...{ table: "table", version: 1, claimsVersion: 1, claims: [[0, 1, 0]], workers: [id("self")], waits: [] },
      ...{ ring: [id("self"), id("in-row")], rings: 2, feeders: [id("feeder")], outside: [id("slow")], gapMs: 1000 },
    }),
    askNeighbour: () => assert.fail(),
    liveness: new Liveness({ clock, limits: livenessLimits, probe: async () => "answers" }),
    holders: async () => new Map(others.map((worker) => [worker, BlockBitmap.full(4)])),
  });
  context.after(() => session.close());
  await session.answered();
  assert.deepEqual(await session.outsideHolders(0 as BlockIndex), ["bystander"]);
});
