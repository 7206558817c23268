/** Home's treatment of reports: silence, outdated versions and hostile text. Also the exchange of buckets. */

import assert from "node:assert/strict";
import { it } from "node:test";
import { type HomeEntry, homeStateLimits } from "../../base/models/home-state.ts";
import type { Path } from "../../base/path.ts";
import { checkSiteReports, type ReportedVersion, type SiteHealth } from "../../base/status/site-reports.ts";
import { leadingTerms } from "../../testing/fixtures/terms.ts";
import { emptyName } from "../rollout/state.ts";
import { passWaves } from "../rollout/waves.ts";
import { Buckets, differingBuckets, tagged } from "./buckets.ts";
import { SiteTracker } from "./site-tracker.ts";

const site = { name: "eu", paths: ["/models" as Path] };
const version = { path: "/models/a/v1" as Path, commit: "c1" };
const policy = { name: "a", match: ["/models/a"], version: 1, changedMs: 0, changedBy: "", waitForSitesMs: 60_000 };
const health: SiteHealth = { workers: 2, pendingModels: 0, findings: [], waits: [] };
const row: ReportedVersion = {
  ...version,
  policy: "a",
  state: "loading",
  readyWorkers: 1,
  wantedWorkers: 2,
  aliases: [],
};

function waitOf(tracker: SiteTracker, commit = version.commit) {
  const gates = { waves: [], waitForSitesMs: policy.waitForSitesMs ?? 0 };
  const next = { to: { ...version, commit }, kind: "policy", by: "", sites: [site.name], gates } as const;
  const sites = tracker.rolloutsOf(next.to, policy).map((each) => ({ ...each, isServing: false, workloads: [] }));
  return passWaves(emptyName("/models/a" as Path, "prod"), next, { nowMs: 0, sites }).wait;
}

function start(find: (path: Path) => undefined = () => undefined) {
  const time = { nowMs: 0 };
  const terms = leadingTerms();
  const tracker = new SiteTracker({
    terms,
    aliases: { names: { find, refresh: () => {}, onChange: () => {} } },
    sites: () => [site],
    clock: { monotonicMs: () => time.nowMs },
  });
  tracker.lead();
  return { time, terms, tracker };
}

it("waits for a site that reports, however long, and for a silent one only as long as the policy says", () => {
  const { time, tracker } = start();
  time.nowMs = 1_000_000;
  tracker.receive(site, { health, versionsTag: "t", versions: [row] });
  assert.match(waitOf(tracker)?.reason ?? "", /site eu: READY on 1 of 2/);
  time.nowMs += 59_999;
  assert.match(waitOf(tracker)?.reason ?? "", /has sent no report for .* skipped after/);
  time.nowMs += 1;
  assert.equal(waitOf(tracker), undefined);
  assert.equal(tracker.rolloutsOf(version, policy)[0]?.state, "silent");
  assert.equal(checkSiteReports({ sites: tracker.views() })[0]?.state, "problem");
});

it("gives no all-clear under a new leader until the site has sent its versions", () => {
  const { terms, tracker } = start();
  tracker.receive(site, { health, versionsTag: "t", versions: [{ ...row, state: "ready" }] });
  assert.equal(waitOf(tracker), undefined);
  assert.notEqual(waitOf(tracker, "c2"), undefined);
  terms.begin();
  tracker.lead();
  assert.equal(tracker.receive(site, { health, versionsTag: "t" }), "");
  assert.equal(tracker.views()[0]?.state, "unknown");
  assert.notEqual(waitOf(tracker), undefined);
});

it("drops what a site reports about other paths, and control characters", () => {
  const { tracker } = start();
  const others = ["/secret/a", "/models/../secret", "/models/\u001b[2J"].map((path) => ({
    ...row,
    path: path as Path,
  }));
  const waits = [{ kind: "load", path: version.path, cause: "new-cause", message: "a\u001b[2J\nb" }];
  tracker.receive(site, { health: { ...health, waits }, versionsTag: "t", versions: [row, ...others] });
  assert.deepEqual(tracker.views("/" as Path)[0]?.versions, [row]);
  const [wait] = tracker.waits("/" as Path);
  assert.deepEqual([wait?.cause, wait?.message], ["error", "site eu: a [2J b"]);
});

