import assert from "node:assert/strict";
import { test } from "node:test";
import { staysWithin } from "./links.ts";

test("a downloaded link is accepted only if no other link can make it leave the tree", () => {
  const accepted = [
    ["a/b", ""],
    [".", ""],
    ["../a", "d"],
    [".//.././..", "d/e"],
  ] as const;
  const refused = [
    ["..", ""],
    ["../../a", "d"],
    ["/etc", "d"],
    ["a/..", "d"],
    ["../a/../b", "d/e"],
    ["a", "../out"],
  ] as const;
  for (const [target, directory] of accepted) assert.ok(staysWithin(target, directory), target);
  for (const [target, directory] of refused) assert.ok(!staysWithin(target, directory), target);
});
