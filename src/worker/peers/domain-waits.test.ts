import assert from "node:assert/strict";
import { test } from "node:test";
import { Random } from "../../base/random.ts";
import { DomainWaits } from "./domain-waits.ts";

test("when two domains ask each other for a block, one uses another source", () => {
  const left: string[] = [];
  const [a, b] = [new DomainWaits(), new DomainWaits()];
  a.begin("b", () => left.push("a"));
  b.begin("a", () => left.push("b"));
  a.add(["b"], "a");
  b.add(["a"], "b");
  assert.deepEqual(left, ["a"]);
});

test("a waiting region that is no longer being asked causes no back-off", () => {
  const waits = new DomainWaits();
  const end = waits.begin("b", () => assert.fail());
  end();
  waits.add(["b"], "a");
  assert.ok(waits.domains.has("b"));
});

test("a cycle of any length is broken after as many rounds of requests as it is long", () => {
  const random = new Random(1);
  for (let round = 0; round < 50; round++) {
    const names = random.shuffle(Array.from({ length: random.between(2, 8) }, (_, i) => `region-${i}`));
    let left = 0;
    const waits = names.map(() => new DomainWaits());
    const after = (at: number): number => (at + 1) % names.length;
    for (const [at, one] of waits.entries()) one.begin(names[after(at)] ?? "", () => left++);
    for (let turn = 0; turn < names.length; turn++) {
      for (const [at, one] of waits.entries()) {
        const next = after(at);
        waits[next]?.add([names[at] ?? "", ...one.domains], names[next] ?? "");
      }
    }
    assert.ok(left > 0, names.join(" "));
  }
});
