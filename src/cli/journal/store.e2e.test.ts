/** The command's output for a shared log while no master runs. */

import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import type { ClusterId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { silentLogger } from "../../io/logger.ts";
import { NodeClock } from "../../io/node-clock.ts";
import { claimEpoch } from "../../journal/shared/fence.ts";
import { claimSharedStore } from "../../journal/shared/format.ts";
import { slotName } from "../../journal/shared/names.ts";
import { objectKind } from "../../journal/shared/object.ts";
import { defaultRetryLimits, SharedObjects } from "../../journal/shared/objects.ts";
import { SharedDirectory } from "../../journal/stores/shared-directory.ts";
import { headpond } from "../../testing/faults/journal-move.ts";

test("the state of a shared log is read from its store alone, and another cluster can start from it", async () => {
  const root = await mkdtemp(join(tmpdir(), "headpond-store-"));
  const clock = new NodeClock();
  const store = await SharedDirectory.open({ root, disk: new NodeDisk(), clock, logger: silentLogger });
  try {
    const status = (): Promise<string> => headpond("journal", "status", "--store", `file://${root}`, "--json");
    await assert.rejects(status(), (error) => {
      const { stdout, stderr } = error as { readonly stdout: string; readonly stderr: string };
      return /no journal here/.test(stdout + stderr);
    });
    const clusterId = "stored" as ClusterId;
    await claimSharedStore(store, clusterId, 0);
    const random = new Random(1);
    const limits = defaultRetryLimits;
    const objects = new SharedObjects({ store, clusterId, clock, random, limits, onStoreError: () => {} });
    const { signal } = new AbortController();
    const epoch = await claimEpoch(objects, 0, { mark: "m1.1", about: { id: "m1" } }, signal);
    const name = slotName({ epoch, slot: 1 });
    const entries = [1, 2, 3].map((index) => ({ index, term: epoch, payload: Buffer.from(`command ${index}`) }));
    const bytes = objects.encode(objectKind.slot, name, "m1.1", { firstIndex: 1 }, entries);
    assert.deepEqual(await objects.create(name, bytes, "m1.1", signal), { own: true });
    const { bytes: logBytes, ...rest } = JSON.parse(await status()) as Record<string, unknown>;
    const stored = { clusterId, epoch, firstIndex: 1, lastIndex: 3, checkpointIndex: 0 };
    assert.deepEqual(rest, {
      ...stored,
      ...{ type: "zookeeper", role: "at rest", term: epoch, commitIndex: 3, appliedIndex: 0 },
    });
    assert.ok(Number(logBytes) > 0);
    assert.match(await headpond("journal", "status", "--store", `file://${root}`), /1 to 3/);

    const next = join(root, "next");
    await mkdir(next);
    const reported = await headpond("journal", "restore", `file://${root}`, "--store", `file://${next}`);
    assert.match(reported, /as of entry +3 of 3/);
    assert.match(reported, /with this as journal\.zookeeper\.store/);
    assert.match(await headpond("journal", "status", "--store", `file://${next}`), /1 to 3/);
    // The options are of both stores.
    const sync = ["--store-option", "nothing=there"];
    await assert.rejects(headpond("journal", "diff", `file://${root}`, `file://${next}`, ...sync), /nothing/);
  } finally {
    await store.close();
    await rm(root, { recursive: true, force: true });
  }
});
