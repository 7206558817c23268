/**
 * Lasting faults that leave every process running, each with what the cluster must make of it. One is injected into a
 * cluster at rest, so that the outcome has a single cause.
 */

import { formatCount } from "../../base/units.ts";
import type { Machine } from "./master-simulator-machine.ts";
import { Violation } from "./master-simulator-oracle.ts";
import { noProgressMs, type ProgressWatch } from "./master-simulator-progress.ts";
import type { SimNetwork } from "./sim-network.ts";

export type Journal = "raft" | "shared";

type Stage = { readonly network: SimNetwork; readonly machines: readonly Machine[]; readonly untilMs: number };

type Sickness = {
  readonly strikes: "leader" | "standby" | "standbys" | "all";
  readonly inject: (machine: Machine, stage: Stage) => void;
  /** `fast`: as if nothing were wrong. */
  readonly changes: "fast" | "slow" | "none";
  /** Absent: either. */
  readonly leader?: "stays" | "moves";
  /** What `doctor` must say of each struck master. With `problem`, it must not be ready. */
  readonly finding?: "warning" | "problem";
  readonly only?: Journal;
};

const slow =
  (slowMs: number) =>
  ({ troubles, storeTroubles }: Machine): void => {
    troubles.slowMs = slowMs;
    storeTroubles.slowMs = slowMs;
  };
const hang = ({ troubles }: Machine, { untilMs }: Stage): void => void (troubles.hungUntilMs = untilMs);
const fill = ({ troubles }: Machine): void => void (troubles.isStateFull = true);
const cutStore = ({ storeTroubles }: Machine, { untilMs }: Stage): void => void (storeTroubles.downUntilMs = untilMs);
const links =
  (trouble: (network: SimNetwork, own: string, other: string) => void) =>
  ({ host }: Machine, { network, machines }: Stage): void => {
    for (const other of machines) if (other.host !== host) trouble(network, host, other.host);
  };
const narrowOut = links(({ troubles }, own, other) => troubles.narrow.add(`${own}>${other}`));
const narrowIn = links(({ troubles }, own, other) => troubles.narrow.add(`${other}>${own}`));
const refuse = links((network, own, other) => network.refuse(own, other));

const moves = { strikes: "leader", changes: "fast", leader: "moves" } as const;
const ignored = { strikes: "standby", changes: "fast", leader: "stays" } as const;

export const sicknesses = {
  "a slow leader": { ...moves, inject: slow(400), finding: "warning" },
  "a slow standby": { ...ignored, inject: slow(400) },
  "slow storage under all": {
    strikes: "all",
    inject: slow(1200),
    changes: "slow",
    leader: "stays",
    finding: "warning",
  },
  "a store that takes longer than its timeout": {
    strikes: "all",
    inject: slow(6000),
    changes: "slow",
    leader: "stays",
    only: "shared",
  },
  "a leader with a hung disk": { ...moves, inject: hang, finding: "problem" },
  "a standby with a hung disk": { ...ignored, inject: hang, finding: "problem" },
  "a majority with hung disks": {
    strikes: "standbys",
    inject: hang,
    changes: "none",
    finding: "problem",
    only: "raft",
  },
  "a leader with a full disk": { ...moves, inject: fill, finding: "problem" },
  // Each master finds out at its own next flush, and may be handed leadership until then.
  "full disks under all": { strikes: "all", inject: fill, changes: "fast", finding: "problem" },
  "a leader that loses large packets": { ...moves, inject: narrowOut, finding: "warning", only: "raft" },
  "a standby that gets no large packets": { ...ignored, inject: narrowIn, finding: "problem", only: "raft" },
  "lost large packets between all": { strikes: "all", inject: narrowOut, changes: "none", only: "raft" },
  "a live leader that refuses the others": { ...moves, inject: refuse, only: "raft" },
  "a standby that the others refuse": { ...ignored, inject: refuse, only: "raft" },
  "a standby without the store": { ...ignored, inject: cutStore, finding: "problem", only: "shared" },
  "no store for any master": { strikes: "all", inject: cutStore, changes: "none", only: "shared" },
} satisfies Record<string, Sickness>;
export type SicknessName = keyof typeof sicknesses;

