import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { silentLogger } from "../../io/logger.ts";
import { ManualClock } from "../../testing/memory/manual-clock.ts";
import type { Model } from "../models/unit-scan.ts";
import { Terms } from "../state/term.ts";
import { Publishing, type PublishingDependencies } from "./publishing.ts";

const series = "/models/chat" as Path;
const { signal } = new AbortController();

/** Leaders that follow each other on one journal. */
function start() {
  const clock = new ManualClock();
  const settings = new Map<string, string>();
  const published: string[] = [];
  let writes = 0;
  const propose = async ({ key, value }: { key: string; value: string }): Promise<void> => {
    writes++;
    settings.set(key, value);
  };
  /** Returns a function that shows the leader a commit for a while. */
  const elect = () => {
    const terms = new Terms({ clock, logger: silentLogger });
    terms.begin();
    let current = "";
    const publishing = new Publishing({
      terms,
      clock,
      logger: silentLogger,
      documents: () => ({ setting: (key: string) => settings.get(key), settings: () => [] }),
      proposer: { nowMs: () => clock.wallMs(), propose },
      namespace: { find: () => ({}) },
      files: { collect: async () => [], mountsOf: () => "store" },
      inspection: { defectOf: async () => undefined },
      revisions: { find: async () => ({ commit: current }) },
      versions: { of: () => [], published: async (_: Path, __: Path, commit: string) => void published.push(commit) },
      copies: { recognize: async () => {} },
      manifests: { isAsPublished: async () => false },
      notices: { emit: () => {} },
    } as unknown as PublishingDependencies);
    return async (commit: string, durationMs: number, name = "v1"): Promise<void> => {
      const model: Model = { path: `${series}/${name}` as Path, commit, files: [] };
      current = commit;
      for (let ms = 0; ms < durationMs; ms += 10) {
        publishing.confirm(model, series, signal);
        await clock.advance(10);
      }
    };
  };
  return { clock, elect, published, writes: () => writes };
}

test("a new leader continues a version's quiet second", async () => {
  const { elect, published } = start();
  await elect()("a", 700);
  const show = elect();
  await show("a", 290);
  assert.deepEqual(published, []);
  await show("a", 30);
  assert.deepEqual(published, ["a"]);
});

test("a version that has changed gets a whole quiet second, also if it changes back", async () => {
  const { elect, published } = start();
  await elect()("a", 700);
  const show = elect();
  for (const commit of ["b", "a"]) await show(commit, 990);
  assert.deepEqual(published, []);
});

test("a quiet second that began long ago does not count, because the version may have been uploaded again", async () => {
  const { clock, elect, published } = start();
  await elect()("a", 700);
  await clock.advance(60_000);
  await elect()("a", 990);
  assert.deepEqual(published, []);
});

test("many versions that appear at once cost few journal entries", async () => {
  const { elect, writes } = start();
  const show = elect();
  for (let version = 0; version < 90; version++) await show("a", 10, `v${version}`);
  assert.equal(writes(), 8);
});