it("compares a site's name with home's once, and not at all if the site has dropped it meanwhile", (t) => {
  const find = t.mock.fn((_: Path) => undefined);
  const { tracker } = start(find);
  for (const name of ["a", "b", "c"])
    tracker.receive(site, { health, versionsTag: name, versions: [{ ...row, aliases: [name] }] });
  tracker.onCompared(site, true);
  for (let i = 0; i < 2; i++) assert.equal(tracker.views()[0]?.state, "current");
  assert.deepEqual(
    find.mock.calls.map(({ arguments: [path] }) => path),
    ["/models/a@c"],
  );
});

it("cleans each page of a site's versions when it arrives", (t) => {
  const { tracker } = start();
  const first = { ...row };
  tracker.receive(site, { health, versionsTag: "t", versions: [first], page: { first: 0, total: 2 } });
  const { mock } = t.mock.property(first, "aliases");
  tracker.receive(site, { health, versionsTag: "t", versions: [row], page: { first: 1, total: 2 } });
  assert.equal(tracker.views("/" as Path)[0]?.versions.length, 2);
  assert.equal(mock.accessCount(), 0);
});

function bucketsOf(entries: readonly HomeEntry[]): Buckets {
  const buckets = new Buckets();
  for (const entry of entries) buckets.set(entry.key, entry);
  return buckets;
}

it("sends 5,000 entries in bounded replies, and then only the bucket of a change", () => {
  const all = Array.from({ length: 5000 }, (_, i) => tagged({ key: `model /models/lora-${i}` }));
  const wanted = bucketsOf(all);
  const own: HomeEntry[] = [];
  for (let reply = differingBuckets(wanted, bucketsOf(own).tags); reply.length > 0;) {
    const entries = reply.flatMap((bucket) => bucket.entries);
    assert.ok(entries.length < homeStateLimits.entriesPerReply + 100);
    own.push(...entries.toReversed());
    reply = differingBuckets(wanted, bucketsOf(own).tags);
  }
  assert.equal(own.length, all.length);
  assert.equal(differingBuckets(bucketsOf(all.slice(1)), bucketsOf(own).tags).length, 1);
});

it("reports two clusters under one name, but not a failover, until one of them stops", () => {
  const { time, tracker } = start();
  const isReportedAfter = (senders: string): boolean => {
    for (const sender of senders) tracker.receive(site, { health, versionsTag: "t", versions: [], sender });
    return checkSiteReports({ sites: tracker.views() }).some(({ code }) => code === "site-cloned");
  };
  assert.equal(isReportedAfter("aababbcc"), false);
  assert.equal(isReportedAfter("dcdc"), true);
  time.nowMs += 60_000;
  assert.equal(isReportedAfter("cce"), false);
});

it("takes a list of versions only when it has every page", () => {
  const { tracker } = start();
  const send = (first: number) =>
    tracker.receive(site, { health, versionsTag: "t", versions: [row], page: { first, total: 3 } });
  assert.deepEqual([0, 2, 0, 1, 1, 2].map(send), ["", "", "", "", "", "t"]);
});

it("applies a site's changes only to the list that they follow, and otherwise asks for the whole list", () => {
  const { tracker } = start();
  const other = { ...row, path: "/models/b/v1" as Path };
  const known = () => tracker.views("/" as Path)[0]?.versions.map(({ path, state }) => `${path} ${state}`);
  tracker.receive(site, { health, versionsTag: "1", versions: [row, other] });
  const changes = { since: "1", versions: [{ ...row, state: "ready" } as const], gone: [other.path] };
  assert.equal(tracker.receive(site, { health, versionsTag: "3", changes: { ...changes, since: "2" } }), "1");
  assert.deepEqual(known(), ["/models/a/v1 loading", "/models/b/v1 loading"]);
  assert.equal(tracker.receive(site, { health, versionsTag: "2", changes }), "2");
  assert.deepEqual(known(), ["/models/a/v1 ready"]);
});
