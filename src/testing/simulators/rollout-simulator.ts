/**
 * Runs the core of rollouts (master/rollout/) for a home and up to 15 sites, from a seed, in virtual time. A history has
 * four phases: faults and commands; a calm in which everything must converge; a version that crashes its engines; and a
 * rush of versions and new nodes, during which every name must still advance. Stores, links, caches and pods are models.
 * A second history (rollout-week.ts) tests the verdicts on versions.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { mainName } from "../../base/models/aliases.ts";
import type { StoredPolicy } from "../../base/models/policies.ts";
import type { RolloutStatus, Wave } from "../../base/models/rollouts.ts";
import { Random } from "../../base/random.ts";
import { eventsOf } from "../../master/rollout/events.ts";
import {
  type Journal,
  numberOf,
  type SimulatedCluster,
  type Surroundings,
  series,
  tickMs,
  upload,
  versionOf,
} from "./rollout-cluster.ts";
import { type RolloutCore, realCore } from "./rollout-core.ts";
import { Home } from "./rollout-home.ts";
import { check, RolloutOracle, Violation } from "./rollout-oracle.ts";
import { type HomeTruth, Site } from "./rollout-site.ts";
import { OrdinaryWeek } from "./rollout-week.ts";

const faultTicks = 100;
/** Enough for two rollouts through all waves on the slowest links. */
const phaseTicksMax = 400;
/** The 30 s after which `doctor` must fail, and the delay of a report. */
const stalledTicks = 12;

export type RolloutHistory = {
  readonly ticks: number;
  readonly violation: string | undefined;
  readonly counts: Readonly<Record<string, number>>;
};

/** `trace` gets a line for each command, fault and tick. */
export function simulateRollouts(
  seed: number,
  core: RolloutCore = realCore,
  trace?: (line: string) => void,
): RolloutHistory {
  const first = simulateCommands(seed, core, trace);
  if (first.violation !== undefined) return first;
  const { ticks, violation, counts } = simulateWeek(seed, core, trace);
  return { ticks: first.ticks + ticks, violation, counts: { ...first.counts, ...counts } };
}

export function simulateCommands(seed: number, core = realCore, trace?: (line: string) => void): RolloutHistory {
  return new World(seed, core, trace).run();
}

export function simulateWeek(seed: number, core = realCore, trace?: (line: string) => void): RolloutHistory {
  const counts = {};
  const week = new OrdinaryWeek(seed, core, counts, trace);
  const violation = violationOf(() => week.run(), week);
  return { ticks: week.nowMs / tickMs, violation, counts };
}

function violationOf(run: () => void, clock: { readonly nowMs: number }): string | undefined {
  try {
    run();
    return undefined;
  } catch (error) {
    if (!(error instanceof Violation)) throw error;
    return `at ${clock.nowMs / 1000} s: ${error.message}`;
  }
}

class World {
  readonly #random: Random;
  readonly #trace: ((line: string) => void) | undefined;
  readonly #world: Surroundings;
  readonly #home: Home;
  readonly #sites: readonly Site[];
  readonly #driven: readonly Site[];
  readonly #oracle: RolloutOracle;
  readonly #counts: Record<string, number> = {};
  /** Caches hold only one version, and the policy has `--make-room`. */
  readonly #isTight: boolean;
  #published = 0;
  #backup: { readonly journal: Journal; readonly truth: HomeTruth };
  /** As the operator last saw it. */
  #status: RolloutStatus | undefined;
  /** The last choice by hand that waits for its load. */
  #chosen = 0;
  /** Steps that take one tick each, before any other event. */
  readonly #script: (() => unknown)[] = [];
  #progress = { mark: "", ticks: 0 };

