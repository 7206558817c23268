import assert from "node:assert/strict";
import { test } from "node:test";
import type { JournalCluster, JournalMember } from "../../journal/journal.ts";
import { encodeCommand } from "../../namespace/command-codec.ts";
import { featureLevelMax } from "../../namespace/feature-level.ts";
import { Namespace } from "../../namespace/namespace.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import { MemoryStore } from "../../testing/memory/memory-store.ts";
import { FeatureLevels } from "./feature-levels.ts";

const newer = featureLevelMax + 1;

/** The level that m1 chooses as leader, if m2 has reported `reported` after 100 ms. */
async function initialLevel(commandsApplied: number, reported: number | undefined): Promise<number | undefined> {
  const clock = new ManualClock();
  const m2: { id: string; featureLevel: number | undefined } = { id: "m2", featureLevel: undefined };
  const members = [{ id: "m1", featureLevel: featureLevelMax }, m2] as JournalMember[];
  const journal = { cluster: { members: () => members } as unknown as JournalCluster };
  const namespace = { featureLevel: 1, version: commandsApplied };
  const level = new FeatureLevels({ id: "m1", namespace, journal, clock }).initialLevel(new AbortController().signal);
  await clock.advance(100);
  m2.featureLevel = reported;
  await clock.advance(5000);
  return level;
}

test("a new cluster starts at the newest level that no master is known to lack", async () => {
  assert.equal(await initialLevel(0, featureLevelMax), featureLevelMax);
  assert.equal(await initialLevel(0, undefined), featureLevelMax);
  assert.equal(await initialLevel(0, 5), 5);
  assert.equal(await initialLevel(0, 1), undefined);
});

test("a cluster that has applied a command keeps its level", async () => {
  assert.equal(await initialLevel(1, featureLevelMax), undefined);
});

test("an older master that meets the raised level in the log stops, with its state as it was", () => {
  const older = new Namespace({ store: new MemoryStore(), backgroundFlush: false });
  const raise = encodeCommand({ kind: "set-feature-level", level: newer, timeMs: 5 });
  const before = { digest: older.digest(), version: older.version };
  assert.throws(() => older.apply([{ index: 1, term: 1, payload: raise }]), {
    code: "unsupported",
    message: new RegExp(`^a command has feature level ${newer}, .* ${featureLevelMax}: `),
  });
  assert.deepEqual({ digest: older.digest(), version: older.version }, before);
});

test("a state of a newer level is not opened by older software", async () => {
  const store = new MemoryStore();
  const updated = new Namespace({ store, backgroundFlush: false, featureLevelMax: newer });
  updated.apply([
    { index: 1, term: 1, payload: encodeCommand({ kind: "set-feature-level", level: newer, timeMs: 5 }) },
  ]);
  await updated.flush();
  assert.throws(() => new Namespace({ store, backgroundFlush: false }), { code: "unsupported" });
  const again = new Namespace({ store, backgroundFlush: false, featureLevelMax: newer });
  assert.equal(again.featureLevel, newer);
});
