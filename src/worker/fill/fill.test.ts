import assert from "node:assert/strict";
import { test } from "node:test";
import type { BlockIndex } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { Fill } from "./fill.ts";

const file = { blockLength: () => 10 } as unknown as CachedFile;

test("a peer that waits for bytes of a failed attempt is woken by those of the next one", async (context) => {
  // Waiting in a ring does not keep the process alive.
  const alive = setInterval(() => {}, 1000);
  context.after(() => clearInterval(alive));
  const fill = new Fill({ file, block: 0 as BlockIndex, priority: 0 });
  fill.begin(new Uint8Array(10), 2);
  const first = fill.ring ?? assert.fail();
  let isWoken = false;
  const more = fill.arrival(2).then(() => (isWoken = true));
  await fill.detach();
  assert.deepEqual([first.get("closed"), first.holds(0), fill.filledBytes], [1, false, 0]);
  fill.begin(new Uint8Array(10), 2);
  await new Promise((resolve) => setTimeout(resolve, 5));
  assert.equal(isWoken, false);
  fill.ring?.set("received", 3);
  await more;
  assert.equal(fill.copyTo(new Uint8Array(2), 0), undefined, "readers get no unverified bytes");
});
