/**
 * The leader's account of the space that each team protects. Loads, pins, policies and leases all ask it before they
 * protect more. What grows without such a request is limited by overflow.ts. It derives everything from the journal and
 * the workers' reports, so a new leader needs no handover.
 */

import {
  distinctBytes,
  everyTeam,
  isNamespace,
  type QuotaStatus,
  quotaBytes,
  type SizedFile,
  type TeamLease,
} from "../../base/auth/quotas.ts";
import { compareText } from "../../base/compare.ts";
import type { DeclaredSource } from "../../base/declared-state.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { teamOfPolicy } from "../../base/models/policies.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isWithin, type Path, rootPath } from "../../base/path.ts";
import { ReverseIndex } from "../../base/reverse-index.ts";
import { problemDetails } from "../../base/status/problem-codes.ts";
import { formatBytes } from "../../base/units.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Reason } from "../pins/protection.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import type { FollowedDocumentsParts } from "../policies/stored-documents.ts";
import type { Decision } from "../rollout/decisions.ts";
import { restAfter } from "../state/loop.ts";
import type { Claim, TeamSpace } from "../state/team-space.ts";
import type { Term } from "../state/term.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { applyQuotas, type Excess, type OverflowDependencies } from "./overflow.ts";
import { QuotaStore } from "./quota-store.ts";
import { type AliasClaims, TeamAliases } from "./team-aliases.ts";
import { TeamPins, type TeamPinsDependencies } from "./team-pins.ts";
import { type PolicyClaim, withinQuotas } from "./team-policies.ts";
import { storageClaims, type TeamStorageDependencies } from "./team-storage.ts";
import { TeamUsage } from "./usage.ts";

const ownersNamedMax = 3;
const protectionsListedMax = 20;
const passEveryMs = 1000;

/** The claims that stand for each of the masters' reasons to keep a copy. Leases and loads protect on the workers. */
const claimsOfReason: Record<Reason, readonly Claim["kind"][]> = {
  pin: ["pin"],
  revision: ["pin"],
  policy: ["policy", "alias"],
  replica: ["replica"],
  "spare-replica": ["replica"],
  // These end by themselves, and no request can prolong them.
  archive: [],
  write: [],
  relayed: [],
  unknown: [],
};
const countedKinds = new Set<Claim["kind"]>(["lease", "load", ...Object.values(claimsOfReason).flat()]);
/** Aliases and replicas refuse no request. They leave less to what pins have gained. */
const refusingKinds: readonly Claim["kind"][] = ["lease", "policy", "pin", "load"];

class TermState {
  /** By team and model, from the last evaluation of each model. */
  readonly policies = new Map<string, Map<Path, readonly PolicyClaim[]>>();
  /** The teams of each model there. */
  readonly teams = new ReverseIndex<Path, string>();
  /** By team. They stand for the models that this leader has not evaluated yet. */
  readonly early = new Map<string, readonly PolicyClaim[]>();
  readonly aliases = new Map<Path, AliasClaims["claims"]>();
  hasListedPins = false;
  storage: readonly Claim[] = [];
  excesses: ReadonlyMap<string, Excess> = new Map();
}

export type QuotasDependencies = TeamPinsDependencies &
  OverflowDependencies &
  TeamStorageDependencies & {
    readonly aliases: () => Pick<AliasStore, "near">;
    readonly changedSettings: FollowedDocumentsParts["changedSettings"];
    /** The setting `access.quotas`. */
    readonly configured: Readonly<Record<string, string>>;
    readonly declared?: DeclaredSource | undefined;
    readonly registry: WorkerRegistry;
    readonly blockMap: BlockMap;
    /** The claims of the running loads. */
    readonly loads: () => Iterable<Claim>;
    readonly rollouts: () => Pick<Rollouts, "policies" | "decider" | "reports">;
  };

export class Quotas implements TeamSpace {
  readonly store: QuotaStore;
  readonly pins: TeamPins;
  readonly aliases: TeamAliases;
  readonly #deps: QuotasDependencies;
  readonly #reserved = new Set<Claim>();
  readonly #state: () => TermState;
  /** The claims that `restrict` has found for each of its decisions. */
  readonly #claimsOf = new WeakMap<Decision, readonly PolicyClaim[]>();

  constructor(dependencies: QuotasDependencies) {
    this.#deps = dependencies;
    this.store = new QuotaStore(dependencies, dependencies.configured, dependencies.declared);
    this.#state = dependencies.terms.local(() => new TermState());
    this.pins = new TeamPins(dependencies);
    this.aliases = new TeamAliases(dependencies, (path) => dependencies.aliases().near(path));
  }