  constructor(seed: number, core: RolloutCore, trace: ((line: string) => void) | undefined) {
    this.#trace = trace;
    const random = new Random(seed);
    this.#random = random;
    this.#world = { core, nowMs: 0, store: [], files: new Map(), crashing: new Set() };
    const alias = random.chance(0.25) ? mainName : "prod";
    this.#isTight = random.chance(0.15);
    const hasUploads = alias !== mainName && !this.#isTight && random.chance(0.5);
    const withWorkloads = random.chance(0.6);
    const optionsOf = (name: string, loadTicks: number) => ({
      name,
      alias,
      loadTicks,
      capacity: this.#isTight && random.chance(0.7) ? 1 : 8,
      hasWorkload: withWorkloads && random.chance(0.6),
    });
    const length = random.between(0, random.chance(0.05) ? 15 : 3);
    this.#sites = Array.from({ length }, (_, i) => new Site(this.#world, optionsOf(`s${i}`, random.between(1, 9))));
    this.#driven = random.chance(0.25) ? this.#sites.slice(0, -1) : this.#sites;
    const sites = this.#sites.map(({ name }) => name);
    this.#home = new Home(this.#world, { ...optionsOf("home", random.between(2, 4)), sites, hasUploads });
    this.#oracle = new RolloutOracle(this.#sites);
    this.#home.policy = this.#randomPolicy();
    this.#backup = { journal: this.#home.journal, truth: this.#oracle.truth };
  }

