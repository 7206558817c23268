import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../testing/seed.ts";
import { Random } from "./random.ts";
import {
  aheadOfReaderPriority,
  compareWork,
  isAwaited,
  loadPriority,
  prefetchShare,
  readerPriority,
  Turns,
  type Work,
} from "./urgency.ts";

const start = (team: string, priority = 5): Work => ({ priority: loadPriority(priority, true), team });
const prefetch = (team: string, priority = 5): Work => ({ priority: loadPriority(priority), team });

/** The winners of `count` grants among work that always waits. */
function grants(waiting: readonly Work[], count: number): Work[] {
  const turns = new Turns();
  return Array.from({ length: count }, () => {
    const { work } = turns.next(waiting, (each) => each) ?? assert.fail();
    turns.granted(work);
    return work;
  });
}

test("a reader goes before the most urgent start, and the least urgent start before the most urgent prefetch", () => {
  const ordered = [
    { priority: readerPriority },
    { priority: aheadOfReaderPriority },
    start("a", 9),
    start("a", 0),
    prefetch("a", 9),
    prefetch("a", 0),
  ];
  assert.deepEqual(ordered.toReversed().sort(compareWork), ordered);
});

test("a priority orders a team's own starts and all prefetches, but takes no turn from another team's start", () => {
  const teams = (waiting: readonly Work[]): string =>
    grants(waiting, 6)
      .map(({ team }) => team)
      .join("");
  assert.equal(teams([start("a", 9), start("b", 0)]), "ababab");
  assert.equal(teams([prefetch("a", 9), start("b", 0)]), "bbbbbb");
  assert.equal(teams([prefetch("a"), prefetch("b")]), "ababab");
  assert.equal(teams([prefetch("a"), prefetch("b", 6)]), "bbbbbb");
  assert.deepEqual(grants([start("a", 1), start("a", 2)], 1), [start("a", 2)]);
});

test("whatever waits, teams get equal turns at starts, and prefetches get their share and no more", () => {
  const random = new Random(testSeed());
  const below = (count: number): number => Math.floor(random.float() * count);
  for (let round = 0; round < 100; round++) {
    const waiting = Array.from({ length: 1 + below(40) }, () =>
      (below(2) ? start : prefetch)(`t${below(5)}`, below(10)),
    );
    const count = 320;
    const won = grants(waiting, count);
    const starts = waiting.filter(({ priority }) => isAwaited(priority));
    const prefetches = waiting.filter((work) => !starts.includes(work));
    const wonPrefetches = won.filter((work) => prefetches.includes(work));
    const expected = prefetches.length === 0 ? 0 : starts.length === 0 ? count : count * prefetchShare;
    assert.equal(wonPrefetches.length, expected);
    const first = Math.min(...prefetches.map(({ priority }) => priority));
    assert.ok(wonPrefetches.every(({ priority }) => priority === first));
    for (const equals of [starts, prefetches.filter(({ priority }) => priority === first)]) {
      const byTeam = [...Map.groupBy(equals, ({ team }) => team).values()];
      const counts = byTeam.map((own) => won.filter((work) => own.includes(work)).length);
      assert.ok(Math.max(...counts) - Math.min(...counts) <= 1, `turns: ${counts.join()}`);
    }
  }
});
