import assert from "node:assert/strict";
import fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { MiB } from "../../base/units.ts";
import { NodeDisk } from "../disk/node-disk.ts";
import { NodeClock } from "../node-clock.ts";
import { alignedBuffer } from "./aligned-buffer.ts";
import { systemCalls } from "./system-calls.ts";

const calls = await systemCalls();
const skip = calls === undefined && "this machine has no koffi, or is no Linux";

test("a check whether bytes are in memory does not load them, and a prefetch does", { skip }, async (context) => {
  const directory = fs.mkdtempSync(join(tmpdir(), "headpond-calls-"));
  context.after(() => fs.rmSync(directory, { recursive: true }));
  const written = await new NodeDisk().open(`${directory}/f`, "create", { direct: true });
  await written.write(alignedBuffer(6 * MiB).fill(7), 0);
  await written.close();
  const file = fs.openSync(`${directory}/f`, "r");
  context.after(() => fs.closeSync(file));
  const at = 5 * MiB;
  if (calls?.isInMemory(file, at) !== false) return context.skip("this file system has all files in memory");

  const clock = new NodeClock();
  for (let i = 0; i < 20; i++) {
    await clock.sleep(1);
    assert.equal(calls.isInMemory(file, at), false);
  }
  await calls.willNeed(file, at, MiB);
  while (!calls.isInMemory(file, at + MiB - 1)) await clock.sleep(1);
  assert.equal(calls.isInMemory(file, 3 * MiB), false, "what was not asked for");
  return undefined;
});
