import assert from "node:assert/strict";
import { chmod, mkdir, mkdtemp, readdir, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { silentLogger } from "../io/logger.ts";
import { closeCacheToOthers } from "./cache-permissions.ts";

test("other users can enter only the exported models, also in a cache of an earlier release", async (context) => {
  const cache = await mkdtemp(join(tmpdir(), "headpond-cache-"));
  context.after(() => rm(cache, { recursive: true }));
  for (const name of ["", "versions", "files"]) {
    await mkdir(join(cache, name), { recursive: true });
    await chmod(join(cache, name), 0o755);
  }
  await closeCacheToOthers(cache, { disk: new NodeDisk(), logger: silentLogger });
  const open: string[] = [];
  for (const name of [".", ...(await readdir(cache))]) {
    if (((await stat(join(cache, name))).mode & 0o077) !== 0) open.push(name);
  }
  assert.deepEqual(open, [".", "files"]);
});
