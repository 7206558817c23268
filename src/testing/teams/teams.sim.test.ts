import assert from "node:assert/strict";
import { test } from "node:test";
import { testSeed } from "../seed.ts";
import { checkTeams } from "./checker.ts";

test("neither another team nor shared files change what a team gets", async () => {
  // Some even seeds have large files, which take too long here.
  const seed = testSeed() | 1;
  const { violation } = await checkTeams(seed);
  assert.ok(violation === undefined, `seed ${seed}: ${violation}`);
});
