/** What several workers load together: who is asked for which blocks. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex, FileVersionId, WorkerId } from "../../base/ids.ts";
import type { Place } from "../../base/place.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import type { ClaimSession } from "../claims/session.ts";
import { ClaimView } from "../claims/view.ts";
import { Members } from "../peers/members.ts";
import { type ClaimedResources, fetchRun } from "./claimed-fetch.ts";

const [self, neighbour] = ["w1", "w2"] as WorkerId[] as [WorkerId, WorkerId];
const clock = new NodeClock();

function receptionOf(block: number): ClaimedResources {
  const file = { id: "1-1" as FileVersionId, isGone: false, goneError: () => assert.fail() };
  const fill = { file, phase: "filling", filledBytes: 0, awaitsResources: false, readsOrigin: false } as const;
  return { fill: { ...fill, block: block as BlockIndex }, isCrowding: false, giveUp: () => {} };
}

test("a neighbour is asked for blocks without a gap: its answer has each from the first on", async () => {
  const view = new ClaimView(self);
  view.learn("table", {
    ...{ version: 1, claimsVersion: 1, claims: [[0, 8, neighbour]], waits: [], outside: [], runBlocks: 4 },
    plan: { ring: [self, neighbour], rings: 1 },
  });
  const session = { view } as unknown as ClaimSession;
  const members = new Members({ self, place: "local/test/a/host" as Place, clock });
  const { signal } = new AbortController();
  for (const [run, asked] of [
    [[0, 1, 2, 3], [[0, 1, 2, 3]]],
    [[0, 1, 3], [[0, 1]]],
    [[0, 2, 3], []],
  ]) {
    const questions: number[][] = [];
    const sources = {
      fromPeer: () => assert.fail(),
      fromOutside: () => assert.fail(),
      runFromPeer: async (runResources: readonly ClaimedResources[]) => {
        questions.push(runResources.map(({ fill }) => fill.block));
      },
    };
    const runResources = (run as number[]).map(receptionOf);
    await fetchRun(runResources, { clock, session, members, sources, signal, logger: silentLogger }, () => {});
    assert.deepEqual(questions, asked);
  }
});