/** Time to notice a fault and to settle. */
const settleMs = 25_000;
/** Well above a healthy change, and below one slow flush. */
const fastMs = 200;

export function sicknessesOf(journal: Journal): SicknessName[] {
  return Object.entries<Sickness>(sicknesses).flatMap(([name, { only = journal }]) =>
    only === journal ? (name as SicknessName) : [],
  );
}

export type Handover = { readonly from: string; readonly to: string };

export type SickCluster = {
  readonly network: SimNetwork;
  /** The members. */
  readonly machines: readonly Machine[];
  readonly leader: Machine;
  readonly progress: ProgressWatch;
  /** Grows while the cluster runs. */
  readonly handovers: readonly Handover[];
  readonly run: (untilMs: number) => Promise<void>;
};

/** Injects the fault, lets it last, and throws a `Violation` unless the outcome is the right one. */
export async function endureSickness(name: SicknessName, cluster: SickCluster): Promise<void> {
  const { network, machines, leader, progress } = cluster;
  const { strikes, inject, changes, leader: expected, finding }: Sickness = sicknesses[name];
  const standbys = machines.filter((machine) => machine !== leader);
  const struck = { leader: [leader], standby: standbys.slice(0, 1), standbys, all: machines }[strikes];
  const termOf = (): number => Math.max(...machines.map(({ journal }) => journal?.status().term ?? 0));
  const firstTerm = termOf();
  const earlierHandovers = cluster.handovers.length;
  const endMs = network.world.nowMs + (changes === "none" ? noProgressMs + 5000 : settleMs);
  network.world.note(`from now on: ${name}`);
  for (const machine of machines) machine.lastTroubleMs = Number.POSITIVE_INFINITY;
  for (const machine of struck) inject(machine, { network, machines, untilMs: endMs + 1 });
  await cluster.run(endMs);

  const findings = progress.findings() ?? [];
  const fail = (what: string): never => {
    throw new Violation(`with ${name}, ${what}; doctor says ${JSON.stringify(findings)}`);
  };
  const { stalledMs, latencyMs } = progress;
  if (changes === "none" && progress.demands === 0) fail("changes go on, so the fault has tested nothing");
  if (changes !== "none" && stalledMs > (changes === "fast" ? 1000 : 15_000)) fail(`no change for ${stalledMs} ms`);
  if (changes === "fast" && latencyMs > fastMs) fail(`a change takes ${latencyMs} ms`);
  const elections = termOf() - firstTerm;
  if (expected === "stays" && elections > 0) fail(`there were ${formatCount(elections, "election")}`);
  if (expected === "moves" && leader.journal?.role === "leader") fail(`${leader.id} still leads`);
  // Each costs the term that its target has lost, and one to find a leader again.
  if (elections - 2 * countRetries(cluster.handovers.slice(earlierHandovers)) > 2 * machines.length) {
    fail(`leadership does not settle: ${formatCount(elections, "election")}`);
  }
  // Standbys of a shared journal write too rarely to know so soon that they are slow.
  const named = strikes === "all" && finding === "warning" ? [leader] : struck;
  for (const { id, life } of finding === undefined ? [] : named) {
    if (!findings.some(({ check, state }) => check === `master ${id}` && state === finding)) fail(`${id} is not named`);
    const notReady = life?.master.notReady;
    if ((notReady === undefined) === (finding === "problem")) fail(`${id} is ${notReady ?? "ready"}`);
  }
  for (const { id, life } of changes === "none" ? [] : machines.filter((machine) => !struck.includes(machine))) {
    if (life?.master.notReady !== undefined) fail(`${id} is healthy, but not ready: ${life.master.notReady}`);
  }
}

/** A member that has only lost its election rightly gets another chance, because it may be the healthy one. */
function countRetries(handovers: readonly Handover[]): number {
  return handovers.filter(({ to }, index) => {
    const before = handovers.slice(0, index);
    return before.some((each) => each.to === to) && !before.some(({ from }) => from === to);
  }).length;
}
