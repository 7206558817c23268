/**
 * The rules of docs/reference/rollouts.md. They are judged from what the operator has set, approved and been told, and from
 * what each cluster serves and caches. None reads the core's state.
 */

import type { Wave } from "../../base/models/rollouts.ts";
import { type SimulatedCluster, tickMs } from "./rollout-cluster.ts";
import type { Home } from "./rollout-home.ts";
import type { HomeTruth, Site } from "./rollout-site.ts";

export class Violation extends Error {}

export function check(condition: boolean, message: string): void {
  if (!condition) throw new Violation(message);
}

/** A rollout whose start the operator was told, with the waves that the policy had then. */
type Rollout = {
  readonly version: number;
  readonly startedMs: number;
  readonly waves: readonly Wave[];
  /** By wave. */
  readonly approved: boolean[];
  readonly servedMs: number[];
};

/** Home cannot know sooner that a site has stopped serving. */
const noticeMs = 10 * tickMs;

export class RolloutOracle {
  truth: HomeTruth = { restores: 0, rejected: new Set(), heldUpTo: undefined, isPaused: false, ungatedUpTo: 0 };
  readonly #sites: readonly Site[];
  readonly #rollouts = new Map<number, Rollout[]>();
  /** Versions that the operator has chosen by hand or promoted past all waves, and the first of the name. */
  readonly #free = new Set<number>();
  /** Chosen by hand. A site takes that for a pardon, even if the choice comes from a backup that predates a rollback. */
  readonly #forgiven = new Set<number>();
  readonly #everRejected = new Set<number>();
  /** Home's workers when each version was uploaded. */
  readonly #workers = new Map<number, readonly string[]>();
  /** By `SITE VERSION`: when the site last served it with a running worker. */
  readonly #servedMs = new Map<string, number>();
  /** By site: its own rollbacks, and those that home has lost in a restore. */
  readonly #own = new Map<string, Set<number>>();
  readonly #lost = new Map<string, Set<number>>();
  readonly #heard = new Map<string, HomeTruth>();
  /** By restored site: the last version and the number of moves at its restore. */
  readonly #held = new Map<string, { readonly published: number; readonly moves: number }>();
  /** Counts the operator's commands and the moves of home's name. */
  #moves = 0;

  constructor(sites: readonly Site[]) {
    this.#sites = sites;
  }

  started(version: number, waves: readonly Wave[], home: SimulatedCluster): void {
    const rollout = {
      version,
      startedMs: home.world.nowMs,
      waves,
      approved: [],
      servedMs: [],
    };
    if (home.serving === 0) this.#free.add(version);
    this.#rollouts.getOrInsertComputed(version, () => []).push(rollout);
    this.#moves++;
  }

