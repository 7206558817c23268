import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, open, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { systemCalls } from "../system/system-calls.ts";
import { NodeLinks } from "./links.ts";

async function withDirectory(use: (directory: string) => Promise<void>): Promise<void> {
  const directory = await mkdtemp(join(tmpdir(), "headpond-links-"));
  try {
    await use(directory);
  } finally {
    await rm(directory, { recursive: true });
  }
}

const links = new NodeLinks();
const hasLeases = (await systemCalls()) !== undefined;

test("a file is in use while any process has it open under any name", {
  skip: !hasLeases && "needs Linux and koffi",
}, async () => {
  await withDirectory(async (directory) => {
    const [path, name] = [join(directory, "data"), join(directory, "name")];
    await writeFile(path, "bytes");
    await links.link(path, name);
    assert.equal(await links.isOpen(path), false);
    const own = await open(name, "r");
    assert.equal(await links.isOpen(path), true);
    await own.close();
    assert.equal(await links.isOpen(path), false);
    const script =
      "const f = require('fs').openSync(process.argv[1]); process.stdout.write('open'); process.stdin.resume()";
    const other = spawn(process.execPath, ["-e", script, name], { stdio: ["pipe", "pipe", "inherit"] });
    await once(other.stdout, "data");
    assert.equal(await links.isOpen(path), true);
    other.kill("SIGKILL");
    await once(other, "exit");
    assert.equal(await links.isOpen(path), false);
  });
});

test("a file that is opened during the check harms neither the opener nor the checker", {
  skip: !hasLeases && "needs Linux and koffi",
}, async () => {
  await withDirectory(async (directory) => {
    const path = join(directory, "data");
    await writeFile(path, "bytes");
    const script =
      "const fs = require('fs'); process.stdout.write('go'); for (let i = 0; i < 20000; i++) fs.closeSync(fs.openSync(process.argv[1]))";
    const other = spawn(process.execPath, ["-e", script, path], { stdio: ["ignore", "pipe", "inherit"] });
    await once(other.stdout, "data");
    const exited = once(other, "exit");
    while (other.exitCode === null && other.signalCode === null) await links.isOpen(path);
    assert.deepEqual(await exited, [0, null]);
  });
});

test("a link is repointed atomically", async () => {
  await withDirectory(async (directory) => {
    const path = join(directory, "name");
    assert.equal(await links.target(path), undefined);
    for (const target of ["first", "second"]) {
      await links.point(path, target, join(directory, "spare"));
      assert.equal(await links.target(path), target);
    }
    assert.equal((await links.lstat(path))?.kind, "link");
    assert.equal(await links.lstat(join(directory, "spare")), undefined);
  });
});
