/** The drive that a load chooses, on the simulated worker in virtual time. Each drive holds 20 pages. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../base/path.ts";
import { BlockCache } from "../../worker/cache/block-cache.ts";
import { ModelFiles } from "../../worker/files/model-files.ts";
import { describeFile } from "../fixtures/descriptors.ts";
import { ExportsSimulator } from "./exports-simulator.ts";

for (const isPinned of [true, false]) {
  test(`a load goes to a drive that is being freed, beside ${isPinned ? "a pinned" : "an unused"} model`, async () => {
    const simulator = new ExportsSimulator({ BlockCache, ModelFiles }, 1);
    const { machine, node } = simulator;
    await simulator.finish("the worker's start", node.open());
    let inode = 100;
    const load = async (name: string, count: number) => {
      const files = Array.from({ length: count }, () => ({
        ...describeFile(++inode, 4 * 4096, 4096),
        path: `/models/org/${name}/${inode}.bin` as Path,
      }));
      const [template = assert.fail()] = machine.versions;
      await simulator.finish("a load", node.load({ ...template, files: new Map(files.map((f) => [f.path, f])) }));
      await simulator.pass(5000);
      return files.map(({ id }) => node.cache.get(id) ?? assert.fail());
    };
    const freed = await load("old", 4);
    const kept = await load(isPinned ? "new" : "other", 3);
    for (const file of kept) file.setPinned(isPinned);
    const drive = freed[0]?.directory.path ?? assert.fail();
    node.cache.listen({
      onChange: (file, change) => {
        if ("gone" in change && file === freed[0]) machine.hungUntilMs.set(drive, node.clock.wallMs() + 3000);
      },
    });
    const freeing = node.cache.free(
      freed.map(({ id }) => id),
      true,
    );
    await simulator.pass(500);
    const loaded = await load("new", 4);
    await freeing;
    assert.deepEqual([...new Set(loaded.map(({ directory }) => directory.path))], [drive]);
    assert.ok(kept.every(({ isGone }) => !isGone));
  });
}
