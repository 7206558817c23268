import assert from "node:assert/strict";
import { test } from "node:test";
import type { Path } from "../../../base/path.ts";
import type { WrittenFile } from "../../../client/write-request.ts";
import { ManualClock } from "../../../testing/memory/manual-clock.ts";
import { MemoryDisk } from "../../../testing/memory/memory-disk.ts";
import { EarlyUpload, earlyUploadLimits } from "./early-upload.ts";
import { Spool, unmanagedSpace } from "./spool.ts";

const target = { path: "/file" as Path };
const stepBytes = 10;

async function begin(pool = { freeCount: 1, stepBytes }) {
  const [disk, clock] = [new MemoryDisk(), new ManualClock()];
  await disk.makeDirectory("/spool");
  const spool = await Spool.create({ disk, path: "/spool", space: unmanagedSpace(disk, "/spool") }, "1");
  const seen = { sent: "", outcomes: [] as string[] };
  const early = new EarlyUpload({
    ...{ pool, spool, clock, target: () => target, link: async () => {} },
    metrics: { earlyUploadEnded: (outcome) => void seen.outcomes.push(outcome) },
    write: async ({ body }) => {
      for await (const piece of body) seen.sent += Buffer.from(piece).toString();
      return { sizeBytes: seen.sent.length } as WrittenFile;
    },
  });
  const append = async (text: string): Promise<void> => {
    await spool.write(Buffer.from(text), spool.sizeBytes);
    early.noteGrowth();
    await clock.advance(1);
  };
  return { early, clock, pool, seen, append };
}

test("whole steps are sent while the file grows, and the rest at its end", async () => {
  const { early, pool, seen, append } = await begin();
  await append("012345678");
  assert.deepEqual([seen.sent, pool.freeCount], ["", 1]);
  await append("9abc");
  assert.deepEqual([seen.sent, seen.outcomes, pool.freeCount], ["0123456789", [], 0]);
  assert.equal((await early.finish(target, {}))?.sizeBytes, 13);
  assert.deepEqual([seen.sent, seen.outcomes, pool.freeCount], ["0123456789abc", ["committed"], 1]);
  assert.equal(await early.finish(target, {}), undefined, "a later publish uploads the file itself");
});

test("a file that grows slowly gives its slot to the next one, and does not begin again", async () => {
  const slow = await begin();
  const next = await begin(slow.pool);
  await slow.append("0123456789");
  await next.append("0123456789");
  assert.equal(next.early.isRunning, false);
  for (let i = 0; i < 2; i++) {
    await slow.clock.advance(earlyUploadLimits.stepMs / 2);
    await slow.append("x");
  }
  await slow.append("0123456789");
  await next.append("y");
  assert.deepEqual([slow.seen.outcomes, slow.early.isRunning, next.early.isRunning], [["abandoned"], false, true]);
  assert.equal(await slow.early.finish(target, {}), undefined);
  await next.early.stop();
});

test("an upload is not committed under another name or condition than it began with", async () => {
  for (const change of [{ path: "/other" as Path }, { exclusive: true }, { ifEtag: "other" }]) {
    const { early, seen, append } = await begin();
    await append("0123456789");
    assert.equal(await early.finish({ ...target, ...change }, {}), undefined);
    assert.deepEqual(seen.outcomes, ["abandoned"]);
  }
});
