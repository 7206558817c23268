import assert from "node:assert/strict";
import { mkdir, mkdtempDisposable, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { crc32 } from "node:zlib";
import { aboutName, type BackupAbout } from "../journal/tools/backup.ts";
import { BackupStore } from "./backup-store.ts";

test("a damaged backup neither stops its series nor opens it to another cluster", async (t) => {
  await using temporary = await mkdtempDisposable(join(tmpdir(), "headpond-series-"));
  const [series, fetched] = [join(temporary.path, "series"), join(temporary.path, "new")];
  for (const directory of [series, fetched]) await mkdir(directory);
  await using store = await BackupStore.open({ uri: `file://${series}`, options: {} }, t.signal);
  const add = async (clusterId: string, createdMs: number): Promise<string> => {
    const value = { clusterId, createdMs };
    const checksum = crc32(JSON.stringify(value)).toString(16).padStart(8, "0");
    await writeFile(join(fetched, aboutName), `${JSON.stringify({ crc32: checksum, value })}\n`);
    return store.add(fetched, value as BackupAbout);
  };
  await add("ours", 1000);
  await writeFile(join(series, await add("ours", 2000), aboutName), "{");
  await assert.rejects(add("another", 3000), /has the backups of cluster ours/);
  assert.equal(await add("ours", 3000), "1970-01-01T00-00-03Z");
});