  run(): RolloutHistory {
    const violation = violationOf(() => {
      const events = Object.entries(this.#events()).filter(() => this.#random.chance(0.6));
      for (let tick = 0; tick < faultTicks; tick++) {
        if (this.#script.length === 0 && this.#random.chance(0.1)) this.#publish();
        if (this.#random.chance(0.15)) this.#promote(false);
        if (this.#script.length > 0) this.#script.shift()?.();
        else if (events.length > 0 && this.#random.chance(0.3)) this.#happen(...this.#random.pick(events));
        this.#tick();
      }
      this.#converge();
      this.#crash();
      this.#rush();
    }, this.#world);
    return { ticks: this.#world.nowMs / tickMs, violation, counts: this.#counts };
  }

  #randomPolicy(): StoredPolicy {
    const random = this.#random;
    const names = this.#driven.map(({ name }) => name);
    const sites = [...names];
    if (random.chance(0.3)) names.reverse();
    const waves: Wave[] = [];
    while (names.length > 0 && waves.length < 3 && random.chance(0.6)) {
      const own = names.splice(0, random.between(1, 2));
      waves.push(random.chance(0.5) ? { sites: own } : { sites: own, pauseMs: random.between(0, 20) * tickMs });
    }
    return {
      ...{
        name: "p",
        match: [series],
        to: "all",
        alias: this.#home.alias,
        sites,
        version: 1,
        changedMs: 0,
        changedBy: "operator",
      },
      keep: this.#isTight ? 1 : random.between(1, 2),
      makeRoom: this.#isTight,
      autoAbort: random.chance(0.5),
      ...(waves.length > 0 && { waves }),
      ...(random.chance(0.4) && { waitForSitesMs: 12 * tickMs }),
    };
  }

  #happen(name: string, event: () => unknown): void {
    try {
      if (event() === false) return;
      this.#counts[name] = (this.#counts[name] ?? 0) + 1;
      if (!name.endsWith("itches")) this.#trace?.(name === "edits" ? JSON.stringify(this.#home.policy) : name);
    } catch (error) {
      // A command that has nothing to act on.
      if (!isHeadpondError(error, "not-found", "invalid")) throw error;
    }
  }

  /** Each returns false if it did not apply. */
  #events(): Record<string, () => unknown> {
    const random = this.#random;
    const home = this.#home;
    const oracle = this.#oracle;
    const { core, store, crashing } = this.#world;
    const cluster = (): SimulatedCluster =>
      this.#sites.length === 0 || random.chance(0.4) ? home : this.#troubledSite();
    const atSite = (event: (site: Site) => unknown) => (): unknown =>
      this.#sites.length > 0 && event(this.#troubledSite());
    return {
      failures: () => cluster().unloadable.add(this.#publish()),
      crashes: () => crashing.add(this.#publish()),
      deletions: () => store.splice(-random.between(1, 3), 1),
      prunes: () => this.#prune(),
      edits: () => (home.policy = this.#randomPolicy()),
      // Without its policy, `main` is the latest upload by design.
      removals: () => home.alias !== mainName && random.chance(0.5) && !(home.policy = undefined),
      cuts: atSite((site) => Object.assign(site, { isCut: random.chance(0.5), down: [], up: [] })),
      delays: atSite((site) => (site.delayTicks = random.between(0, 3))),
      outages: atSite((site) => Object.assign(site.caches, { areDown: random.chance(0.5) })),
      joins: () => cluster().caches.addWorker(),
      departures: ({ caches } = cluster()) => caches.workers.delete(random.pick(caches.live)),
      elections: () => cluster().elect(this.#world.nowMs + random.between(0, 2) * tickMs),
      rollbacks: () => this.#choose(numberOf(this.#status?.previous), true),
      choices: () => store.length > 0 && random.chance(0.4) && this.#choose(random.pick(store), false),
      aborts: () => this.#abort(),
      fullPromotions: () => random.chance(0.3) && this.#promote(true),
      pauses: () => {
        if (random.chance(0.5)) return this.#resume();
        home.write(core.pause(home.state, home.operator));
        oracle.truth = { ...oracle.truth, isPaused: true };
      },
      siteRollbacks: atSite((site) => {
        const to = site.status()?.previous;
        if (to === undefined || site.caches.readyOn(numberOf(to)).length === 0) return false;
        oracle.ownRollbacks(site.name).add(site.serving);
        const choice = { to, isRollback: true, whenReady: false, heldAt: undefined };
        site.write(core.choose(site.state, choice, { ...home.operator, epoch: site.restore?.epoch }));
        return oracle.releaseSite(site.name);
      }),
      siteBackups: atSite((site) => {
        const { journal, message } = site;
        const revertOracle = oracle.backUpSite(site.name);
        site.revert = () => {
          Object.assign(site, { journal, message, down: [], up: [] });
          revertOracle();
        };
      }),
      siteRestores: atSite((site) => {
        if (site.revert === undefined) return false;
        site.revert();
        site.restore = this.#restoreNow();
        return oracle.holdSite(site.name, this.#published);
      }),
      backups: () => this.#backUp(),
      lostRollbacks: () => {
        const idle = (ticks: number) => Array.from({ length: ticks }, () => () => {});
        const rollBack = () => this.#choose(numberOf(this.#status?.previous), true);
        return (
          random.chance(0.3) &&
          this.#script.push(
            () => this.#backUp(),
            rollBack,
            ...idle(4),
            () => this.#restore(),
            ...idle(2),
            () => this.#resume(),
            ...idle(4),
          )
        );
      },
      restores: () => random.chance(0.4) && this.#restore(),
    };
  }

  #backUp(): void {
    this.#backup = { journal: this.#home.journal, truth: this.#oracle.truth };
  }

  #restore(): void {
    const { restores, ungatedUpTo } = this.#oracle.truth;
    this.#oracle.truth = { ...this.#backup.truth, restores: restores + 1, heldUpTo: this.#published, ungatedUpTo };
    Object.assign(this.#home, { journal: this.#backup.journal, restore: this.#restoreNow() });
    this.#status = undefined;
    this.#home.elect(this.#world.nowMs);
  }

  #troubledSite(): Site {
    return Object.assign(this.#random.pick(this.#sites), { troubledMs: this.#world.nowMs });
  }

  #restoreNow(): SimulatedCluster["restore"] {
    const { nowMs } = this.#world;
    return { epoch: `restore at ${nowMs}`, sinceMs: nowMs, sinceWallMs: nowMs + 1 };
  }

  #publish(): number {
    const { nowMs } = this.#world;
    // Uploads come before the other events of a tick, and the calm begins after the last.
    const modifiedMs = nowMs + (nowMs >= faultTicks * tickMs ? 2 : 0);
    upload(this.#world, ++this.#published, modifiedMs);
    this.#oracle.uploaded(this.#published, this.#home.caches.live);
    return this.#published;
  }

  #promote(isFull: boolean): void {
    const home = this.#home;
    const { rollingOut, wave } = home.status() ?? {};
    this.#happen("promotions", () => {
      home.write(this.#world.core.promote(home.state, isFull, home.operator));
      this.#oracle.approved(numberOf(rollingOut), isFull ? undefined : wave);
    });
  }

  #resume(): void {
    this.#home.write(this.#world.core.resume(this.#home.state, this.#home.operator));
    this.#oracle.truth = { ...this.#oracle.truth, isPaused: false, heldUpTo: undefined };
  }

  #abort(): void {
    const version = numberOf(this.#home.status()?.rollingOut);
    const { serving } = this.#home;
    // A return to the last good version also rejects those that were served since.
    this.#notify(this.#home.abort());
    this.#oracle.rejected(version);
    check(this.#home.serving !== version, `home still serves v${version} after its abort`);
    if (this.#home.serving !== serving) this.#oracle.chose(this.#home.serving);
  }

  #choose(version: number, isRollback: boolean): boolean {
    const home = this.#home;
    const { core, store } = this.#world;
    if (!store.includes(version)) return false;
    if (isRollback && version !== home.serving) this.#oracle.rejected(home.serving);
    // The sites that the policy leaves out follow a choice at once, and so reach the served version first.
    this.#oracle.allow(home.serving);
    this.#oracle.chose(version);
    this.#chosen = version;
    // With one version per cache, a choice can never be loaded beside the served one.
    const whenReady = !this.#isTight && this.#random.chance(0.5);
    const choice = { to: versionOf(version), isRollback, whenReady, heldAt: versionOf(store.at(-1) ?? 0) };
    this.#notify(home.write(core.choose(home.state, choice, home.operator)));
    return true;
  }

  #prune(): boolean {
    const { store } = this.#world;
    const pruned = this.#home.isLeading ? this.#home.prunable() : [];
    for (const version of pruned) {
      const user = [this.#home, ...this.#sites.filter((site) => this.#isInTouch(site))].find(
        ({ serving }) => serving === version,
      );
      check(user === undefined, `prune deletes v${version}, which ${user?.name} serves`);
      store.splice(store.indexOf(version), 1);
    }
    return pruned.length > 0;
  }

  /** Whether home has the site's latest report. */
  #isInTouch({ isCut, delayTicks, troubledMs }: Site): boolean {
    const quietMs = this.#world.nowMs - Math.max(troubledMs, this.#home.electionEndMs);
    return !isCut && delayTicks === 0 && quietMs > 3 * tickMs;
  }

  /** Faults end, and a sound version is published. A restore or a site's rollback must not need more than that. */
  #converge(): void {
    const home = this.#home;
    for (const { caches } of [home, ...this.#sites]) {
      if (caches.workers.size === 0) caches.addWorker();
      caches.areDown = false;
    }
    for (const site of this.#sites) site.isCut = false;
    home.policy ??= this.#randomPolicy();
    if (this.#oracle.truth.isPaused) this.#resume();
    const version = this.#publish();
    this.#runUntil(
      `no convergence on v${version}`,
      () => this.#lagging(version),
      () => {},
    );
  }

  #lagging(version: number): string | undefined {
    const home = this.#home;
    const cluster =
      [home, ...this.#driven].find(
        ({ serving, workload }) => serving !== version || (workload?.running ?? version) !== version,
      ) ?? this.#driven.find(({ main }) => home.hasUploads && main !== version);
    if (cluster !== undefined) return `${cluster.name} serves v${cluster.serving}`;
    return this.#status?.state === "complete" || this.#driven.length < this.#sites.length
      ? undefined
      : "it is not complete";
  }

  /** With `--auto-abort`, and no command but approvals, a crashing version is rejected and all pods return. */
  #crash(): void {
    const home = this.#home;
    if ([home, ...this.#driven].every(({ workload }) => workload === undefined)) return;
    const good = home.serving;
    home.policy = { ...this.#randomPolicy(), autoAbort: true };
    const version = this.#publish();
    this.#world.crashing.add(version);
    const isOpen = () => (this.#oracle.truth.rejected.has(version) ? this.#lagging(good) : "it is not rejected");
    this.#runUntil(`the crashing v${version} does not stop itself`, isOpen, () => this.#prune());
    this.#counts["autoAborts"] = 1;
  }

  /** A version and a node in every tick, which is faster than any load. One site may have no workers at all. */
  #rush(): void {
    const home = this.#home;
    const start = this.#published;
    if (this.#sites.length > 0 && this.#random.chance(0.3)) this.#troubledSite().caches.workers.clear();
    const running = this.#driven.filter(({ caches }) => caches.live.length > 0);
    const lagging = (): SimulatedCluster | undefined =>
      [home, ...running].find(({ serving }) => serving <= start) ??
      running.find(({ main }) => home.hasUploads && main <= start);
    this.#runUntil(
      `rule 2: a name never leaves v${start} while versions and nodes keep coming`,
      () => lagging()?.name,
      () => {
        this.#publish();
        home.caches.addWorker();
        if (home.caches.workers.size > 8) home.caches.workers.delete(home.caches.live[1] as string);
      },
    );
  }

  #runUntil(violation: string, whatIsOpen: () => string | undefined, eachTick: () => void): void {
    for (let tick = 0; tick < phaseTicksMax && whatIsOpen() !== undefined; tick++) {
      eachTick();
      if (this.#status?.state === "awaiting-promotion") this.#promote(false);
      this.#tick();
    }
    check(whatIsOpen() === undefined, `${violation}: ${whatIsOpen()}; ${this.#status?.state}: ${this.#status?.reason}`);
  }

  #tick(): void {
    const home = this.#home;
    const oracle = this.#oracle;
    this.#world.nowMs += tickMs;
    if (home.policy?.waves === undefined || home.serving === 0)
      oracle.truth = { ...oracle.truth, ungatedUpTo: this.#published };
    home.work();
    if (home.isLeading) this.#passAtHome();
    for (const site of this.#sites) {
      site.work();
      if (site.isCut || site.caches.live.length === 0) site.troubledMs = this.#world.nowMs;
      if (site.isLeading) this.#passAtSite(site);
    }
    oracle.tick(this.#world.nowMs);
    if (home.isLeading) this.#status = home.status();
    this.#trace?.(this.#describe());
    if (home.isLeading) this.#checkStatus();
  }

  #describe(): string {
    const clusters = [this.#home, ...this.#sites].map((cluster) => {
      const { name, serving, state, caches } = cluster;
      const main = numberOf(cluster.stateOf(mainName).serving);
      const cached = [...new Set([...caches.workers.values()].flatMap((cache) => [...cache.keys()]))];
      return `${name} ${serving}>${numberOf(state.next?.to)} main ${main} [${cached.join(" ")}]`;
    });
    return `${this.#world.nowMs / 1000} s, v${this.#published}: ${clusters.join(", ")}; ${this.#status?.state}: ${this.#status?.reason}`;
  }

  #passAtHome(): void {
    const home = this.#home;
    home.pass(
      (before, after) => {
        this.#notify(eventsOf(before, after));
        const from = numberOf(before.serving);
        const to = numberOf(after.serving);
        if (from === to || after.name !== home.alias) return;
        // A rollout may start and end in one step.
        if (before.next === undefined || numberOf(before.next.to) !== to)
          this.#oracle.started(to, to < from ? [] : (home.policy?.waves ?? []), home);
        this.#happen("switches", () =>
          this.#oracle.homeMoved(home, from, to, to === this.#chosen || before.next?.by === "operator"),
        );
      },
      (version, newest) => this.#checkFreed(home, version, newest),
    );
  }

  /** The operator learns of starts and of rejections as a webhook does. */
  #notify(events: ReturnType<typeof eventsOf>): void {
    for (const { event, version } of events) {
      if (event === "started") this.#oracle.started(numberOf(version), this.#home.policy?.waves ?? [], this.#home);
      if (event === "rejected") this.#oracle.rejected(numberOf(version));
    }
  }

