/** Runs a fleet of reload machines against the leader's turns, and judges them by what their engines have loaded. */

import assert from "node:assert/strict";
import { test } from "node:test";
import type { WorkerId } from "../../base/ids.ts";
import { Random } from "../../base/random.ts";
import { type Event, initial, missing, type Part, step } from "../../cli/run/reload/machine.ts";
import { standingOf } from "../../cli/run/reload/standing.ts";
import { EngineFleet } from "../../master/workloads/engine-fleet.ts";
import { testSeed } from "../seed.ts";

/** A commit is `CONFIGURATION.NUMBER`. The configuration `q` is quantized, `m` reloads wrongly, and no engine starts on `x`. Numbers that end in 3 or 7 are NaN. */
function partOf(commit: string): Part {
  const files = new Map([["config.json", commit.charAt(0)]]);
  return {
    commit,
    defect: commit.endsWith("3") ? "NaN" : undefined,
    structure: { files, tensors: new Map(), obstacle: commit.startsWith("q") ? "quantized" : undefined },
  };
}

class SimulatedEngine {
  state = initial([partOf("a.0")]);
  /** `weights` is undefined while they are a mixture. */
  process: { startedOn: string; weights: string | undefined; isDrained?: boolean } | undefined = {
    startedOn: "a.0",
    weights: "a.0",
  };
  isInPlannedRestart = false;
  /** Another program has taken it out of service, so its restart costs no capacity. */
  wasPaused = false;

  get commit(): string {
    return this.state.current[0]?.commit ?? "";
  }

  send(event: Event): void {
    const before = this.state;
    this.state = step(before, event);
    const { phase, wanted, current } = this.state;
    if (current !== before.current && current[0] !== before.previous?.[0])
      assert.equal(this.commit, wanted[0], "it takes only the newest version");
    if (phase === "serving") assert.equal(this.process?.weights, this.commit, "it serves what it has leased");
    if (before.phase === "resuming" || before.phase === "starting") this.wasPaused = false;
    if (event.kind === "paused") this.wasPaused = true;
    if (phase === before.phase) return;
    assert.ok(!before.isEnding || phase === "ended", "nothing starts after a signal");
    if (phase === "starting" || phase === "ended") assert.equal(this.process, undefined, "no process is left behind");
    if (phase === "starting") this.process = { startedOn: this.commit, weights: this.commit };
    if (phase === "serving" || phase === "draining") this.isInPlannedRestart = false;
    if (phase === "stopping" && event.kind === "done") this.isInPlannedRestart = !this.wasPaused;
    if (this.process === undefined) return;
    if (phase === "reloading" || phase === "testing") {
      assert.ok(this.process.isDrained, "no request spans a reload");
      this.process.weights = undefined;
    } else if (phase === "resuming") {
      assert.equal(this.process.weights, this.commit, "a mixture is never resumed");
      this.process.isDrained = false;
    }
  }

  exit(): void {
    this.process = undefined;
    this.send({ kind: "exited", reason: "exit" });
  }

  work(): void {
    const { process, commit } = this;
    const { phase } = this.state;
    if (phase === "stopping" || process?.startedOn.startsWith("x") === true) return this.exit();
    if (process && phase === "draining") process.isDrained = true;
    if (phase === "testing" && commit[0] === "m") return this.send({ kind: "unfit", reason: "it differs" });
    const isLoading = phase === "reloading" || phase === "testing";
    if (process && isLoading && commit[0] === process.startedOn[0] && !/^[qm]/.test(commit)) process.weights = commit;
    if (process && phase === "reloading" && commit.endsWith("7")) {
      return this.send({
        kind: "failed",
        reason: "NaN",
        refusals: [{ index: 0, part: partOf(commit), reason: "NaN" }],
      });
    }
    if (phase === "serving") this.send({ kind: "answered" });
    if (this.state.phase !== phase) return;
    this.send({ kind: "done" });
  }

  misbehave(random: Random): void {
    const { phase } = this.state;
    if (this.process !== undefined && random.chance(0.3)) this.exit();
    else if (phase === "draining" && random.chance(0.4))
      this.send({ kind: random.pick(["paused", "withdrawn"] as const) });
    else if (["starting", "serving", "draining"].includes(phase) && random.chance(0.7)) this.send({ kind: "overdue" });
    else if (["serving", "draining", "testing", "reloading", "resuming"].includes(phase))
      this.send({ kind: "failed", reason: "500" });
  }
}

function simulate(random: Random): void {
  const engines = Array.from({ length: random.pick([1, 3, 8, 13]) }, () => new SimulatedEngine());
  const history = ["a.0"];
  let fleet = new EngineFleet(engines.length, 0);
  const report = (engine: SimulatedEngine): void => {
    const name = String(engines.indexOf(engine));
    const terms = { engine: name, worker: "w" as WorkerId, lease: "", version: engine.commit, commit: "" };
    const standing = standingOf(engine.state, 0);
    if (standing.state === "ready") assert.equal(engine.process?.weights, engine.state.wanted[0]);
    // The reply may be lost.
    const { mayRestart, mayTest } = fleet.report(name, { ...terms, ...standing }, 0);
    if ((mayRestart || mayTest) && random.chance(0.8)) engine.send({ kind: mayRestart ? "granted" : "proven" });
  };
  const actions = [
    report,
    (engine: SimulatedEngine) => engine.work(),
    (engine: SimulatedEngine) => engine.send({ kind: "moved", wanted: history.slice(-1) }),
    (engine: SimulatedEngine) => {
      const commits = random.chance(0.1) ? [random.pick(history)] : missing(engine.state);
      if (commits !== undefined) engine.send({ kind: "fetched", parts: commits.map(partOf) });
    },
  ];
  const act = (): void => {
    for (const engine of engines) random.pick(actions)(engine);
    const restarting = engines.filter(({ isInPlannedRestart }) => isInPlannedRestart).length;
    assert.ok(restarting <= Math.max(1, engines.length / 4), `${restarting} of ${engines.length} engines restart`);
  };
  const disturb = (rounds: number): void => {
    for (let round = 0; round < rounds; round++) {
      if (random.chance(0.04))
        history.push(`${random.pick(["a", "a", "a", "b", "m", "m", "q", "x"])}.${history.length}`);
      if (random.chance(0.01)) history.push(history.at(-2) ?? "a.0");
      if (random.chance(0.02)) fleet = new EngineFleet(fleet.size, 0);
      if (random.chance(0.1)) random.pick(engines).misbehave(random);
      act();
    }
  };
  for (const engine of engines) engine.work();
  disturb(400);
  history.push("b.last");
  const hasSettled = (): boolean => fleet.rows().every(({ activity }) => activity === "serves b.last");
  for (let round = 0; !hasSettled(); round++) {
    assert.ok(round < 5000, "all engines reach the last version");
    act();
  }
  disturb(50);
  for (const engine of engines) {
    engine.send({ kind: "interrupted" });
    engine.work();
    assert.equal(engine.state.phase, "ended");
  }
}

test("engines never serve a mixture, restart a quarter at a time, and reach the last version", () => {
  const random = new Random(testSeed());
  for (let run = 0; run < 100; run++) simulate(random);
});
