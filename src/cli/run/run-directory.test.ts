import assert from "node:assert/strict";
import { chmod, mkdtempDisposable } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { RunDirectory } from "./run-directory.ts";

const failing = (code: string) => () => Promise.reject(Object.assign(new Error(code), { code }));
const onFullHome = async (directory: string) => (directory === "/home" ? failing("ENOSPC")() : directory);

test("a full disk moves a run's files to the fallback, unless others may write there", async () => {
  await using temporary = await mkdtempDisposable(join(tmpdir(), "headpond-run-"));
  const fallback = join(temporary.path, "memory");
  const notes: string[] = [];
  const open = () => new RunDirectory("/home", (note) => notes.push(note), fallback);
  const directory = open();
  await assert.rejects(directory.write(failing("EACCES")), { code: "EACCES" });
  assert.deepEqual([await directory.write(onFullHome), await directory.write(onFullHome)], [fallback, fallback]);
  assert.equal(notes.length, 1);
  await assert.rejects(directory.write(failing("ENOSPC")), /the disk of \/home is full.*--dir/);
  await chmod(fallback, 0o777);
  await assert.rejects(open().write(onFullHome), { code: "no-space" });
});
