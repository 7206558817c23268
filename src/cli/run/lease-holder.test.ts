import assert from "node:assert/strict";
import { test } from "node:test";
import { HeadpondError } from "../../base/errors.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { Context } from "../core/context.ts";
import type { HandedLease } from "./handover.ts";
import { hold } from "./lease-holder.ts";

test("without a master, the first failed renewal is reported once, also after renewals that worked", async () => {
  const clock = new ManualClock();
  const notes: string[] = [];
  let isWorkerUp = true;
  let isEngineRunning = true;
  const refuse = () => Promise.reject(new HeadpondError("unavailable", "no answer"));
  const leases = { acquire: refuse, renew: async () => isWorkerUp || refuse(), release: refuse };
  const context = { clock, output: { note: (text: string) => notes.push(text) }, client: () => ({ leases }) };
  const held = hold(context as unknown as Context, { path: "/models/a/b" } as HandedLease, () => isEngineRunning);
  await clock.advance(12_000);
  assert.equal(notes.length, 0);
  isWorkerUp = false;
  await clock.advance(20_000);
  isEngineRunning = false;
  await clock.advance(1000);
  await held;
  assert.deepEqual(notes, ["headpond: cannot renew the lease on /models/a/b yet: no answer"]);
});
