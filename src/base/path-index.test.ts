import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../testing/seed.ts";
import { isWithin, type Path } from "./path.ts";
import { PathIndex } from "./path-index.ts";
import { Random } from "./random.ts";
import { ReverseIndex } from "./reverse-index.ts";

test("a path index agrees with a scan of its items, and is empty without them", () => {
  const random = new Random(testSeed());
  const drawPath = () =>
    `/${Array.from({ length: random.between(0, 3) }, () => random.pick(["a", "ab", "b"])).join("/")}` as Path;
  const index = new PathIndex<string>();
  const items = new Map<string, Path>();
  for (let step = 0; step < 2000; step++) {
    const [path, asked] = [drawPath(), drawPath()];
    const item = `${path} ${random.between(0, 1)}`;
    if (items.delete(item)) index.delete(path, item);
    else if (random.chance(0.3)) index.add(items.set(item, path) && path, item);
    const scan = (isMeant: (at: Path) => boolean) =>
      [...items].flatMap(([each, at]) => (isMeant(at) ? each : [])).sort();
    const [above, within] = [scan((at) => isWithin(asked, at)), scan((at) => isWithin(at, asked))];
    assert.deepEqual(index.above(asked).sort(), above);
    assert.deepEqual(index.within(asked).sort(), within);
    assert.equal(index.touches(asked), above.length + within.length > 0);
    assert.equal(index.outermost(asked), above.map((each) => items.get(each) as Path).sort()[0]);
  }
  for (const [item, path] of items) index.delete(path, item);
  assert.ok(index.isEmpty);
});

test("a reverse index agrees with a scan of its owners", () => {
  const random = new Random(testSeed());
  const index = new ReverseIndex<string, number>();
  const owners = new Map<string, number[]>();
  for (let step = 0; step < 2000; step++) {
    const owner = random.pick(["a", "b", "c"]);
    owners.set(
      owner,
      Array.from({ length: random.between(0, 3) }, () => random.between(0, 4)),
    );
    index.set(owner, owners.get(owner) ?? []);
    const key = random.between(0, 4);
    const expected = [...owners].flatMap(([each, keys]) => (keys.includes(key) ? each : [])).sort();
    assert.deepEqual([...index.ownersOf(key)].sort(), expected);
    assert.equal(index.has(key), expected.length > 0);
  }
});