  #passAtSite(site: Site): void {
    const home = this.#home;
    const isConnected = home.isLeading && !site.isCut;
    if (isConnected) site.down.push({ ...home.messageTo(site.name), truth: this.#oracle.truth });
    for (const message of site.down.splice(0, Math.max(0, site.down.length - site.delayTicks))) site.receive(message);
    const { model, truth } = site.message ?? {};
    const hasName = (model?.mainAlias ?? model?.aliases[0]) !== undefined;
    if (truth !== undefined) this.#oracle.heard(site.name, truth, hasName);
    const evaluation = site.pass(
      (before, after) => {
        const from = numberOf(before.serving);
        const to = numberOf(after.serving);
        if (from === to || to === 0) return;
        const isUpload = after.name !== site.alias;
        this.#happen(isUpload ? "mainSwitches" : "siteSwitches", () =>
          this.#oracle.siteMoved(site, from, to, isUpload),
        );
        const isByPolicy =
          to > from && !isUpload && site.message?.truth.rejected.has(from) !== true && !this.#oracle.isFree(to);
        check(
          this.#driven.includes(site) || !isByPolicy || this.#oracle.truth.restores > 0,
          `the policy moves ${site.name}, which it leaves out`,
        );
      },
      (version, newest) => this.#checkFreed(site, version, newest),
    );
    if (isConnected) site.up.push(site.report(evaluation));
    for (const report of site.up.splice(0, Math.max(0, site.up.length - site.delayTicks)))
      home.receive(site.name, report);
  }

