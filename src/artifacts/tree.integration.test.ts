/** The guards of reading a tree that someone else controls. `outside` stands for the rest of the machine. */

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text as textOf } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { GiB, KiB, MiB } from "../base/units.ts";
import type { SetLimits } from "./manifest.ts";
import { bytesOf, type FoundTree, scanTree } from "./tree.ts";

/** Both have `d/kernel`, with the same size and time, so that only its content tells them apart. */
function makeTrees(t: TestContext) {
  const top = fs.mkdtempSync(join(tmpdir(), "headpond-tree-"));
  t.after(() => fs.rmSync(top, { recursive: true, force: true, maxRetries: 5 }));
  const make = (name: string, content: string): string => {
    fs.mkdirSync(join(top, name, "d"), { recursive: true });
    fs.writeFileSync(join(top, name, "d/kernel"), content);
    fs.utimesSync(join(top, name, "d/kernel"), 1000, 1000);
    return join(top, name);
  };
  return { root: make("cache", "inside"), outside: make("outside", "SECRET") };
}

function scan(root: string, limits: Partial<SetLimits> = {}): Promise<FoundTree> {
  return scanTree(root, {
    seenAt: "/cache",
    limits: { bytesMax: MiB, entriesMax: 200, manifestBytesMax: MiB, ...limits },
  });
}

function read(tree: FoundTree): Promise<string> {
  return textOf(bytesOf([tree], new Map()));
}

for (const name of ["d", "d/kernel"]) {
  for (const kind of ["link", "FIFO"]) {
    test(`a ${kind} that replaces ${name} after the scan fails the read`, { timeout: 60_000 }, async (t) => {
      const { root, outside } = makeTrees(t);
      const tree = await scan(root);
      assert.equal(await read(tree), "inside");
      fs.rmSync(join(root, name), { recursive: true });
      if (kind === "link") fs.symlinkSync(join(outside, name), join(root, name));
      else execFileSync("mkfifo", [join(root, name)]);
      await assert.rejects(read(tree), { code: "version-mismatch" });
    });
  }
}

test("a directory that is replaced by a link in the middle of its read is still the one that is read", async (t) => {
  const { root, outside } = makeTrees(t);
  fs.writeFileSync(join(root, "d/first"), Buffer.alloc(MiB));
  const chunks = bytesOf([await scan(root, { bytesMax: GiB })], new Map());
  await chunks.next();
  fs.renameSync(join(root, "d"), join(root, "moved"));
  fs.symlinkSync(join(outside, "d"), join(root, "d"));
  assert.equal(await textOf(chunks), "inside");
});

test("nothing from outside is listed or read while a process keeps swapping a link in, and no file stays open", async (t) => {
  const { root, outside } = makeTrees(t);
  fs.writeFileSync(join(outside, "d/SECRET"), "");
  fs.symlinkSync(join(outside, "d"), join(root, "link"));
  const script = `fs.writeSync(1, "x"); for (;;) for (const [a, b] of [["d", "e"], ["link", "d"], ["d", "link"], ["e", "d"]]) fs.renameSync(a, b)`;
  const swapper = spawn(process.execPath, ["-e", script], { cwd: root });
  try {
    await once(swapper.stdout, "data");
    const openFiles = fs.readdirSync("/proc/self/fd").length;
    for (let round = 0; round < 300; round++) {
      const tree = await scan(root);
      const text = await read(tree).catch((error: { code: string }) => assert.equal(error.code, "version-mismatch"));
      assert.doesNotMatch(JSON.stringify([tree, text]), /SECRET/);
    }
    assert.equal(fs.readdirSync("/proc/self/fd").length, openFiles);
  } finally {
    swapper.kill("SIGKILL");
    await once(swapper, "exit");
  }
});

test("absolute links are understood as the engine sees them, and odd names and times are harmless", async (t) => {
  const { root } = makeTrees(t);
  fs.symlinkSync("/cache/d/kernel", join(root, "own"));
  fs.symlinkSync("../outside", join(root, "up"));
  fs.writeFileSync(Buffer.concat([Buffer.from(`${root}/`), Buffer.from([0xff])]), "not UTF-8");
  execFileSync("touch", ["--date=1960-01-01", join(root, "d/kernel")]);
  const tree = await scan(root);
  assert.partialDeepStrictEqual(tree.entries, [
    { path: "d/kernel", modifiedMs: 0 },
    { path: "own", target: "d/kernel" },
  ]);
  assert.deepEqual(tree.leftOut, ["up: it is a link out of the directory, to ../outside"]);
  assert.equal(await read(tree), "inside");
});

test("sizes, file counts, names and depth have limits", async (t) => {
  const { root } = makeTrees(t);
  for (let i = 0; i < 20; i++) fs.writeFileSync(join(root, `${i}.lock`), "");
  await assert.rejects(scan(root, { entriesMax: 20 }), { code: "invalid", message: /more than 20 files/ });
  for (let i = 0; i < 20; i++) fs.writeFileSync(join(root, String(i).padEnd(250, "x")), "");
  await assert.rejects(scan(root, { manifestBytesMax: 20 * KiB }), /20 KiB of names/);
  fs.truncateSync(join(root, "d/kernel"), 100 * GiB);
  await assert.rejects(scan(root), /more than 1 MiB/);
  fs.mkdirSync(join(root, "a/".repeat(70)), { recursive: true });
  await assert.rejects(scan(root), /more than 64 levels/);
});