  /** `wave`: as the status showed it. Undefined for `--full`. */
  approved(version: number, wave: number | undefined): void {
    if (wave === undefined) this.#free.add(version);
    else for (const { approved } of this.#rollouts.get(version) ?? []) approved[wave - 1] = true;
  }

  rejected(version: number): void {
    this.#everRejected.add(version);
    this.truth = { ...this.truth, rejected: new Set([...this.truth.rejected, version]) };
    this.#moves++;
  }

  chose(version: number): void {
    this.#forgiven.add(version);
    this.#free.add(version);
    this.truth = {
      ...this.truth,
      rejected: new Set([...this.truth.rejected].filter((each) => each !== version)),
      heldUpTo: undefined,
    };
    for (const lost of this.#lost.values()) lost.delete(version);
    this.#moves++;
  }

  ownRollbacks(site: string): Set<number> {
    return this.#own.getOrInsertComputed(site, () => new Set());
  }

  /** A site stores rejections only with a name that they came with. */
  heard(site: string, told: HomeTruth, hasName: boolean): void {
    const truth = hasName ? told : { ...told, rejected: new Set<number>() };
    const last = this.#heard.get(site);
    const lost = this.#lost.getOrInsertComputed(site, () => new Set());
    if (last !== undefined && last.restores !== truth.restores)
      for (const version of last.rejected) if (!this.#forgiven.has(version)) lost.add(version);
    // Once home has an opinion on a version again, that counts.
    for (const version of truth.rejected) lost.delete(version);
    this.#heard.set(site, truth);
  }

  /** Counts a tick for each wave of which a site serves its version. */
  tick(nowMs: number): void {
    for (const { name, serving, caches } of this.#sites)
      if (caches.live.length > 0) this.#servedMs.set(`${name} ${serving}`, nowMs);
    for (const [version, rollouts] of this.#rollouts) {
      const serves = (site: string): boolean =>
        nowMs - (this.#servedMs.get(`${site} ${version}`) ?? -Infinity) <= noticeMs;
      for (const { waves, servedMs } of rollouts)
        for (const [i, { sites }] of waves.entries()) if (sites.some(serves)) servedMs[i] = (servedMs[i] ?? 0) + tickMs;
    }
  }

  uploaded(version: number, workers: readonly string[]): void {
    this.#workers.set(version, workers);
  }

  allow(version: number): void {
    this.#free.add(version);
  }

  isFree(version: number): boolean {
    return this.#free.has(version);
  }

  /** Whether every gate before a cluster's wave was opened for a version. */
  isOpen(cluster: string, version: number): boolean {
    if (this.#free.has(version)) return true;
    return (this.#rollouts.get(version) ?? []).some((rollout) =>
      wavesBefore(rollout, cluster).every(
        ({ pauseMs = Infinity }, i) => rollout.approved[i] === true || (rollout.servedMs[i] ?? -1) >= pauseMs,
      ),
    );
  }

  /** Home has moved its name without a command. `isChosen`: an earlier command has waited for the load. */
  homeMoved(home: Home, from: number, to: number, isChosen: boolean): void {
    const { rejected, heldUpTo = 0, isPaused } = this.truth;
    this.#moves++;
    check(!rejected.has(to), `rule 3: home returns to the rejected v${to}`);
    check(to > heldUpTo || rejected.has(from), `rule 4: after a restore, home moves to v${to} by itself`);
    check(isChosen || !isPaused, `a paused rollout moves home to v${to}`);
    this.truth = { ...this.truth, heldUpTo: undefined };
    // A return needs no load.
    if (to < from && !isChosen) return void this.#free.add(to);
    this.#checkGates(home, from, to);
    const ready = home.caches.readyOn(to);
    const targets = this.#workers.get(to) ?? [];
    // Once a version has been READY, the workers that had it may leave.
    const hadTime = (this.#rollouts.get(to) ?? []).length !== 1 || this.#rollouts.get(to)?.[0]?.waves.length !== 0;
    if (hadTime || isChosen || home.policy === undefined || this.truth.restores > 0) return;
    check(
      home.caches.live.every((id) => ready.includes(id) || !targets.includes(id)),
      `home moves to v${to} before its targets have it`,
    );
  }

  /** Returns a function that makes the oracle forget what the site has learned since. */
  backUpSite(site: string): () => void {
    const own = new Set(this.#own.get(site));
    const lost = new Set(this.#lost.get(site));
    const heard = this.#heard.get(site);
    return () => {
      this.#own.set(site, new Set(own));
      this.#lost.set(site, new Set([...lost].filter((version) => !this.#forgiven.has(version))));
      if (heard === undefined) this.#heard.delete(site);
      else this.#heard.set(site, heard);
    };
  }

  holdSite(site: string, published: number): void {
    this.#held.set(site, { published, moves: this.#moves });
  }

  releaseSite(site: string): void {
    this.#held.delete(site);
  }

  /** `isUpload`: the name is a `main` that follows home's uploads. */
  siteMoved(site: Site, from: number, to: number, isUpload: boolean): void {
    const { name, caches } = site;
    const { rejected, heldUpTo = 0, isPaused, ungatedUpTo } = this.#heard.get(name) ?? this.truth;
    const who = isUpload ? `${name} main` : name;
    const isFromRejected = this.#everRejected.has(from) || this.ownRollbacks(name).has(from);
    const held = this.#held.get(name);
    check(
      held === undefined ||
        isFromRejected ||
        held.moves !== this.#moves ||
        site.world.store.some((each) => each > held.published) ||
        isUpload,
      `rule 4: after its own restore, ${who} moves to v${to} by itself`,
    );
    // The rejection of the restored version ends the hold.
    if (isFromRejected && !isUpload) this.releaseSite(name);
    const isLoaded = caches.hasOnDisk(to) || site.rule === undefined || site.message?.model?.policies.length === 0;
    // The site has no copy to lose, and the version is deleted or was skipped by a return.
    const isGone = (to < from || !site.world.store.includes(from)) && !caches.hasOnDisk(from);
    check(
      isLoaded || isGone || (caches.readyOn(from).length === 0 && isFromRejected),
      `rule 1: ${who} leaves v${from} for v${to}, which it lacks`,
    );
    check(!rejected.has(to) || this.#free.has(to), `rule 3: ${who} moves to the rejected v${to}`);
    check(this.#lost.get(name)?.has(to) !== true, `rule 3: a restore leads ${who} back to the rejected v${to}`);
    check(to > heldUpTo, `rule 4: after a restore, ${who} moves to v${to} by itself`);
    check(!this.ownRollbacks(name).has(to), `rule 6: home undoes the rollback of v${to} at ${who}`);
    if (to < from) return;
    if (!isUpload) {
      check(
        !isPaused || isFromRejected || this.#free.has(to),
        `${who} moves to v${to} although home has paused the name`,
      );
      return this.#checkGates(site, from, to);
    }
    const isReached = [...this.#rollouts.keys(), ...this.#free].some((each) => each >= to && this.isOpen(name, each));
    check(to <= ungatedUpTo || isReached, `${who} serves v${to} before its turn`);
  }

  #checkGates({ name, world }: SimulatedCluster, from: number, to: number): void {
    if (from === 0) return;
    check(this.isOpen(name, to), `${name} serves v${to}, for which a gate before it was not opened`);
    if (this.#free.has(to) || !world.crashing.has(to)) return;
    const hasCrashedBefore = (rollout: Rollout): boolean =>
      wavesBefore(rollout, name).some(({ sites }) =>
        this.#sites.some(
          (site) =>
            sites.includes(site.name) && site.workload !== undefined && site.troubledMs + noticeMs < rollout.startedMs,
        ),
      );
    check(
      !(this.#rollouts.get(to) ?? []).every(hasCrashedBefore),
      `${name} serves v${to}, whose pods crash in an earlier wave`,
    );
  }
}

function wavesBefore({ waves }: Rollout, cluster: string): readonly Wave[] {
  const own = waves.findIndex(({ sites }) => sites.includes(cluster));
  return own < 0 ? waves : waves.slice(0, own);
}