  #checkFreed({ name, serving }: SimulatedCluster, version: number, newest: number): void {
    if (version !== serving) return;
    this.#happen("evictions", () => {});
    check(
      this.#oracle.isOpen(name, newest),
      `${name} frees the served v${version} for v${newest}, which waits at a gate`,
    );
  }

  /** No false all-clear, and no silent wait. */
  #checkStatus(): void {
    const home = this.#home;
    const status = this.#status;
    if (status === undefined) return;
    const isComplete = status.state === "complete" && home.policy !== undefined && home.serving > 0;
    const known = this.#driven.filter(
      (site) => this.#isInTouch(site) && site.caches.live.length > 0 && site.serving > 0,
    );
    for (const { name, serving } of known) {
      const row = status.rows.find(({ site }) => site === name);
      check(
        numberOf(row?.serving) === serving,
        `home says that ${name} serves v${numberOf(row?.serving)}, not v${serving}`,
      );
      check(
        row?.isRejected === true || !this.#oracle.truth.rejected.has(serving),
        `home hides that ${name} serves a rejected version`,
      );
    }
    for (const { name, serving, workload } of isComplete ? [home, ...known] : []) {
      check(
        serving === home.serving,
        `a rollout is complete while ${name} serves v${serving}: ${status.rows.find(({ site }) => site === name)?.reason}`,
      );
      check(
        (workload?.running ?? serving) === serving,
        `a rollout is complete while the pods of ${name} run v${workload?.running}`,
      );
    }
    for (const { site, state, serving } of isComplete ? status.rows : []) {
      const isBehind =
        serving !== undefined && numberOf(serving) !== home.serving && this.#driven.some(({ name }) => name === site);
      check(
        state !== "current" || !isBehind,
        `a rollout is complete, and calls ${site} current at v${numberOf(serving)}`,
      );
    }
    const all = [home, ...this.#sites];
    const mark = JSON.stringify([
      status.state,
      status.next,
      status.pauseLeftMs,
      all.map(({ serving, caches }) => [serving, caches.progress, caches.live.length]),
      this.#sites.map(({ isCut }) => isCut),
    ]);
    const isOpen = status.state === "progressing" || status.state === "failed";
    const isStill = isOpen && mark === this.#progress.mark && !all.some(({ isStartingPods }) => isStartingPods);
    this.#progress = { mark, ticks: isStill ? this.#progress.ticks + 1 : 0 };
    const isQuiet = [home.electionEndMs, ...this.#sites.map(({ electionEndMs }) => electionEndMs)].every(
      (ms) => ms + stalledTicks * tickMs < this.#world.nowMs,
    );
    if (this.#progress.ticks < stalledTicks || !isQuiet) return;
    this.#happen("stalls", () =>
      check(home.doctorFails(status), `doctor passes while a rollout makes no progress: ${status.reason}`),
    );
  }
}