  lead(term: Term): void {
    const { clock, leadership } = this.#deps;
    const state = this.#state();
    let costMs = 0;
    let listedIndex = -1;
    const isDue = (): boolean =>
      state.excesses.size + state.storage.length > 0 ||
      this.#growingTeams().length > 0 ||
      (this.store.hasLimits && leadership.mounts().some(isWorkerStorage));
    term.loop("quota-overflow", { everyMs: () => Math.max(passEveryMs, restAfter(costMs)), isDue }, async (signal) => {
      const beganMs = clock.monotonicMs();
      const { index } = leadership.namespace.applied;
      await this.refreshPins();
      if (index !== listedIndex) {
        await this.pins.refresh({ isChanged: true });
        state.storage = await storageClaims(this.#deps, (team) => this.store.isLimited(team));
        listedIndex = index;
      }
      // A model that is not evaluated yet may protect anything.
      if (!this.#deps.rollouts().reports.isComplete) return;
      const teams = new Map(this.#growingTeams().map((team) => [team, this.#limitOf(team)]));
      const firmOf = (team: string): Claim[] => this.#claims(["lease", "load", "policy", "replica"], team);
      const accounts = { teams, firmOf, pins: this.pins, aliases: this.#aliasClaims() };
      state.excesses = await applyQuotas(this.#deps, accounts, state.excesses, signal);
      costMs = clock.monotonicMs() - beganMs;
    });
  }

  #growingTeams(): string[] {
    if (!this.store.hasLimits) return [];
    const ofAliases = [...this.#state().aliases.values()].flat().map(({ team }) => team);
    return [...new Set([...this.pins.teams, ...ofAliases])].filter((team) => this.store.isLimited(team));
  }

  #aliasClaims(): AliasClaims {
    const { reports } = this.#deps.rollouts();
    const known = new Map<Path, AliasClaims>();
    const ofModel = (series: Path): AliasClaims =>
      known.getOrInsertComputed(series, () => this.aliases.claimsIn(series, reports.of(series)?.decisions ?? []));
    return {
      claims: [...this.#state().aliases.values()].flat().sort((a, b) => a.setMs - b.setMs),
      otherwiseHeld: { has: (id) => [...reports.modelsWith(id)].some((each) => ofModel(each).otherwiseHeld.has(id)) },
    };
  }

  async prepare(team: string | undefined, signal: AbortSignal | undefined): Promise<void> {
    if (team !== undefined && this.store.isLimited(team)) await this.refresh(team, signal);
  }

  async refreshPins(): Promise<void> {
    const state = this.#state();
    await this.pins.refresh({ isChanged: !state.hasListedPins });
    state.hasListedPins = true;
  }

  /** Brings the claims of one team, or of all, up to date. */
  async refresh(team: string | undefined, signal = new AbortController().signal): Promise<void> {
    const { reports, decider } = this.#deps.rollouts();
    const { early } = this.#state();
    // This lists the files of all teams' pins.
    if (team === undefined || this.pins.concerns(team)) await this.refreshPins();
    if (reports.isComplete) return early.clear();
    if (early.has(team ?? everyTeam)) return;
    const decisions = await (team === undefined ? decider.decide(signal) : decider.ofTeam(team, signal));
    const claims = (team === undefined ? decisions : this.#restrict(decisions, [rootPath])).flatMap(
      (each) => this.#claimsOf.get(each) ?? [],
    );
    early.set(team ?? everyTeam, []);
    for (const [owner, own] of Map.groupBy(claims, (claim) => claim.team)) early.set(owner, own);
  }

  checker(team: string | undefined, files: readonly SizedFile[]): (worker: WorkerId) => string | undefined {
    if (team === undefined || !this.store.isLimited(team)) return () => undefined;
    const usage = this.#usageOf(team, this.#claims(refusingKinds, team));
    return (worker) => usage.refusal(worker, files);
  }

  reserve(claim: Claim): Disposable {
    this.#reserved.add(claim);
    return { [Symbol.dispose]: () => void this.#reserved.delete(claim) };
  }

  reservePin(team: string, path: Path, files: readonly SizedFile[]): Disposable {
    const workers = this.#deps.registry.live().map(({ id }) => id);
    const refusal = this.#usageOf(team, this.#claims(refusingKinds, team)).refusalOnAny(workers, () => files);
    if (refusal !== undefined)
      throw new HeadpondError("no-space", `cannot pin ${path} on every worker: ${refusal}`, {
        details: problemDetails("over-quota"),
      });
    const reservation = this.reserve({ team, kind: "pin", path, filesOn: () => files });
    const release = (): void => reservation[Symbol.dispose]();
    // The reservation lasts until the list of pins has this one.
    return { [Symbol.dispose]: () => void this.pins.refresh({ isChanged: true }).then(release, release) };
  }

  recordPin(team: string | undefined, path: Path, selection?: FileSelection): Promise<void> {
    return this.pins.record(team, path, selection);
  }

  async afterUnpin(): Promise<void> {
    await this.pins.prune((team) => [...this.#reserved].some((claim) => claim.team === team && claim.kind === "pin"));
    await this.pins.refresh({ isChanged: true });
  }

  /**
   * A worker asks for one lease at a time, and sends the team's other leases along, so no reservation is needed. Returns
   * the team's quota there. Throws `no-space`.
   */
  async admitLease(worker: WorkerId, lease: TeamLease, others: readonly TeamLease[], signal: AbortSignal) {
    const { team, path, files } = lease;
    await this.prepare(team, signal);
    const limitBytes = this.#limitOf(team)(worker);
    if (limitBytes === undefined) return undefined;
    const claims = [
      ...this.#claims(["policy", "pin", "load"], team),
      ...others.map((other) => leaseClaim(worker, other)),
    ];
    const refusal = this.#usageOf(team, claims).refusal(worker, files);
    if (refusal !== undefined)
      throw new HeadpondError("no-space", `cannot lease ${path}: ${refusal}`, {
        details: problemDetails("over-quota"),
      });
    return limitBytes;
  }

  /** Takes from the decisions about the models at or below `within` what exceeds a quota. Changes nothing. */
  async restrict(decisions: readonly Decision[], within: readonly Path[], signal: AbortSignal): Promise<Decision[]> {
    if (within.includes(rootPath)) await this.refreshPins();
    else {
      for (const team of new Set(decisions.map(({ governing }) => governing && teamOfPolicy(governing.rule.policy))))
        await this.prepare(team, signal);
    }
    return this.#restrict(decisions, within);
  }

  /** Counts the decisions about a model, as `restrict` has returned them, instead of its previous ones. */
  charge(series: Path, decisions: readonly Decision[]): void {
    const { policies, teams, aliases } = this.#state();
    const claims = Map.groupBy(
      decisions.flatMap((each) => this.#claimsOf.get(each) ?? []),
      ({ team }) => team,
    );
    for (const team of teams.keysOf(series)) {
      policies.get(team)?.delete(series);
      if (policies.get(team)?.size === 0) policies.delete(team);
    }
    for (const [team, own] of claims) policies.getOrInsertComputed(team, () => new Map()).set(series, own);
    teams.set(series, claims.keys());
    const ofAliases = this.aliases.claimsIn(series, decisions).claims;
    if (ofAliases.length === 0) aliases.delete(series);
    else aliases.set(series, ofAliases);
  }

  #restrict(decisions: readonly Decision[], within: readonly Path[]): Decision[] {
    const decided = new Set(decisions.map(({ series }) => series));
    const isOther = ({ series }: PolicyClaim): boolean =>
      !decided.has(series) && !within.some((root) => isWithin(series, root));
    const usedBy = (team: string): Claim[] =>
      this.store.isLimited(team)
        ? [...this.#claims(["lease", "pin", "load"], team), ...this.#policyClaims(team).filter(isOther)]
        : [];
    const result = withinQuotas(decisions, {
      ...this.#deps,
      usageOf: (team) => this.#usageOf(team, usedBy(team)),
      before: (team, series) => this.#state().policies.get(team)?.get(series) ?? [],
    });
    const claims = Map.groupBy(result.claims, ({ policy, series }) => `${policy} ${series}`);
    for (const decision of result.decisions)
      this.#claimsOf.set(decision, claims.get(`${decision.governing?.rule.policy.name} ${decision.series}`) ?? []);
    return result.decisions;
  }

  /** Of one team, or of all. */
  #policyClaims(team: string | undefined): PolicyClaim[] {
    const { policies, early } = this.#state();
    const { reports, policies: stored } = this.#deps.rollouts();
    const { rules } = stored;
    const teams = team === undefined ? new Set([...policies.keys(), ...early.keys()]) : [team];
    const unevaluated = (each: string): readonly PolicyClaim[] =>
      reports.isComplete ? [] : (early.get(each) ?? []).filter(({ series }) => reports.of(series) === undefined);
    return [...teams]
      .flatMap((each) => [...(policies.get(each)?.values() ?? []), unevaluated(each)].flat())
      .filter(({ policy }) => rules.get(policy) !== undefined);
  }

  /** Others can read a failed load's reason, so it names no other team's models, and no user. */
  owners(worker: WorkerId, asking: string | undefined, loading?: Path): string | undefined {
    const maySeeNamespaces = asking === undefined || isNamespace(asking);
    const labelOf = ({ team }: Claim): string => {
      if (maySeeNamespaces && isNamespace(team)) return `team ${team}`;
      return team === asking ? "this load's team" : "other teams";
    };
    const others = this.#protections().filter(({ kind, path }) => kind !== "load" || path !== loading);
    const owners = Array.from(Map.groupBy(others, labelOf), ([label, claims]) => {
      return { label, bytes: new TeamUsage(label, claims, () => undefined).bytesOn(worker) };
    })
      .filter(({ bytes }) => bytes > 0)
      .sort((a, b) => b.bytes - a.bytes || compareText(a.label, b.label));
    if (owners.length === 0) return undefined;
    const named = owners.slice(0, ownersNamedMax).map(({ label, bytes }) => `${formatBytes(bytes)} by ${label}`);
    if (owners.length > named.length) named.push(`more by ${owners.length - named.length} others`);
    return `protected: ${named.join(", ")}; see \`headpond quota ls\``;
  }

  /** The teams that have a quota or protect something, by name, or only `team` and the default. Call `refresh` first. */
  statuses({
    worker,
    team: only,
  }: {
    readonly worker?: WorkerId | undefined;
    readonly team?: string | undefined;
  } = {}): QuotaStatus[] {
    const claimsOf = Map.groupBy(this.#protections(only), ({ team }) => team);
    const limited =
      only === undefined ? this.store.teams() : [only].filter((each) => this.store.of(each).source !== "default");
    const workers = this.#deps.registry.serving().filter(({ id }) => id === (worker ?? id));
    if (worker !== undefined && workers.length === 0) {
      throw new HeadpondError("not-found", `no worker ${worker} is in service: see \`headpond status\``);
    }
    return [...new Set([everyTeam, ...limited, ...claimsOf.keys()])].sort(compareText).map((team) => {
      const limitOn = this.#limitOf(team);
      const usage = new TeamUsage(team, claimsOf.get(team) ?? [], limitOn);
      const evictableOn = (id: WorkerId) => distinctBytes(this.#state().excesses.get(team)?.get(id)?.values() ?? []);
      const [fullest] = workers
        .map(({ id, capacityBytes }) => ({
          id,
          share: (usage.bytesOn(id) + evictableOn(id)) / (limitOn(id) ?? capacityBytes),
        }))
        .filter(({ share }) => share > 0)
        .sort((a, b) => b.share - a.share || compareText(a.id, b.id));
      const status = { team, ...this.store.of(team), protectedBytes: 0, protections: [] };
      if (fullest === undefined) return status;
      const limitBytes = limitOn(fullest.id);
      const protections = usage.protectionsOn(fullest.id);
      return {
        ...status,
        worker: fullest.id,
        protectedBytes: usage.bytesOn(fullest.id),
        ...defined({ limitBytes }),
        protections: protections.slice(0, protectionsListedMax),
        ...(protections.length > protectionsListedMax && { isTruncated: true }),
        ...(evictableOn(fullest.id) > 0 && { evictableBytes: evictableOn(fullest.id) }),
      };
    });
  }

  /** Of one team, or of all. */
  #claims(kinds: Iterable<Claim["kind"]>, team: string | undefined): Claim[] {
    const { registry, loads } = this.#deps;
    const { aliases, storage } = this.#state();
    const isOwn = (claim: { readonly team: string }): boolean => claim.team === (team ?? claim.team);
    const sources: Record<Claim["kind"], () => Iterable<Claim>> = {
      lease: () =>
        registry
          .present()
          .flatMap(({ id, teamLeases = [] }) => teamLeases.filter(isOwn).map((each) => leaseClaim(id, each))),
      policy: () => this.#policyClaims(team),
      pin: () => this.pins.claims,
      load: loads,
      alias: () => [...aliases.values()].flat(),
      replica: () => storage,
    };
    return [...kinds]
      .flatMap((kind) => [...sources[kind](), ...[...this.#reserved].filter((each) => each.kind === kind)])
      .filter(isOwn);
  }

  /** All claims, without the files that are beyond their teams' quotas. */
  #protections(team?: string): Claim[] {
    const { excesses } = this.#state();
    return this.#claims(countedKinds, team).map((claim) => {
      const excess = excesses.get(claim.team);
      const filesOn = (id: WorkerId) => claim.filesOn(id).filter((file) => excess?.get(id)?.has(file.id) !== true);
      return excess === undefined ? claim : { ...claim, filesOn };
    });
  }

  #usageOf(team: string, claims: readonly Claim[]): TeamUsage {
    const own = claims.filter((claim) => claim.team === team);
    return new TeamUsage(team, own, this.#limitOf(team));
  }

  #limitOf(team: string): (worker: WorkerId) => number | undefined {
    const { limit } = this.store.of(team);
    return (worker) => quotaBytes(limit, this.#deps.registry.get(worker)?.capacityBytes ?? 0);
  }
}

function leaseClaim(worker: WorkerId, { team, path, files }: TeamLease): Claim {
  return { team, kind: "lease", path, worker, filesOn: (id) => (id === worker ? files : []) };
}
