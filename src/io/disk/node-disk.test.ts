import assert from "node:assert/strict";
import fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { NodeDisk } from "./node-disk.ts";

test("a write that is still queued when its file is closed reaches that file, and not the next one to be opened", async (t) => {
  const directory = fs.mkdtempSync(join(tmpdir(), "headpond-node-disk-"));
  t.after(() => fs.rmSync(directory, { recursive: true }));
  const disk = new NodeDisk();
  const first = await disk.open(join(directory, "first"), "open-or-create");
  const { descriptor } = first;
  const { write } = fs;
  let run = (): void => {};
  t.mock.method(fs, "write", (...args: unknown[]) => (run = () => void Reflect.apply(write, fs, args)), { times: 1 });
  const closing = t.mock.method(fs, "close");

  const writing = first.write(Buffer.from("weights"), 0);
  await first.close();
  const second = await disk.open(join(directory, "second"), "open-or-create");
  run();
  await writing;

  assert.equal(fs.readFileSync(first.path, "utf8"), "weights");
  assert.equal(fs.readFileSync(second.path, "utf8"), "");
  assert.deepEqual(
    closing.mock.calls.map((call) => call.arguments[0]),
    [descriptor],
  );
  await second.close();
});
