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
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { problemDetails } from "../../base/status/problem-codes.ts";
import { formatBytes } from "../../base/units.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Reason } from "../pins/protection.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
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
  /** From the last pass over the policies. Absent until this leader has made one. */
  policies: readonly PolicyClaim[] | undefined;
  aliases: AliasClaims = { claims: [], otherwiseHeld: new Set() };
  storage: readonly Claim[] = [];
  excesses: ReadonlyMap<string, Excess> = new Map();
}

export type QuotasDependencies = TeamPinsDependencies &
  OverflowDependencies &
  TeamStorageDependencies & {
    readonly aliases: () => Pick<AliasStore, "all">;
    /** The setting `access.quotas`. */
    readonly configured: Readonly<Record<string, string>>;
    readonly declared?: DeclaredSource | undefined;
    readonly registry: WorkerRegistry;
    readonly blockMap: BlockMap;
    /** The claims of the running loads. */
    readonly loads: () => Iterable<Claim>;
    readonly rollouts: () => Pick<Rollouts, "policies" | "decider">;
  };

export class Quotas implements TeamSpace {
  readonly store: QuotaStore;
  readonly pins: TeamPins;
  readonly aliases: TeamAliases;
  readonly #deps: QuotasDependencies;
  readonly #reserved = new Set<Claim>();
  readonly #state: () => TermState;

  constructor(dependencies: QuotasDependencies) {
    this.#deps = dependencies;
    this.store = new QuotaStore(dependencies, dependencies.configured, dependencies.declared);
    this.#state = dependencies.terms.local(() => new TermState());
    this.pins = new TeamPins(dependencies);
    this.aliases = new TeamAliases(dependencies, () => dependencies.aliases().all());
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
      await this.refresh(signal);
      if (index !== listedIndex) {
        await this.pins.refresh({ isChanged: true });
        state.storage = await storageClaims(this.#deps, (team) => this.store.isLimited(team));
        listedIndex = index;
      }
      const teams = new Map(this.#growingTeams().map((team) => [team, this.#limitOf(team)]));
      const firm = this.#claims(["lease", "load", "policy", "replica"]);
      const accounts = { teams, firm, pins: this.pins, aliases: state.aliases };
      state.excesses = await applyQuotas(this.#deps, accounts, state.excesses, signal);
      costMs = clock.monotonicMs() - beganMs;
    });
  }

  #growingTeams(): string[] {
    if (!this.store.hasLimits) return [];
    return [...new Set([...this.pins.teams, ...this.aliases.teams])].filter((team) => this.store.isLimited(team));
  }

  async prepare(team: string | undefined, signal: AbortSignal | undefined): Promise<void> {
    if (team !== undefined && this.store.isLimited(team)) await this.refresh(signal);
  }

  async refresh(signal = new AbortController().signal): Promise<void> {
    const isNewTerm = this.#state().policies === undefined;
    await this.pins.refresh({ isChanged: isNewTerm });
    if (isNewTerm) await this.#deps.rollouts().decider.decide(signal, { isBinding: true });
  }

  checker(team: string | undefined, files: readonly SizedFile[]): (worker: WorkerId) => string | undefined {
    if (team === undefined || !this.store.isLimited(team)) return () => undefined;
    const usage = this.#usageOf(team, this.#claims(refusingKinds));
    return (worker) => usage.refusal(worker, files);
  }

  reserve(claim: Claim): Disposable {
    this.#reserved.add(claim);
    return { [Symbol.dispose]: () => void this.#reserved.delete(claim) };
  }

  reservePin(team: string, path: Path, files: readonly SizedFile[]): Disposable {
    const workers = this.#deps.registry.live().map(({ id }) => id);
    const refusal = this.#usageOf(team, this.#claims(refusingKinds)).refusalOnAny(workers, () => files);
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
    const claims = [...this.#claims(["policy", "pin", "load"]), ...others.map((other) => leaseClaim(worker, other))];
    const refusal = this.#usageOf(team, claims).refusal(worker, files);
    if (refusal !== undefined)
      throw new HeadpondError("no-space", `cannot lease ${path}: ${refusal}`, {
        details: problemDetails("over-quota"),
      });
    return limitBytes;
  }

  /** Takes from the decisions what exceeds a quota. `isBinding`: they will be carried out, and are no preview. */
  async restrict(decisions: readonly Decision[], isBinding: boolean): Promise<Decision[]> {
    await this.pins.refresh();
    let others: Claim[] | undefined;
    const result = withinQuotas(decisions, {
      ...this.#deps,
      usageOf: (team) => this.#usageOf(team, (others ??= this.#claims(["lease", "pin", "load"]))),
      before: this.#state().policies ?? [],
    });
    if (isBinding)
      Object.assign(this.#state(), { policies: result.claims, aliases: this.aliases.claimsIn(result.decisions) });
    return result.decisions;
  }

  /** Others can read a failed load's reason, so it names no other team's models, and no user. */
  owners(worker: WorkerId, asking: string | undefined): string | undefined {
    const maySeeNamespaces = asking === undefined || isNamespace(asking);
    const labelOf = ({ team }: Claim): string =>
      team === asking || (maySeeNamespaces && isNamespace(team)) ? `team ${team}` : "other teams";
    const owners = Array.from(Map.groupBy(this.#protections(), labelOf), ([label, claims]) => {
      return { label, bytes: new TeamUsage(label, claims, () => undefined).bytesOn(worker) };
    })
      .filter(({ bytes }) => bytes > 0)
      .sort((a, b) => b.bytes - a.bytes || compareText(a.label, b.label));
    if (owners.length === 0) return undefined;
    const named = owners.slice(0, ownersNamedMax).map(({ label, bytes }) => `${formatBytes(bytes)} by ${label}`);
    if (owners.length > named.length) named.push(`more by ${owners.length - named.length} others`);
    return `protected: ${named.join(", ")}; see \`headpond quota ls\``;
  }

  /** The teams that have a quota or protect something, by name. Call `refresh` first. */
  statuses(worker?: WorkerId): QuotaStatus[] {
    const claimsOf = Map.groupBy(this.#protections(), ({ team }) => team);
    const workers = this.#deps.registry.serving().filter(({ id }) => id === (worker ?? id));
    if (worker !== undefined && workers.length === 0) {
      throw new HeadpondError("not-found", `no worker ${worker} is in service: see \`headpond status\``);
    }
    return [...new Set([everyTeam, ...this.store.teams(), ...claimsOf.keys()])].sort(compareText).map((team) => {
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

  #claims(kinds: Iterable<Claim["kind"]>): Claim[] {
    const { registry, loads, rollouts } = this.#deps;
    const { policies = [], aliases, storage } = this.#state();
    const sources: Record<Claim["kind"], () => Iterable<Claim>> = {
      lease: () =>
        registry.present().flatMap(({ id, teamLeases = [] }) => teamLeases.map((each) => leaseClaim(id, each))),
      policy: () => policies.filter(({ policy }) => rollouts().policies.get(policy)),
      pin: () => this.pins.claims,
      load: loads,
      alias: () => aliases.claims,
      replica: () => storage,
    };
    return [...kinds].flatMap((kind) => [
      ...sources[kind](),
      ...[...this.#reserved].filter((each) => each.kind === kind),
    ]);
  }

  /** All claims, without the files that are beyond their teams' quotas. */
  #protections(): Claim[] {
    const { excesses } = this.#state();
    return this.#claims(countedKinds).map((claim) => {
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
