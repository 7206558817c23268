/** The return decides a rejection. The controller's and the masters' code run one Deployment, in virtual time. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { numberOf, type Surroundings, series, tickMs, upload, versionOf } from "./rollout-cluster.ts";
import { realCore as core } from "./rollout-core.ts";
import { Home } from "./rollout-home.ts";
import { RolloutOracle } from "./rollout-oracle.ts";
import { type Behaviour, Deployment } from "./rollout-pods.ts";
import { Site } from "./rollout-site.ts";

const good: Behaviour = { startMs: tickMs, runMs: Infinity };
const broken: Behaviour = { startMs: tickMs, runMs: 0 };
const hanging: Behaviour = { startMs: Infinity, runMs: Infinity };
const { truth } = new RolloutOracle([]);
const ignore = (): void => {};

/** Starts on v1, with one replica and no spare GPU. */
class Fleet {
  readonly #world: Surroundings = { core, nowMs: 0, store: [], files: new Map(), crashing: new Set() };
  readonly #behaviours = new Map<number, Behaviour>();
  readonly #site: Site | undefined;
  readonly home: Home;
  readonly pods = new Deployment("chat", 1, core, this.#behaviours);
  /** The versions that the pods' cluster has served, and the longest time for which no pod was ready. */
  readonly served: number[] = [];
  outageMs = 0;
  #readyMs = 0;

  constructor(isInWave: boolean) {
    const options = { alias: "prod", loadTicks: 1, capacity: 8, hasWorkload: false };
    this.#site = isInWave ? new Site(this.#world, { ...options, name: "eu" }) : undefined;
    this.home = new Home(this.#world, { ...options, name: "home", sites: isInWave ? ["eu"] : [], hasUploads: false });
    this.home.policy = {
      ...{ name: "p", match: [series], to: "all", alias: "prod", version: 1, changedMs: 0, changedBy: "operator" },
      ...{ keep: 2, autoAbort: true, ...(isInWave && { waves: [{ sites: ["eu"], pauseMs: 0 }] }) },
    };
    Object.assign(this.pods, { deadlineMs: 600_000, isRecreated: true });
    this.publish(good).run(120);
    this.outageMs = 0;
  }

  publish(behaviour: Behaviour): this {
    this.#behaviours.set(this.#behaviours.size + 1, behaviour);
    upload(this.#world, this.#behaviours.size, this.#world.nowMs);
    return this;
  }

  with(fields: Partial<Deployment>): this {
    Object.assign(this.pods, fields);
    return this;
  }

  during(fault: Deployment["fault"], seconds: number): this {
    return this.with({ fault }).run(seconds).with({ fault: undefined });
  }

  choose(version: number, isRollback: boolean): this {
    const choice = { to: versionOf(version), isRollback, whenReady: false, heldAt: undefined };
    this.home.write(core.choose(this.home.state, choice, this.home.operator));
    return this;
  }

  until(isDone: (home: Home) => boolean): this {
    for (let seconds = 0; !isDone(this.home); seconds += 5) assert.ok(this.run(5) && seconds < 900, String(isDone));
    return this;
  }

  run(seconds: number): this {
    const [home, site] = [this.home, this.#site];
    const cluster = site ?? home;
    for (let ms = 0; ms < seconds * 1000; ms += tickMs) {
      const nowMs = (this.#world.nowMs += tickMs);
      this.pods.tick(nowMs, false);
      const rows = this.pods.report(cluster.serving, nowMs, false);
      cluster.reported = { rows, atMs: nowMs };
      for (const each of [home, site]) each?.work();
      home.pass(ignore, ignore);
      site?.receive({ ...home.messageTo("eu"), truth });
      if (site !== undefined) home.receive("eu", site.report(site.pass(ignore, ignore)));
      if (cluster.serving !== (this.served.at(-1) ?? 0)) this.served.push(cluster.serving);
      if (this.pods.pods.some(({ state }) => state === "ready")) this.#readyMs = nowMs;
      this.outageMs = Math.max(this.outageMs, nowMs - this.#readyMs);
    }
    return this;
  }
}

const isRejected = (home: Home): boolean => home.isRejected(2);
const isLifted = (home: Home): boolean => !home.isRejected(2);
const surge = { isRecreated: false };

type Row = readonly [claim: string, happen: (fleet: Fleet) => unknown, served: string, rejected: string];
const rows: readonly Row[] = [
  ["GPU memory that is freed late costs no version", (f) => f.publish(good).during("starts", 300), "1212", ""],
  ["a dependency that is down for 75 s costs no version", (f) => f.publish(good).during("engines", 75), "1212", ""],
  [
    "an outage soon after two rollouts goes back only once",
    (f) => f.publish(good).run(90).publish(good).during("starts", 300),
    "12323",
    "",
  ],
  [
    "engines that always need five starts get their version",
    (f) => f.with({ falseStarts: 4 }).publish(good),
    "1212",
    "",
  ],
  [
    "they also get it beside a surge, where the return starts no engine",
    (f) => f.with({ falseStarts: 4, ...surge }).publish(good),
    "1212",
    "",
  ],
  ["a broken version stays rejected if the previous one starts", (f) => f.publish(broken), "121", "2"],
  ["a later outage does not lift that", (f) => f.publish(broken).run(300).during("engines", 75), "121", "2"],
  [
    "a broken version that meets an outage gets one retry",
    (f) => f.publish(broken).during("starts", 120),
    "12121",
    "2",
  ],
  [
    "it gets no second one, although the previous version crashes again",
    (f) => f.with({ falseStarts: 4 }).publish(broken),
    "12121",
    "2",
  ],
  ["beside a surge it gets one retry", (f) => f.with(surge).publish(broken), "12121", "2"],
  ["a version that has had its deadline there gets none", (f) => f.with(surge).publish(hanging), "121", "2"],
  [
    "a newer version takes the place of that retry",
    (f) => f.with(surge).publish(broken).until(isRejected).publish(good),
    "1213",
    "2",
  ],
  [
    "no retry starts while the previous version keeps crashing",
    (f) => f.publish(good).with({ fault: "starts" }),
    "121",
    "",
  ],
  [
    "nor while its new engines do, beside old ones that serve",
    (f) =>
      f
        .with({ replicas: 8, ...surge })
        .run(90)
        .publish(good)
        .during("starts", 1500),
    "1212",
    "",
  ],
  [
    "an operator's rollback holds, although the previous version crashes",
    (f) => f.publish(good).run(90).choose(1, true).during("starts", 120),
    "121",
    "2",
  ],
  [
    "an operator who confirms the return keeps the rejection",
    (f) => f.publish(good).with({ fault: "starts" }).until(isRejected).choose(1, true).during("starts", 120),
    "121",
    "2",
  ],
  [
    "that also holds once the rejection has been lifted",
    (f) =>
      f.publish(good).with({ fault: "starts" }).until(isRejected).until(isLifted).choose(1, false).during("starts", 60),
    "121",
    "2",
  ],
  [
    "a stored rejection without a doubt is not lifted",
    (f) => {
      f.publish(good).with({ fault: "starts" }).until(isRejected);
      f.home.write({ ...f.home.state, doubt: undefined });
      f.during("starts", 120);
    },
    "121",
    "2",
  ],
];

for (const [claim, happen, served, rejected] of rows)
  test(claim, () => {
    for (const isInWave of [false, true]) {
      const fleet = new Fleet(isInWave);
      happen(fleet);
      const { home, pods } = fleet.run(1200);
      const running = pods.fault === undefined ? pods.readyOn(Number(served.at(-1))) : pods.replicas;
      const found = [fleet.served.join(""), home.state.rejected.map(numberOf).join(""), running];
      assert.deepEqual(found, [served, rejected, pods.replicas], isInWave ? "in a wave" : "at home");
    }
  });

test("the previous version serves again within 90 s of a broken one, whose retry beside a surge stops no engine", () => {
  assert.ok(new Fleet(false).publish(broken).run(1200).outageMs <= 90_000);
  assert.equal(new Fleet(false).with(surge).publish(broken).run(1200).outageMs, 0);
});

test("the wait for a retry ends as failed if the previous version misses its deadline", () => {
  const fleet = new Fleet(false).publish(good).with({ fault: "starts" });
  const states = [fleet.run(300).home.status()?.state, fleet.run(600).home.status()?.state];
  assert.deepEqual(states, ["progressing", "failed"]);
});

test("an operator's retry gets the whole deadline, also in a wave that has not had the version", () => {
  const fleet = new Fleet(true).with({ falseStarts: 4 });
  const { home } = fleet;
  home.write(core.pause(home.state, home.operator));
  fleet.publish(good).run(30);
  home.abort();
  home.write(core.resume(home.state, home.operator));
  home.write(core.retry(home.state, versionOf(2), core.planOf(home.state, home.evaluate().loads), home.operator));
  assert.deepEqual([fleet.run(1200).served, home.serving], [[1, 2], 2]);
});

test("a rollback that waits for its load goes on after the abort of a version that has interrupted it", () => {
  const fleet = new Fleet(false).publish(good).run(300);
  const { home } = fleet;
  home.caches.workers.clear();
  const choice = { to: versionOf(1), isRollback: true, whenReady: true, heldAt: versionOf(2) };
  home.write(core.choose(home.state, choice, home.operator));
  fleet.publish(good).until(({ state }) => numberOf(state.next?.to) === 3);
  home.abort();
  assert.deepEqual([fleet.run(60).served, home.status()?.state], [[1, 2], "failed"]);
  home.caches.addWorker();
  assert.deepEqual(fleet.run(300).served, [1, 2, 1]);
});
