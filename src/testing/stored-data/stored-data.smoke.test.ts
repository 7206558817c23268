/** Today's code opens what each release has stored, and reports what that release reported. */

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import type { WorkloadProgress } from "../../base/models/workload-record.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import { storedProgress } from "../../kubernetes/following/earlier-records.ts";
import { ownerOf } from "../../kubernetes/following/objects.ts";
import { observeWorkload } from "../../kubernetes/following/progress.ts";
import { isLocalGrantee } from "../../master/auth/stored-grants.ts";
import { NamespaceHarness } from "../namespace-harness.ts";
import { assertFiles, assertReports } from "./comparison.ts";
import { OpenedData } from "./opened-data.ts";
import { laterMs, observe } from "./record-workload.ts";
import { type Release, releases } from "./releases.ts";
import { digestsOf, type RecordedWorkload, type Report, reportOf } from "./report.ts";

describe("stored data", { concurrency: 4 }, () => {
  for (const release of releases) {
    test(`the data of ${release.name} opens whole`, { timeout: 300_000 }, async (t) => {
      await using data = await OpenedData.of(release);
      const { site, workload } = data.recording;
      await t.test("its logs give the same states again", () => checkLogs(data, release));
      await t.test("its Raft journal, shared journal and checkpoints have every change", () =>
        checkJournals(data, release),
      );
      await t.test("its master and cache serve without the under store", () => checkHome(data, release));
      if (site !== undefined)
        await t.test("its site serves without home", async () => {
          const client = await data.serve("site-master", { cache: "site-cache" });
          await checkCluster(client, release, site.report, site.cached);
        });
      if (workload !== undefined)
        await t.test("a controller keeps a workload's deadline, and sees no edit", () => checkWorkload(workload));
    });
  }
});

async function checkLogs(data: OpenedData, { isAtLeast }: Release): Promise<void> {
  const home = await data.replayBackup("backup");
  assert.equal(home.digest(), data.recording.digest);
  // Otherwise the issuer's user would be refused, or would inherit the grants of a local one.
  const localUsers = ["ann", "bob", "carol"].filter((name) => isLocalGrantee(name, home.policy));
  assert.deepEqual(localUsers, isAtLeast("0.1.0") ? ["ann", "bob"] : []);
  for (const { level, entries, digest } of data.recording.logs) {
    const harness = await NamespaceHarness.open("memory");
    harness.log.push(...entries.map((entry) => Buffer.from(entry, "latin1")));
    harness.replay();
    assert.equal(harness.namespace.digest(), digest, `the log at level ${level} gives another state`);
    await harness.close();
  }
}

async function checkJournals(data: OpenedData, release: Release): Promise<void> {
  const { raft, shared } = data.recording;
  assertFiles(await data.replayBackup("raft-backup"), raft);
  assertFiles(await data.replaySharedStore("shared-store"), shared);
  await checkCluster(await data.serve("raft", { isRaft: true }), release, raft, {});
}

async function checkHome(data: OpenedData, release: Release): Promise<void> {
  const home = await data.serve("master", { cache: "cache" });
  await checkCluster(home, release, data.recording.home, data.recording.cached);
  if (!release.isAtLeast("0.10.0")) return;
  // Release 0.10.0 did not report whether a rollout can still abort by itself.
  const [{ armedMs = 0, lastGood, previous } = assert.fail()] = await home.rollouts.list({
    path: "/models/acme/finishing@prod",
  });
  assert.deepEqual([armedMs > 0, lastGood?.path], [true, previous?.path]);
}

async function checkCluster(
  client: HeadpondClient,
  release: Release,
  report: Report,
  cached: Readonly<Record<string, string>>,
): Promise<void> {
  await assertReports(() => reportOf(client, release), report);
  assert.deepEqual(await digestsOf(client, Object.keys(cached)), cached);
}

function checkWorkload({ manifest, progress, later }: RecordedWorkload): void {
  const record = progress && { workload: "Deployment/team/chat", uid: manifest.metadata.uid, bases: [], progress };
  const stored = storedProgress(ownerOf(manifest, manifest), record);
  const timers = (all: readonly Partial<WorkloadProgress>[]) =>
    all.map(({ alias, commit, sinceMs, baseline }) => ({ alias, commit, sinceMs, editedMs: baseline?.editedMs }));
  assert.deepEqual(timers(observe({ ownerOf, observeWorkload }, manifest, stored, laterMs)), timers(later));
}
