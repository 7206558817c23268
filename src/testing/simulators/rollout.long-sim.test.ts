import assert from "node:assert/strict";
import { test } from "node:test";
import { releaseOnly } from "../release-check.ts";
import { findPlantedBug } from "./find-planted-bug.ts";
import { edit, plantCopy } from "./planted-copy.ts";
import { coreFiles, type RolloutCore } from "./rollout-core.ts";
import { simulateCommands, simulateRollouts, simulateWeek } from "./rollout-simulator.ts";

test("60 fixed seeds violate no rule of rollouts", () => {
  const totals = new Map<string, number>();
  for (let seed = 1; seed <= 60; seed++) {
    const { violation, counts } = simulateRollouts(seed);
    assert.equal(
      violation,
      undefined,
      `seed ${seed}: ${violation}\nreplay: npm run soak -- rollouts --seeds 1 --seed ${seed}`,
    );
    for (const [name, count] of Object.entries(counts)) totals.set(name, (totals.get(name) ?? 0) + count);
  }
  for (const name of [
    "switches",
    "siteSwitches",
    "rollbacks",
    "siteRollbacks",
    "siteRestores",
    "mainSwitches",
    "aborts",
    "promotions",
    "restores",
    "elections",
    "deletions",
    "edits",
    "removals",
    "prunes",
    "crashes",
    "autoAborts",
    "evictions",
    "stalls",
    ...["lateFailures", "failuresAfterWindow", "badVersions", "brokenGpus", "preemptions", "apiOutages"],
    ...["rolloutRestarts", "falseStarts", "badAdapters", "adaptersWithTheirModel"],
    ...["passingFaults", "doubtedVersions"],
  ]) {
    assert.ok((totals.get(name) ?? 0) > 5, `${name} occur`);
  }
});

test("a seed determines the history of a rollout", () => {
  assert.deepEqual(simulateRollouts(7), simulateRollouts(7));
});

/** The bug, its file in master/rollout/, the text to replace, its replacement, what the simulator must say, and a seed. */
const bugs: readonly (readonly [string, string, string, string, RegExp, number])[] = [
  [
    "a site switches before it has the version",
    "follow",
    "hasNothingToLose || facts.isCached(to)",
    "true",
    /rule 1/,
    1,
  ],
  ["a site switches while its workers restart", "follow", " || facts.lacksWorkers()", "", /rule 1/, 1],
  ["a site with an empty cache switches at once", "follow", "facts.isDriven() || ", "", /rule 1/, 1],
  ["a restored site follows home at once", "follow", "!facts.isSinceRestore(order)", "false", /its own restore/, 13],
  ["main overtakes its wave", "../follow/model-for-site", "reached = limit", "continue", /main .* before its turn/, 2],
  ["home drops a rollout for each newer version", "advance", "!isStuck(step.wait) ||", "", /rule 2/, 1],
  ["a site drops a load for each newer version", "follow", "!isOverruled &&", "false &&", /rule 2/, 27],
  [
    "newer versions take the space that a name needs",
    "decisions",
    "version !== newest && isWanted(version) &&",
    "false &&",
    /rule 2/,
    1583,
  ],
  [
    "a site hides that its served version fails to load",
    "site-report",
    "aliases.length > 0 ?",
    "false ?",
    /doctor/,
    6272,
  ],
  ["a rollout waits for nodes that join", "targets", "fixed?.has(id) ?? true", "true", /rule 2/, 1],
  ["a rollout does not wait for its targets", "targets", "fixed?.has(id) ?? true", "false", /before its targets/, 5],
  [
    "a version that cannot load blocks its successor",
    "advance",
    "!isStuck(step.wait) ||",
    "true ||",
    /no convergence/,
    1,
  ],
  ["a policy returns to a rejected version", "advance", "isRejected(wanted) ?", "false ?", /rule 3/, 6],
  ["a site forgets rollbacks when home is restored", "follow", "each.homeEpoch !== epoch", "false", /rule 3/, 6],
  ["a restored home rolls out what it finds", "advance", "!facts.isPublishedSinceRestore(to)", "false", /rule 4/, 1],
  ["a site follows a restored home", "follow", "order.isRestored &&", "false &&", /rule 4/, 56],
  [
    "home undoes a site's rollback",
    "follow",
    "=== undefined) return true",
    "=== undefined) return false",
    /rule 6/,
    13,
  ],
  ["a wave does not wait for approval", "waves", "isApproved(next, wave)", "true", /gate|turn/, 1],
  ["an edit of the policy opens a gate", "gates", "stored.gates === undefined &&", "", /gate|turn/, 2],
  ["a wave's time runs without workers", "waves", "untried !== undefined", "false", /gate|turn/, 325],
  ["a wave does not wait for its workloads", "waves", "atSites ?? atWorkloads", "atSites", /pods crash/, 43],
  ["a crashing version is not aborted", "advance", "autoAbort && wait.isBad === true", "false", /stop itself/, 2],
  [
    "a rollout is complete before its pods",
    "status",
    "pending !== undefined &&",
    "false &&",
    /complete while the pods/,
    3,
  ],
  ["a pause does not reach the sites", "follow", "order.isPaused &&", "false &&", /has paused/, 64],
  ["room is made for a version at a gate", "decide-model", "isCleared(next) &&", "", /waits at a gate/, 32],
  ["doctor ignores a failed rollout", "../../base/status/rollouts", 'state === "failed" &&', "false &&", /doctor/, 6],
  ["a policy moves the sites that it leaves out", "advance", "leftOut.flatMap", "[].flatMap", /leaves out/, 3],
  ["home trusts a report from before its last change", "rows", "coming === undefined ||", "true ||", /complete/, 1],
];

