import assert from "node:assert/strict";
import { test } from "node:test";
import { describeFile } from "../../testing/fixtures/descriptors.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import { Descriptors } from "./descriptors.ts";

test("a descriptor is forgotten long after its file has left the cache, unless the file is loaded again", async () => {
  const cache = { get: () => undefined } as unknown as BlockCache;
  const descriptors = new Descriptors({ cache, describe: () => Promise.reject(new Error("no master")) });
  const fileOf = (number: number) => describeFile(number, 1, 4096);
  for (let number = 1; number <= 2000; number++) {
    descriptors.learn(fileOf(number));
    descriptors.noteGone(fileOf(number).id);
    if (number === 2) descriptors.learn(fileOf(number));
  }
  await assert.rejects(descriptors.find(fileOf(1).id), /no master/);
  for (const file of [2, 2000].map(fileOf)) assert.equal((await descriptors.find(file.id)).id, file.id);
});
