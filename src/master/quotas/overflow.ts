/**
 * Keeps what pins and aliases protect within their teams' quotas. It finds the copies beyond a quota (excess.ts), and
 * tells pins/protection.ts of those that no other team or administrator protects for the same reason.
 */

import type { SizedFile } from "../../base/auth/quotas.ts";
import { type FileVersionId, parseFileVersionId, type WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import type { Logger } from "../../io/logger.ts";
import { namesMax } from "../../namespace/contents.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { OverQuota, Protection } from "../pins/protection.ts";
import type { PinReconciler } from "../pins/reconciler.ts";
import type { Claim } from "../state/team-space.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";
import { excessOf, splitAt } from "./excess.ts";
import type { AliasClaims } from "./team-aliases.ts";
import type { TeamPins } from "./team-pins.ts";

export type OverflowDependencies = {
  readonly namespace: Pick<Namespace, "places">;
  readonly blockMap: Pick<BlockMap, "holders">;
  readonly protection: Pick<Protection, "setOverQuota">;
  readonly reconciler: Pick<PinReconciler, "check">;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
  readonly logger: Logger;
};

type Accounts = {
  /** Those that have a quota, with its size on each worker. */
  readonly teams: ReadonlyMap<string, (worker: WorkerId) => number | undefined>;
  /** A team's leases, loads, policies and replicas. */
  readonly firmOf: (team: string) => readonly Claim[];
  readonly pins: Pick<TeamPins, "claims" | "holdersOf">;
  readonly aliases: AliasClaims;
};

/** By worker. */
export type Excess = ReadonlyMap<WorkerId, ReadonlyMap<FileVersionId, SizedFile>>;

/** Returns the excess of each team that has some. `before` is the previous result. */
export async function applyQuotas(
  deps: OverflowDependencies,
  accounts: Accounts,
  before: ReadonlyMap<string, Excess>,
  signal: AbortSignal,
): Promise<ReadonlyMap<string, Excess>> {
  const excesses = new Map<string, Excess>();
  const pins = Map.groupBy(accounts.pins.claims, ({ team }) => team);
  const aliases = Map.groupBy(accounts.aliases.claims, ({ team }) => team);
  for (const team of accounts.teams.keys()) {
    const excess = await excessOfTeam(deps, accounts, {
      team,
      pins: pins.get(team) ?? [],
      own: aliases.get(team) ?? [],
    });
    if (excess.size === 0) continue;
    excesses.set(team, excess);
    if (!before.has(team)) deps.logger.warn("a team has outgrown its quota; its newest files are evictable", { team });
  }
  const overQuota = await unprotected(deps, accounts, excesses);
  signal.throwIfAborted();
  deps.reconciler.check(deps.protection.setOverQuota(overQuota));
  return excesses;
}

async function excessOfTeam(
  { blockMap, slices }: OverflowDependencies,
  accounts: Accounts,
  {
    team,
    pins,
    own,
  }: { readonly team: string; readonly pins: Accounts["pins"]["claims"]; readonly own: AliasClaims["claims"] },
) {
  const parts = pins.map(({ files, bytes = 0 }) => splitAt(files, bytes));
  const { firm: firmAliases = [], growing: aliases = [] } = Object.groupBy(own, ({ isFirm }) =>
    isFirm ? "firm" : "growing",
  );
  const byWorker = async (files: readonly SizedFile[]): Promise<Map<WorkerId, SizedFile[]>> => {
    const cached = new Map<WorkerId, SizedFile[]>();
    for (const file of files) {
      await slices.pauseIfDue();
      const { inodeId, contentVersion } = parseFileVersionId(file.id);
      for (const worker of blockMap.holders(inodeId, contentVersion)) appendTo(cached, worker, file);
    }
    return cached;
  };
  const admitted = await byWorker([...parts.flatMap(([first]) => first), ...firmAliases.flatMap(({ files }) => files)]);
  const growing = await byWorker([
    ...aliases.flatMap(({ files }) => files),
    ...parts.flatMap(([, later]) => later).sort((a, b) => a.modifiedMs - b.modifiedMs),
    ...pins.flatMap(({ overwritten }) => overwritten.toReversed()),
  ]);
  // A team's policy also counts the versions that only its aliases retain.
  const aliased = new Set(aliases.map(({ version }) => version));
  const others = accounts.firmOf(team).filter((claim) => !(claim.kind === "policy" && aliased.has(claim.path)));
  const firm = Map.groupBy(others, ({ worker }) => worker);
  const excess = new Map<WorkerId, Map<FileVersionId, SizedFile>>();
  for (const [worker, files] of growing) {
    await slices.pauseIfDue();
    const claims = [...(firm.get(worker) ?? []), ...(firm.get(undefined) ?? [])];
    const firmFiles = [...(admitted.get(worker) ?? []), ...claims.flatMap(({ filesOn }) => filesOn(worker))];
    const beyond = excessOf(firmFiles, files, accounts.teams.get(team)?.(worker) ?? Number.POSITIVE_INFINITY);
    if (beyond.length > 0) excess.set(worker, new Map(beyond.map((file) => [file.id, file])));
  }
  return excess;
}

/** A reason ends only if the copy is beyond the quota of everybody who gives it. */
async function unprotected(
  { namespace, slices }: OverflowDependencies,
  { pins, aliases }: Accounts,
  excesses: ReadonlyMap<string, Excess>,
): Promise<OverQuota> {
  const aliasTeams = new Map<FileVersionId, string[]>();
  for (const { team, files } of aliases.claims) for (const { id } of files) appendTo(aliasTeams, id, team);
  const pinTeams = new Map<FileVersionId, (string | undefined)[]>();
  const findPinTeams = (id: FileVersionId): (string | undefined)[] => {
    const places = namespace.places(id, namesMax);
    return places.length === namesMax ? [undefined] : [...new Set(places.flatMap(({ path }) => pins.holdersOf(path)))];
  };
  const overQuota = { pin: new Map<FileVersionId, Set<WorkerId>>(), policy: new Map<FileVersionId, Set<WorkerId>>() };
  for (const [worker, files] of [...excesses.values()].flatMap((excess) => [...excess])) {
    for (const id of files.keys()) {
      await slices.pauseIfDue();
      const isBeyond = (team: string | undefined): boolean =>
        team !== undefined && excesses.get(team)?.get(worker)?.has(id) === true;
      if (pinTeams.getOrInsertComputed(id, () => findPinTeams(id)).every(isBeyond))
        overQuota.pin.getOrInsertComputed(id, () => new Set()).add(worker);
      if (!aliases.otherwiseHeld.has(id) && aliasTeams.get(id)?.every(isBeyond) === true)
        overQuota.policy.getOrInsertComputed(id, () => new Set()).add(worker);
    }
  }
  return overQuota;
}
