import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { Journal } from "../journal.ts";
import { defaultMoveCopyLimits, MoveCopy } from "./copy.ts";
import type { MoveTarget } from "./target.ts";

test("a copy that waits for its target reports the target's reason", async () => {
  let trouble: string | undefined = "the bucket is not valid";
  const begun = Promise.withResolvers<number>();
  const target: MoveTarget = {
    needsBase: false,
    get trouble() {
      return trouble;
    },
    begin: () => begun.promise,
    append: async () => {},
    finish: async () => {},
    close: async () => {},
  };
  const status = { firstIndex: 1, appliedIndex: 0 };
  const never = new Promise<never>(() => {});
  const journal = {
    status: () => status,
    checkpoints: [],
    committed: async function* () {
      yield await never;
    },
  };
  const plan = { move: "1", to: "zookeeper", settings: {}, address: "", generation: 1, incarnation: "a" } as const;
  const copy = new MoveCopy({
    ...{ plan, target, journal: journal as unknown as Journal<unknown>, marks: { read: () => undefined } },
    ...{ clock: new ManualClock(), logger: silentLogger, limits: defaultMoveCopyLimits },
  });
  copy.start();
  assert.equal(copy.problem, "the bucket is not valid");
  trouble = undefined;
  assert.equal(copy.problem, "it begins");
  begun.resolve(0);
  for (let n = 0; n < 20; n++) await Promise.resolve();
  trouble = "a later one";
  assert.equal(copy.problem, undefined, "it follows");
});
