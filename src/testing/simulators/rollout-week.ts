/**
 * The second history of each seed of the rollout simulator: a fleet with `--auto-abort`, and no operator. It knows which
 * versions are really bad, and adds harmless events that last until just below or beyond each threshold. It judges by
 * what the pods run.
 */

import { Random } from "../../base/random.ts";
import { Adapter } from "./rollout-adapter.ts";
import {
  numberOf,
  type SimulatedCluster,
  type Surroundings,
  series,
  tickMs,
  upload,
  versionOf,
} from "./rollout-cluster.ts";
import type { RolloutCore } from "./rollout-core.ts";
import { Home } from "./rollout-home.ts";
import { check, RolloutOracle } from "./rollout-oracle.ts";
import { type Behaviour, Deployment, deadlineMs } from "./rollout-pods.ts";
import { Site } from "./rollout-site.ts";

const windowTicks = 48;
const episodes = 3;
const settleTicksMax = 300;
const faultTicksMax = 300_000 / tickMs;
/** From a rejection until home can know that an engine of the previous version has crashed. */
const returnTicks = 6;
/** Around the age of a stale report, one and two deadlines, and the silence after which a site is skipped. */
const eventTicks = [1, 5, 7, 11, 13, 14, 29, 31, 59, 62];
const { truth } = new RolloutOracle([]);

type Fleet = {
  readonly cluster: SimulatedCluster;
  readonly production: Deployment;
  /** Another team's, which may stay paused, broken or without nodes for good. */
  readonly bystander: Deployment | undefined;
  isApiDown: boolean;
  isControllerDown: boolean;
  /** Its adapter gets a version for this one of the model, some ticks after the cluster has switched to that. */
  companion?: { readonly version: number; ticks: number } | undefined;
};

export class OrdinaryWeek {
  readonly #random: Random;
  readonly #trace: ((line: string) => void) | undefined;
  readonly #counts: Record<string, number>;
  readonly #world: Surroundings;
  readonly #home: Home;
  readonly #sites: readonly Site[];
  readonly #fleets: readonly Fleet[];
  readonly #behaviours = new Map<number, Behaviour>();
  /** By version: the ticks in which home could see a ready engine beside the one on a broken GPU. */
  readonly #witnessed = new Map<number, number>();
  readonly #everReady = new Set<number>();
  /** By version: when a policy has rejected it. */
  readonly #rejectedMs = new Map<number, number[]>();
  /** Since then, engines of any version crash, so a good one may be rejected once. */
  #passingFaultMs: number | undefined;
  /** By name: the harmless events that are going on. */
  readonly #events = new Map<string, { readonly untilMs: number; readonly end: () => void }>();

