import assert from "node:assert/strict";
import { test } from "node:test";
import { noEngines } from "../../base/models/engine-counts.ts";
import { type RolloutRow, type RolloutWorkload, rolloutLimits } from "../../base/models/rollouts.ts";
import { judgeClusters, type SiteProgress, type Trying } from "./site-progress.ts";
import { marked, markedRow } from "./verdict-teams.ts";

const pods = (team: string, fields: Partial<RolloutWorkload> = {}): RolloutWorkload => ({
  ...{ workload: `Deployment/${team}/chat`, state: "progressing", wantedPods: 1, readyPods: 0 },
  ...{ engines: { ...noEngines, pending: 1 }, ...fields },
});
const failing = (team: string) => pods(team, { state: "failed", engines: { ...noEngines, failed: 1 } });
const site = (workloads: RolloutWorkload[], fields: Partial<SiteProgress> = {}): SiteProgress => ({
  ...{ site: "eu", state: "ready", readyWorkers: 1, wantedWorkers: 1, aliases: [], ageMs: 0, isAwaited: true },
  ...{ isServing: true, workloads, ...fields },
});
const unlisted = [{ team: "b", engines: noEngines, isAwaited: true }];

const cases: [string, Partial<Trying>, string][] = [
  ["another team is pending", { workloads: [pods("b")] }, "unknown"],
  ["another team is pending at a site", { sites: [site([pods("b")])] }, "unknown"],
  ["a site had no room for the team that is pending", { sites: [site([pods("a")], { teams: unlisted })] }, "unknown"],
  ["another team's site is loading", { sites: [site([pods("b")], { state: "loading", isServing: false })] }, "unknown"],
  ["only its own pods are pending", { workloads: [pods("a")], sites: [site([pods("a")])] }, "bad"],
  ["the other team fails too", { workloads: [failing("b"), pods("b")] }, "bad"],
  ["the other team is paused", { workloads: [pods("b", { state: "paused" })] }, "bad"],
  ["the other team was preempted", { workloads: [pods("b", { isAwaited: false })] }, "bad"],
  ["the other team is pending beyond its deadline", { workloads: [pods("b", { state: "failed" })] }, "bad"],
  ["the other team's site is silent", { sites: [site([pods("b")], { state: "silent" })] }, "bad"],
  ["the other team's site cannot load", { sites: [site([pods("b")], { state: "blocked", isServing: false })] }, "bad"],
  ["the other team has had an hour", { workloads: [pods("b")], ageMs: rolloutLimits.otherTeamsMs }, "bad"],
];

for (const [situation, { workloads = [], sites = [], ageMs = 0 }, verdict] of cases) {
  test(`a version that fails for one team is ${verdict} if ${situation}`, () => {
    assert.equal(judgeClusters({ workloads: [failing("a"), ...workloads], sites, ageMs }, undefined).verdict, verdict);
  });
}

test("an engine counts by the team of its caller, whatever its name, and always if it has none", () => {
  const engine = pods("b", { workload: "Engine/b/chat", activity: "serves v1" });
  const counts = (each: RolloutWorkload) => marked(each, ["b"]).isIgnored !== true;
  assert.deepEqual([{ ...engine, team: "a" }, { ...engine, team: "b" }, engine].map(counts), [false, true, true]);
});

test("home leaves out the pods that a site without its teams has counted, and does so once", () => {
  const row: RolloutRow = {
    ...{ state: "current", bytesDone: 0, bytesTotal: 0, isRejected: false, outdated: [] },
    ...{ workloads: [failing("a"), failing("b")], engines: { ...noEngines, failed: 2 } },
  };
  assert.equal(markedRow(markedRow(row, ["b"]), ["b"])?.engines?.failed, 1);
});
