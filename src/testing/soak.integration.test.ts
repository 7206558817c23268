import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { ranges } from "./soak.ts";

test("seeds are printed as ranges", () => {
  assert.equal(ranges([3, 1, 2, 7, 10, 9]), "1-3, 7, 9-10");
});

test("a soak runs every seed and adds up what they did", () => {
  const words = ["raft-core", "--seeds", "3", "--seed", "0", "--jobs", "2"];
  const { status, stdout } = spawnSync(process.execPath, [join(import.meta.dirname, "soak.ts"), ...words], {
    encoding: "utf8",
  });
  assert.match(stdout, /^raft-core: 3 seeds \(0-2\), 0 violations, \d+ s$/m);
  const ticks = Number(/^ticks (\d+)/m.exec(stdout)?.[1]);
  assert.ok(ticks >= 3 * 20_000, stdout);
  assert.equal(status, 0);
});