  constructor(seed: number, core: RolloutCore, counts: Record<string, number>, trace?: (line: string) => void) {
    const random = new Random(seed);
    this.#random = random;
    this.#trace = trace;
    this.#counts = counts;
    this.#world = { core, nowMs: 0, store: [], files: new Map(), crashing: new Set() };
    const options = (name: string) => ({
      name,
      alias: "prod",
      loadTicks: random.between(1, 3),
      capacity: 8,
      hasWorkload: false,
    });
    this.#sites = Array.from(
      { length: random.pick([0, 0, 1, 1, 2]) },
      (_, i) => new Site(this.#world, options(`s${i}`)),
    );
    const sites = this.#sites.map(({ name }) => name);
    this.#home = new Home(this.#world, { ...options("home"), sites, hasUploads: false });
    const waves = sites
      .slice(0, random.between(0, 2))
      .map((site) => ({ sites: [site], pauseMs: random.between(0, 4) * tickMs }));
    this.#home.policy = {
      ...{ name: "p", match: [series], to: "all", alias: "prod", version: 1, changedMs: 0, changedBy: "operator" },
      ...{ freeAfterMs: 0, autoAbort: true, abortWindowMs: windowTicks * tickMs },
      ...(waves.length > 0 && { waves }),
    };
    const clusters = sites.length > 0 && random.chance(0.3) ? this.#sites : [this.#home, ...this.#sites];
    this.#fleets = clusters.map((cluster) => {
      const production = new Deployment("production", random.pick([1, 1, 2, 3, 8]), core, this.#behaviours);
      production.isRecreated = random.chance(0.3);
      if (random.chance(0.6)) production.adapter = new Adapter();
      const bystander = random.chance(0.4)
        ? new Deployment("bystander", random.pick([1, 3]), core, this.#behaviours)
        : undefined;
      return { cluster, production, bystander, isApiDown: false, isControllerDown: false };
    });
  }

  get nowMs(): number {
    return this.#world.nowMs;
  }

  /** Throws a `Violation`. */
  run(): void {
    const random = this.#random;
    let good = this.#publish("good");
    this.#settleOn(good);
    for (const { bystander } of this.#fleets) {
      const fate = random.pick([
        { isPaused: true },
        { hasLostSecret: true },
        { image: "crashing" },
        { gpus: 0 },
        { replicas: 0 },
      ]);
      Object.assign(bystander ?? {}, fate);
    }
    this.#wait(random.between(2, 14));
    for (let episode = 0; episode < episodes; episode++) {
      const kind = random.pick(["good", "good", "bad", "late"] as const);
      if (random.chance(0.1)) good = this.#shakyEpisode();
      if (random.chance(0.25)) good = this.#passingFaultEpisode();
      if (random.chance(0.3)) this.#badAdapterEpisode(good);
      if (kind === "good") good = this.#goodEpisode();
      else good = kind === "bad" ? this.#badEpisode(good) : this.#lateEpisode(good);
    }
  }

  #goodEpisode(): number {
    const { production } = this.#random.pick(this.#fleets);
    const hasBrokenGpu = production.replicas === 8 && this.#random.chance(0.6);
    if (hasBrokenGpu) this.#note("brokenGpus");
    const version = this.#publish("good");
    this.#disturb(true, () => {
      if (hasBrokenGpu) production.brokenGpu ??= production.pods.find((pod) => pod.version === version)?.gpu;
    });
    if (this.#home.isRejected(version)) this.#retry(version, production);
    // The previous version has crashed on that GPU too. The retry waits for as long as it does.
    else if (this.#rejectedMs.has(version)) this.#repair(production);
    this.#settleOn(version);
    this.#repair(production);
    // Its edits must have proven harmless before the next version can be blamed.
    this.#wait(deadlineMs / tickMs + 4);
    return version;
  }

  /** Two crashes are no failure. Within the window, any further one would be the third. */
  #shakyEpisode(): number {
    const version = this.#publish("good");
    const recover = change(this.#behaviours.get(version) as Behaviour, { startMs: tickMs, falseStarts: 2 });
    this.#note("falseStarts");
    this.#settleOn(version);
    recover();
    this.#wait(windowTicks + 4);
    return version;
  }

  /** Engines of any version crash for up to five minutes, as while a dependency is down or a GPU's memory is being freed. */
  #passingFaultEpisode(): number {
    const random = this.#random;
    const version = this.#publish("good");
    const fault = random.pick(["starts", "engines"] as const);
    this.#wait(random.between(0, 8));
    this.#note("passingFaults", fault);
    this.#passingFaultMs = this.nowMs;
    const ends = this.#fleets.map(({ production }) => change(production, { fault }));
    this.#wait(random.between(1, faultTicksMax));
    for (const end of ends) end();
    const endMs = this.nowMs;
    this.#wait(deadlineMs / tickMs + returnTicks);
    const [rejectedMs] = this.#rejectedMs.get(version) ?? [];
    if (rejectedMs !== undefined) this.#note("doubtedVersions");
    // It has ended before the previous version could meet it, and so cannot be told from a bad version.
    const isUnseen = rejectedMs !== undefined && endMs - rejectedMs < returnTicks * tickMs;
    if (isUnseen && this.#home.isRejected(version)) this.#retry(version, this.#random.pick(this.#fleets).production);
    this.#settleOn(version);
    this.#passingFaultMs = undefined;
    // An engine that has crashed for longer than this world's short deadline would excuse one failure of the next version.
    for (const { production } of this.#fleets)
      production.pods = production.pods.filter(({ restarts }) => restarts === 0);
    this.#wait(windowTicks + 4);
    this.#settleOn(version);
    return version;
  }

  /** Only the adapter goes back, although the abort of the model may still be armed. */
  #badAdapterEpisode(good: number): void {
    const { adapter } = this.#random.pick(this.#fleets).production;
    if (adapter === undefined) return;
    const before = adapter.serving;
    adapter.publish(Infinity);
    this.#note("badAdapters");
    this.#until("the bad adapter is not rejected", () => adapter.serving === before);
    this.#settleOn(good);
  }

  #repair(production: Deployment): void {
    production.pods = production.pods.filter(({ gpu }) => gpu !== production.brokenGpu);
    production.brokenGpu = undefined;
  }

  /** The only engine that tried the version was on a broken GPU. One command undoes that. */
  #retry(version: number, production: Deployment): void {
    const home = this.#home;
    const { core } = this.#world;
    this.#note("retries");
    this.#repair(production);
    // The automatic retry may come first.
    const isLifted = (): boolean => !home.isRejected(version);
    this.#settleOn(home.serving, isLifted);
    if (isLifted()) return;
    home.write(
      core.retry(home.state, versionOf(version), core.planOf(home.state, home.evaluate().loads), home.operator),
    );
  }

  /** One or two bad versions, and perhaps a repaired one close behind. */
  #badEpisode(good: number): number {
    const random = this.#random;
    let last = this.#publish("bad");
    const sequel = random.pick(["none", "bad", "good"] as const);
    if (sequel === "none")
      for (const fleet of this.#fleets) fleet.companion = { version: last, ticks: random.between(0, 4) };
    else {
      this.#wait(random.between(1, 14));
      last = this.#publish(sequel);
    }
    this.#disturb(false);
    if (sequel !== "good") {
      const [first, second] = [last - 1, last];
      // An outage has hidden the verdict on the first, or the return from it. The second then has no working predecessor.
      const lacksBaseline = (): boolean =>
        sequel === "bad" && this.#fleets.some(({ production }) => production.leftFailing.get(first) === second);
      this.#until(`the bad v${last} is not rejected`, () => this.#home.isRejected(second) || lacksBaseline());
      // The return to the first is no trial for a workload that had failed on it, so it may only stop the rollout.
      const isStopped = (): boolean => lacksBaseline() && this.#home.status()?.state === "failed";
      const servesFirst = (): boolean => sequel === "bad" && this.#home.serving === first;
      if (this.#home.isRejected(second)) this.#until(`the bad v${first} stays`, () => !servesFirst() || isStopped());
      if (this.#home.isRejected(second) && !servesFirst()) last = good;
      else {
        this.#note("withoutBaseline");
        last = this.#publish("good");
      }
    }
    for (const fleet of this.#fleets) fleet.companion = undefined;
    this.#settleOn(last);
    // A later good version ends the doubt.
    if (last === good && this.#home.status()?.aborted?.reason?.includes("one more try") === true) {
      const bad = this.#behaviours.size;
      this.#note("retriedBadVersions");
      this.#until(`the bad v${bad} is not rejected again`, () => this.#rejectedMs.get(bad)?.length === 2);
      this.#settleOn(last);
    }
    return last;
  }

  /** All engines begin to crash just before or after the end of the window, which may follow a time without pods. */
  #lateEpisode(good: number): number {
    const home = this.#home;
    const version = this.#publish("good");
    const isRunning = (): boolean =>
      home.serving === version && this.#fleets.some(({ production }) => production.readyOn(version) > 0);
    this.#until(`v${version} never runs`, isRunning);
    const isWithin = this.#random.chance(0.7);
    this.#wait(windowTicks / 2);
    if (this.#random.chance(0.3)) {
      const ends = this.#fleets.map(({ production }) => change(production, { replicas: 0 }));
      this.#wait(windowTicks);
      for (const end of ends) end();
      this.#until(`v${version} never runs again`, isRunning);
    }
    this.#wait(windowTicks / 2 + (isWithin ? -3 : 18));
    const behaviour = this.#behaviours.get(version) as Behaviour;
    const recover = change(behaviour, { runMs: 0 });
    this.#note(isWithin ? "lateFailures" : "failuresAfterWindow");
    if (isWithin) {
      for (const { name, caches, decisions } of [home, ...this.#sites]) {
        const isHeld = decisions.some(({ held }) => held.some((each) => numberOf(each) === good));
        check(isHeld && caches.hasOnDisk(good), `${name} does not keep the last good v${good} cached`);
      }
      this.#world.crashing.add(version);
      this.#until(`the bad v${version} is not rejected late`, () => home.isRejected(version));
    } else {
      this.#wait(deadlineMs / tickMs + 4);
      recover();
      for (const { production } of this.#fleets) production.pods = [];
    }
    this.#settleOn(isWithin ? good : version);
    return isWithin ? good : version;
  }

  #publish(kind: "good" | "bad"): number {
    const version = this.#behaviours.size + 1;
    const sound = { startMs: this.#random.pick([tickMs, 2 * tickMs, deadlineMs - tickMs]), runMs: Infinity };
    const defects = [{ runMs: 0 }, { startMs: Infinity }, { startMs: tickMs, runMs: 5 * tickMs }];
    this.#behaviours.set(version, kind === "good" ? sound : { ...sound, ...this.#random.pick(defects) });
    if (kind === "bad") this.#world.crashing.add(version);
    upload(this.#world, version, this.nowMs);
    this.#note(`${kind}Versions`, JSON.stringify(this.#behaviours.get(version)));
    return version;
  }

  /** A bad version that comes with an edit cannot be told from a bad edit, so only good ones get those. */
  #disturb(withEdits: boolean, eachTick = (): void => {}): void {
    const random = this.#random;
    for (let tick = 0; tick < 16 || this.#events.size > 0; tick++) {
      if (tick < 16 && random.chance(0.15)) {
        const fleet = random.pick(this.#fleets);
        const [name, field, begin] = random.pick(
          this.#harmlessEvents(fleet).filter(([, field]) => withEdits || field !== "image"),
        );
        const key = `${fleet.cluster.name} ${field}`;
        const untilMs = this.nowMs + random.pick(eventTicks) * tickMs;
        if (!this.#events.has(key)) {
          this.#note(name, `at ${fleet.cluster.name} until ${untilMs / 1000} s`);
          const end = begin();
          if (end !== undefined) this.#events.set(key, { untilMs, end });
        }
      }
      this.#tick();
      eachTick();
    }
  }

  /** Each has a name and what it affects, and returns its end. */
  #harmlessEvents(fleet: Fleet): [string, string, () => (() => void) | undefined][] {
    const { production, cluster } = fleet;
    return [
      ["gpuShortages", "gpus", () => change(production, { gpus: production.replicas })],
      ["preemptions", "gpus", () => change(production, { gpus: this.#random.between(0, 1) })],
      ["scalesToZero", "replicas", () => change(production, { replicas: 0 })],
      ["pausedWorkloads", "pause", () => change(production, { isPaused: true })],
      ["failedPulls", "image", () => change(production, { image: "missing" })],
      ["crashingImages", "image", () => change(production, { image: "crashing" })],
      ["apiOutages", "api", () => change(fleet, { isApiDown: true })],
      ["controllerOutages", "controller", () => change(fleet, { isControllerDown: true })],
      ["silentSites", "link", () => (cluster instanceof Site ? change(cluster, { isCut: true }) : undefined)],
      ["reboots", "nodes", () => once(() => production.reboot(this.nowMs))],
      ["rolloutRestarts", "restart", () => once(() => Object.assign(production, { restartedMs: this.nowMs }))],
      ["restartedMasters", "masters", () => once(() => this.#home.elect(this.nowMs + 2 * tickMs))],
    ];
  }

  #settleOn(version: number, isOvertaken = (): boolean => false): void {
    const runsIt = ({ production }: Fleet): boolean =>
      production.pods.length === production.replicas &&
      production.pods.every(
        (pod) =>
          pod.version === version &&
          pod.adapter === (production.adapter?.serving ?? 0) &&
          (pod.gpu === production.brokenGpu || (pod.state === "ready" && this.nowMs - pod.changedMs >= 4 * tickMs)),
      );
    this.#until(
      `the fleet does not end on the good v${version}`,
      () => isOvertaken() || (this.#home.serving === version && this.#fleets.every(runsIt)),
    );
    this.#until(`the wait for v${version} never ends`, () => {
      const { state, judgement } = this.#home.status() ?? {};
      return (
        isOvertaken() || (state !== "progressing" && judgement?.verdict === "good" && judgement.engines.starting === 0)
      );
    });
  }

  #until(violation: string, isDone: () => boolean): void {
    for (let tick = 0; tick < settleTicksMax; tick++) {
      if (isDone()) return;
      this.#tick();
    }
    check(false, `${violation}: ${this.#describe()}`);
  }

  #wait(ticks: number): void {
    for (let tick = 0; tick < ticks; tick++) this.#tick();
  }

  #tick(): void {
    const home = this.#home;
    this.#world.nowMs += tickMs;
    for (const [key, { untilMs, end }] of this.#events) if (untilMs < this.nowMs && this.#events.delete(key)) end();
    for (const fleet of this.#fleets) this.#runPods(fleet);
    for (const cluster of [home, ...this.#sites]) cluster.work();
    const ignore = (): void => {};
    if (home.isLeading) home.pass((before, after) => this.#checkMove(before, after), ignore);
    for (const site of this.#sites) {
      const isConnected = home.isLeading && !site.isCut;
      if (isConnected) site.receive({ ...home.messageTo(site.name), truth });
      const evaluation = site.pass(ignore, ignore);
      if (isConnected) home.receive(site.name, site.report(evaluation));
    }
    this.#trace?.(`${this.nowMs / 1000} s: ${this.#describe()}`);
  }

  #runPods(fleet: Fleet): void {
    const { cluster, production, bystander, isApiDown, isControllerDown, companion } = fleet;
    const { nowMs } = this;
    const { serving } = cluster;
    const all = bystander === undefined ? [production] : [production, bystander];
    if (companion?.version === serving && companion.ticks-- === 0 && production.adapter !== undefined) {
      production.adapter.publish(serving);
      this.#note("adaptersWithTheirModel");
    }
    for (const each of all) each.tick(nowMs, isApiDown);
    if (production.readyOn(serving) > 0) this.#everReady.add(serving);
    if (isControllerDown || !cluster.isLeading) return;
    const reports = all.map((each) => each.report(serving, nowMs, isApiDown));
    cluster.reported = { rows: reports.flatMap((rows) => rows.slice(0, 1)), atMs: nowMs };
    const adapterRow = reports[0]?.[1];
    if (adapterRow !== undefined && production.adapter?.judge(adapterRow, this.#world.core))
      this.#note("adapterReturns");
    const isSeen = !isApiDown && this.#home.isLeading && !(cluster instanceof Site && cluster.isCut);
    const hasStayed = production.pods.some(
      (pod) =>
        pod.version === serving && pod.state === "ready" && pod.restarts === 0 && nowMs - pod.changedMs >= 2 * tickMs,
    );
    if (isSeen && hasStayed) this.#witnessed.set(serving, (this.#witnessed.get(serving) ?? 0) + 1);
  }

  #checkMove(before: Home["state"], after: Home["state"]): void {
    for (const rejection of after.rejected.filter((each) => !before.rejected.includes(each))) {
      const version = numberOf(rejection);
      const timesMs = this.#rejectedMs.getOrInsertComputed(version, () => []);
      check(timesMs.push(this.nowMs) <= 2, `v${version} has had more than one automatic retry`);
      const isLoneCanary =
        this.#fleets.some(({ production }) => production.brokenGpu !== undefined) &&
        (this.#witnessed.get(version) ?? 0) < 2;
      const isExcused = isLoneCanary || timesMs.filter((ms) => ms > (this.#passingFaultMs ?? Infinity)).length === 1;
      check(this.#world.crashing.has(version) || isExcused, `the good v${version} is rejected: ${rejection.reason}`);
      this.#note("rejections");
    }
    const to = numberOf(after.serving);
    check(to >= numberOf(before.serving) || this.#everReady.has(to), `an abort returns to v${to}, which never ran`);
  }

  #note(name: string, detail = ""): void {
    this.#counts[name] = (this.#counts[name] ?? 0) + 1;
    this.#trace?.(`${name} ${detail}`);
  }

  #describe(): string {
    const { state, cause, detail = "", judgement } = this.#home.status() ?? {};
    const pods = this.#fleets.map(
      ({ cluster, production }) =>
        `${cluster.name} [${production.pods.map((pod) => `${pod.version}${production.adapter ? `+${pod.adapter}` : ""}${pod.state[0]}`).join(" ")}]`,
    );
    return `v${this.#home.serving}, ${pods.join(", ")}; ${state} ${cause}, ${judgement?.verdict} ${Object.values(judgement?.engines ?? {})} ${detail}`;
  }
}

/** Returns a function that undoes it. */
function change<T extends object>(target: T, fields: Partial<T>): () => void {
  const before = Object.fromEntries(Object.keys(fields).map((key) => [key, target[key as keyof T]]));
  Object.assign(target, fields);
  return () => void Object.assign(target, before);
}

/** An event without a duration. */
function once(happen: () => void): undefined {
  happen();
}
