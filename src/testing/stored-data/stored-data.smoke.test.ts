/** Today's code opens what each release has stored, and reports what that release reported. */

import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, test } from "node:test";
import { NodeDisk } from "../../io/disk/node-disk.ts";
import { openBackup } from "../../journal/tools/backup.ts";
import { NamespaceHarness } from "../namespace-harness.ts";
import { assertReports } from "./comparison.ts";
import { OpenedData } from "./opened-data.ts";
import { releases } from "./releases.ts";
import { digestsOf, reportOf } from "./report.ts";

describe("stored data", { concurrency: 4 }, () => {
  for (const release of releases) {
    test(`the data of ${release.name} opens whole`, { timeout: 300_000 }, async (t) => {
      await using data = await OpenedData.of(release);
      const { recording, directory } = data;

      await t.test("its log gives the same state again", async () => {
        const harness = await NamespaceHarness.open("memory");
        for await (const entries of (await openBackup(new NodeDisk(), join(directory, "backup"))).entries())
          harness.namespace.apply(entries);
        assert.equal(harness.namespace.digest(), recording.digest);
        await harness.close();
      });

      await t.test("its master and cache serve without the under store", async () => {
        const home = await data.serve("master", { cache: "cache" });
        await assertReports(() => reportOf(home, release), recording.home);
        assert.deepEqual(await digestsOf(home, Object.keys(recording.cached)), recording.cached);
      });

      const { site } = recording;
      if (site !== undefined)
        await t.test("its site serves without home", async () => {
          const client = await data.serve("site-master", { cache: "site-cache" });
          await assertReports(() => reportOf(client, release), site.report);
          assert.deepEqual(await digestsOf(client, Object.keys(site.cached)), site.cached);
        });

      await t.test(
        "its Raft journal, its shared journal and a backup with a checkpoint have every change",
        async () => {
          for (const [client, recorded] of [
            [await data.serve("raft", { isRaft: true }), recording.raft],
            [await data.restoreBackup("raft-backup"), recording.raft],
            [await data.restoreSharedStore("shared-store"), recording.shared],
          ] as const)
            await assertReports(() => reportOf(client, release), recorded);
        },
      );
    });
  }
});
