import assert from "node:assert/strict";
import { mkdir, mkdtempDisposable, utimes } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { shareLineage } from "../base/cluster-lineage.ts";
import type { ClusterId } from "../base/ids.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { silentLogger } from "../io/logger.ts";
import { NodeClock } from "../io/node-clock.ts";
import { clusterIn, formatMaster } from "./master-directory.ts";
import { restoreMaster, setAside } from "./restore-request.ts";
import type { Runtime } from "./serve.ts";

test("a survivor can be restored from after a restore that failed", async (t) => {
  await using temporary = await mkdtempDisposable(join(tmpdir(), "headpond-restore-"));
  const directory = join(temporary.path, "master");
  const [disk, clock] = [new NodeDisk(), new NodeClock()];
  const runtime = { privateDisk: disk, clock, logger: silentLogger } as unknown as Runtime;
  const request = (id: string) => ({ id, seat: "m-0", untilMs: Number.MAX_SAFE_INTEGER });
  const restart = async (id: string): Promise<void> => {
    await setAside(directory, request(id), runtime);
    await mkdir(directory, { recursive: true });
  };
  const restore = (id: string) =>
    restoreMaster(directory, request(id), { runtime, address: "127.0.0.1:7072", signal: t.signal });
  const format = (clusterId: string) =>
    formatMaster({ disk, clock, directory, journal: { type: "local", clusterId: clusterId as ClusterId } });

  await restart("empty");
  await assert.rejects(restore("empty"), /m-0 has no data to restore from.*new id/);

  await format("ancient");
  await restart("z");
  await utimes(`${directory}.restore-z`, 1, 1);
  await format("survivor");
  await restart("failed");
  await restart("again");
  await restore("again");
  assert.ok(shareLineage(await clusterIn(disk, directory), "survivor"));
});
