import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import type { Path } from "../../base/path.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { type HubNotes, HubVerdicts } from "./verdicts.ts";

const directory = "/hub/models--acme--tiny" as Path;
const anybody = { token: undefined, to: "bytes" } as const;
const reader = { token: "hf_reader", to: "bytes" } as const;

/** Masters that answer what `say` returns. */
function callersWith(say: () => HubNotes): { callers: HubVerdicts; clock: ManualClock; asked: () => number } {
  let count = 0;
  const authorize = async (): Promise<HubNotes> => {
    count++;
    return say();
  };
  const clock = new ManualClock();
  const client = { authorize } as unknown as HeadpondClient;
  return { callers: new HubVerdicts({ client, clock, timeoutMs: 1000 }), clock, asked: () => count };
}

const away = new HeadpondError("unavailable", "no master can be reached");

test("public access is checked once for all callers, and remains while no master is reachable", async () => {
  let isAway = false;
  const { callers, clock, asked } = callersWith(() => {
    if (isAway) throw away;
    return { license: "mit" };
  });
  await callers.authorize(directory, "acme/tiny", anybody);
  await callers.authorize(directory, "acme/tiny", reader);
  assert.equal(asked(), 1);
  isAway = true;
  await clock.advance(3_600_000);
  assert.deepEqual(await callers.authorize(directory, "acme/tiny", reader), { license: "mit" });
});

test("access to a gated model is checked for each caller, and needs the Hub's approval", async () => {
  let isAway = false;
  const { callers, clock, asked } = callersWith(() => {
    if (isAway) throw away;
    return { gated: "manual" };
  });
  await callers.authorize(directory, "acme/tiny", reader);
  await callers.authorize(directory, "acme/tiny", { ...reader, token: "hf_other" });
  assert.equal(asked(), 2);
  isAway = true;
  await clock.advance(60_000);
  await assert.rejects(callers.authorize(directory, "acme/tiny", reader), { code: "unavailable" });
});

test("a model that is no longer public is not served from an earlier decision", async () => {
  let isGated = false;
  const { callers, clock } = callersWith(() => {
    if (!isGated) return {};
    throw new HeadpondError("denied", "gated", { details: { hubStatus: 403, hubError: "GatedRepo" } });
  });
  await callers.authorize(directory, "acme/tiny", reader);
  isGated = true;
  await clock.advance(60_000);
  for (let i = 0; i < 2; i++) {
    await assert.rejects(callers.authorize(directory, "acme/tiny", reader), { status: 403, code: "GatedRepo" });
  }
});