const following = "../../kubernetes/following";
const rejectsGood = /the good v\d+ is rejected/;
const verdictBugs: typeof bugs = [
  ["pending pods count as failed", `${following}/engines`, 'return "blocked"', 'return "failed"', rejectsGood, 4],
  [
    "a new image counts against the version",
    `${following}/baseline`,
    "setup !== baseline.setup",
    "false",
    rejectsGood,
    32,
  ],
  [
    "a broken workload counts against the version",
    `${following}/baseline`,
    "next.workedBefore = next.works",
    "next.workedBefore = true",
    rejectsGood,
    24,
  ],
  ["two crashes are a failure", "../../base/models/standings", "crashesMax = 3", "crashesMax = 2", rejectsGood, 1],
  [
    "a restart excuses a version",
    `${following}/setup-digest`,
    "!restartPattern.test(leaf)",
    "true",
    /not rejected/,
    15,
  ],
  [
    "aliases that move together excuse each other",
    `${following}/companions`,
    "firstRunMsOf(other) > firstRunMsOf(own)",
    "firstRunMsOf(other) >= firstRunMsOf(own)",
    /not rejected|does not end/,
    17,
  ],
  [
    "a bad adapter counts against its model",
    `${following}/baseline`,
    "laterMoves.length > 0",
    "false",
    rejectsGood,
    60,
  ],
  ["one failed engine rejects a version", "judge", "2 * failed > Math.max(tried, peak)", "failed > 0", rejectsGood, 7],
  ["the abort is disarmed with the rollout's end", "watch", ">= watch.windowMs", ">= 0", /not rejected|cached/, 1],
  ["the abort is never disarmed", "watch", ">= watch.windowMs", ">= Infinity", rejectsGood, 1],
  ["the window runs without engines", "watch", "engines.ready > 0 ?", "true ?", /not rejected|cached/, 1],
  ["crashes on the return lift no rejection", "retries", "isDue || isCrashing", "isDue", /does not end on the good/, 1],
  ["a retry does not wait for the return", "retries", "doubt?.isLifted === true &&", "false &&", rejectsGood, 1],
  ["the last good version is evictable", "decisions", "...fromBefore, ...good", "...fromBefore", /cached/, 1],
];

for (const bug of [...bugs, ...verdictBugs]) {
  const [name, file, find, replace, expected, firstSeed] = bug;
  const simulate = bugs.includes(bug) ? simulateCommands : simulateWeek;
  test(`the simulator detects when ${name}`, { skip: releaseOnly }, async (t) => {
    const load = plantCopy(name, [edit(`master/rollout/${file}`, find, replace)]);
    const core = Object.assign({}, ...(await Promise.all(coreFiles.map((each) => load(each))))) as RolloutCore;
    const search = {
      firstSeed,
      seedsMax: 150,
      withBug: (seed: number) => simulate(seed, core),
      withoutBug: (seed: number) => simulate(seed),
    };
    assert.match(await findPlantedBug(t, search), expected);
  });
}
