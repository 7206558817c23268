/** RPC handlers that list, change and preview policies, and list model versions. */

import { defined } from "../../base/defined.ts";
import { microDollars } from "../../base/egress/prices.ts";
import { HeadpondError, ignoring, toHeadpondError } from "../../base/errors.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import type { ModelStatus } from "../../base/models/model-status.ts";
import type {
  PlannedStep,
  Policy,
  PolicyTeam,
  StoredPolicy,
  VersionState,
  VersionStatus,
} from "../../base/models/policies.ts";
import { homeOwner, type SiteRollout } from "../../base/models/policies.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isSameVersion } from "../../base/models/version-identity.ts";
import { inVersionOrder } from "../../base/models/version-names.ts";
import { isWithin, type Path, parsePath, rootPath } from "../../base/path.ts";
import { formatDuration } from "../../base/units.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access } from "../auth/access.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { Leadership } from "../leader/leadership.ts";
import { sizeOf } from "../models/subsets.ts";
import type { TreeFiles } from "../models/tree-files.ts";
import type { CopyTask } from "../replication/demand.ts";
import type { ReplicationManager } from "../replication/replication-manager.ts";
import { type Decision, decide } from "../rollout/decisions.ts";
import { nameOf } from "../rollout/demand-names.ts";
import { demandsOfPolicy, newFirst } from "../rollout/demands.ts";
import type { Evaluation } from "../rollout/evaluation.ts";
import { gatesOf, withGates } from "../rollout/gates.ts";
import type { Obstacle } from "../rollout/obstacles.ts";
import type { NameState } from "../rollout/state.ts";
import { isInStore, type Rule, stageOf, type Version, wantedFiles } from "../rollout/versions.ts";
import { meanings } from "../rollout/waits.ts";
import type { AliasStore } from "./alias-store.ts";
import type { Rollouts } from "./make-rollouts.ts";
import { olderVersions } from "./older-versions.ts";
import { describeChanges } from "./policy-changes.ts";
import type { LongSeries } from "./policy-versions.ts";
import { RuleIndex, type Rules } from "./rule-index.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

/** Loads per plan that get a traffic and cost estimate. Each estimate queries the under store. */
const pricedMax = 20;
const stepsMax = 5000;
/** Versions in one response besides those that policies visit. Each may need a listing in its store. */
const olderVersionsMax = 1000;
const listingsAtOnce = 16;
/** Blocked versions that are listed per policy. */
const problemsMax = 50;

export type PolicyServiceDependencies = {
  readonly aliases: AliasStore;
  readonly rollouts: Rollouts;
  readonly sites: {
    rolloutsOf(version: Version, policy: StoredPolicy): SiteRollout[];
    caches(site: string, version: Version): boolean;
    views(): readonly { readonly name: string }[];
  };
  readonly siteRoutes: {
    linkTo(site: string, path: Path): { via: string | undefined; dollarsPerGb: number | undefined };
  };
  readonly replication: Pick<ReplicationManager, "plan">;
  readonly jobs: Pick<Jobs, "plan">;
  readonly files: Pick<TreeFiles, "maxAgeMs">;
  readonly leadership: Leadership;
  readonly access: Pick<Access, "policy" | "requesterOf" | "teamOf" | "nameOf">;
};

export class PolicyService {
  readonly #deps: PolicyServiceDependencies;

  constructor(dependencies: PolicyServiceDependencies) {
    this.#deps = dependencies;
  }

  /** Reads only the models of the policies that the caller may see. */
  async list({ name }: Request<"policies">, context: RequestContext): Promise<Reply<"policies">> {
    const { decider, policies, reports } = this.#deps.rollouts;
    const { rules } = policies;
    const named = name === undefined ? rules.all() : [rules.get(name) ?? []].flat();
    const shown = named.filter(({ policy }) => this.#deniedPath(policy, context) === undefined);
    const isAll = shown.length === rules.size;
    const evaluation =
      isAll && reports.isLarge
        ? undefined
        : await this.#evaluate(isAll ? [rootPath] : decider.rootsOf(shown), { rules }, context.signal);
    const decisionsOf = byPolicy(evaluation?.loads.decisions ?? reports.decisionsWithin(rootPath));
    return {
      policies: shown.map(({ policy }) => {
        const own = decisionsOf.get(policy.name) ?? [];
        return {
          ...policy,
          models: new Set(own.map(({ series }) => series)).size,
          problems: this.#problemsOf(policy, own, evaluation ?? reports),
        };
      }),
    };
  }

  /** Of the models at or below these paths. */
  async #evaluate(
    roots: readonly Path[],
    options: { readonly rules: Rules; readonly assumeValid?: boolean },
    signal: AbortSignal,
  ): Promise<Evaluation> {
    const { decider } = this.#deps.rollouts;
    const evaluation = await decider.evaluation(
      await decider.decide(signal, { ...options, within: roots }),
      roots,
      signal,
    );
    await decider.verdicts(evaluation, signal);
    return evaluation;
  }

  async set(request: Request<"setPolicy">, context: RequestContext): Promise<Reply<"setPolicy">> {
    const { name, ifVersion, ...policy } = request;
    const { policies } = this.#deps.rollouts;
    this.#requirePermission(policies.get(name), context);
    requireOwn(policies.get(name));
    if (policy.owner === homeOwner) {
      throw new HeadpondError("invalid", `the owner ${homeOwner} is reserved for policies from home: choose another`);
    }
    this.#requireMovableAlias(name, policy);
    await this.#fixGates(policies.get(name));
    const patched = ifVersion === undefined ? undefined : policies.get(name);
    return policies.set(name, this.#withTeam(policy, context, patched), this.#deps.access.nameOf(context), ifVersion);
  }

  async remove({ name }: Request<"removePolicy">, context: RequestContext): Promise<Reply<"removePolicy">> {
    const { policies } = this.#deps.rollouts;
    this.#requirePermission(policies.get(name), context);
    requireOwn(policies.get(name));
    await this.#fixGates(policies.get(name));
    if (await policies.remove(name)) return {};
    const names = policies.rules.all().flatMap(({ policy }) => (this.#deniedPath(policy, context) ? [] : policy.name));
    const known = names.length > problemsMax ? "see headpond policy ls" : `there are ${names.join(", ") || "none"}`;
    throw new HeadpondError("not-found", `there is no policy ${name}: ${known}`);
  }

  #requireMovableAlias(name: string, policy: Policy): void {
    const { aliases, leadership, rollouts } = this.#deps;
    if (policy.alias === undefined) return;
    const { patterns } = rollouts.policies.ruleOf(rollouts.policies.draft(name, policy, ""));
    const directories = patterns.flatMap(({ base }) => [
      base,
      ...leadership.mountsWithin(base).map(({ path }) => path),
    ]);
    aliases.requireOwnIn(directories, policy.alias);
  }

  /** A rollout that a leader of 0.9.0 has started gets its gates in the first pass, which a change may precede. */
  async #fixGates(policy: StoredPolicy | undefined): Promise<void> {
    const { aliases, leadership } = this.#deps;
    if (policy?.alias === undefined) return;
    const isOwn = ({ name, next }: NameState): boolean => name === policy.alias && next?.by === `policy ${policy.name}`;
    const { patterns } = this.#deps.rollouts.policies.ruleOf(policy);
    for (const name of [...new Set(patterns.flatMap(({ base }) => aliases.names.index.near(base)))].filter(
      (each) => isOwn(each) && each.next?.kind === "policy" && each.next.gates === undefined,
    ))
      await aliases.names.change(name, (now) => withGates(now, gatesOf([policy]), leadership.proposer.nowMs()));
  }

  /** Previews the policies, optionally with one added or removed. */
  async plan(
    { policy: given, without, onlyItsModels = false }: Request<"planPolicies">,
    context: RequestContext,
  ): Promise<Reply<"planPolicies">> {
    const { rollouts, replication, leadership } = this.#deps;
    const { policies } = rollouts;
    const { signal } = context;
    const isKept = ({ policy }: Rule): boolean => policy.name !== without && policy.name !== given?.name;
    const changed: Rule[] = [];
    if (given !== undefined) {
      const { name, ...policy } = given;
      requireOwn(policies.get(name));
      this.#requireMovableAlias(name, policy);
      changed.push(
        policies.ruleOf(policies.draft(name, this.#withTeam(policy, context), this.#deps.access.nameOf(context))),
      );
    }
    const before = given && policies.rules.get(given.name);
    const own = onlyItsModels ? rollouts.decider.rootsOf([...changed, ...(before === undefined ? [] : [before])]) : [];
    const directories = await Promise.all(own.map((root) => rollouts.decider.directoryOf(root)));
    const roots = directories.length === 0 ? [rootPath] : directories;
    const rules = new RuleIndex([...roots.flatMap((root) => policies.rules.near(root)).filter(isKept), ...changed]);
    // Include versions that were published but not yet listed.
    for (const base of own.length > 0 ? own : rollouts.decider.rootsOf(rules.all())) {
      await rollouts.decider
        .poll(base, { maxAgeMs: this.#deps.files.maxAgeMs(base) }, signal, rules)
        .catch(ignoring("not-found"));
    }
    const evaluation = await this.#evaluate(roots, { rules, assumeValid: true }, signal);
    const { decisions } = evaluation.loads;
    const tasks = replication.plan(
      newFirst(decisions.flatMap((decision) => demandsOfPolicy(decision, evaluation.loads))),
    );
    const tasksOf = Map.groupBy(tasks, ({ demand }) => demand.name ?? "");
    const steps: PlannedStep[] = [];
    let priced = 0;
    for (const decision of decisions) {
      const policy = decision.governing?.rule.policy.name;
      if (policy === undefined) continue;
      const later = new Set(leavingLater(decision, leadership.proposer.nowMs()));
      for (const version of decision.versions) {
        const own = (tasksOf.get(nameOf(version)) ?? []).filter(({ workers }) => workers.length > 0);
        const step = this.#stepOf({ decision, version, policy, tasks: own, leavesLater: later.has(version) });
        if (step === undefined) continue;
        const isPriced = step.kind === "load" && priced++ < pricedMax;
        steps.push(isPriced ? await this.#priced(step, version.selection, signal) : step);
      }
    }
    steps.push(...decisions.flatMap((decision) => this.#siteSteps(decision)), ...this.#nameSteps(evaluation));
    const sum = (kind: PlannedStep["kind"]): number =>
      steps.reduce((bytes, step) => bytes + (step.kind === kind ? step.bytes : 0), 0);
    const dollars = steps.flatMap((step) => step.dollars ?? []);
    const decisionsOf = byPolicy(decisions);
    const counted = (own.length > 0 ? changed : rules.all()).map(({ policy }) => {
      const governed = decisionsOf.get(policy.name) ?? [];
      return { policy, governed, models: new Set(governed.map(({ series }) => series)).size };
    });
    const cut = `only ${stepsMax} of ${steps.length} steps are listed; the totals include all`;
    const problems = [
      ...(steps.length > stepsMax ? [{ code: "steps-cut", message: cut }] : []),
      ...counted.flatMap(({ policy, governed }) =>
        this.#problemsOf(policy, governed, evaluation).map((text) => ({
          code: "policy",
          policy: policy.name,
          message: `${policy.name}: ${text}`,
        })),
      ),
      ...tasks
        .filter(({ lacking }) => lacking > 0)
        .map(({ path, lacking }) => ({
          code: "no-space",
          path,
          message: `${path}: no worker has room for ${lacking === 1 ? "a copy" : `${lacking} copies`}`,
        })),
    ];
    return {
      steps: steps.slice(0, stepsMax),
      models: Object.fromEntries(counted.map(({ policy, models }) => [policy.name, models])),
      loadBytes: sum("load"),
      freeBytes: sum("free"),
      ...(dollars.length === 0 ? {} : { dollars: dollars.reduce((total, each) => total + each, 0) }),
      problems: problems.map(({ message }) => message),
      problemCodes: problems.map(({ message: _, ...coded }) => coded),
      ...(given !== undefined && { changes: this.#changesOf(given, context) }),
    };
  }

  #changesOf({ name, ...policy }: Policy & { readonly name: string }, context: RequestContext): string[] {
    const { rollouts, aliases } = this.#deps;
    const before = rollouts.policies.get(name);
    if (before === undefined || this.#deniedPath(before, context) !== undefined) return [];
    const isOwn = (series: Path): boolean =>
      rollouts.reports.of(series)?.decisions.some(({ governing }) => governing?.rule.policy.name === name) === true;
    const near = rollouts.policies.ruleOf(before).patterns.flatMap(({ base }) => aliases.names.index.near(base));
    const names = [...new Set(near)].filter((state) => state.name === before.alias && isOwn(state.series));
    return describeChanges(before, policy, names);
  }

  /** A page of the versions of the models at or below a path. The first has all that policies visit. */
  async versions(request: Request<"versions">, context: RequestContext): Promise<Reply<"versions">> {
    const { rollouts, access } = this.#deps;
    const { signal } = context;
    const path = request.path === undefined ? rootPath : parsePath(request.path);
    const after = request.after === undefined ? undefined : parsePath(request.after);
    const long: LongSeries[] = [];
    const onLongSeries = (each: LongSeries): void => {
      const mayRead = !access.policy.isOn || access.requesterOf(context).may("read", each.series);
      if (mayRead && isWithin(each.series, path)) long.push(each);
    };
    const { reports } = rollouts;
    const within = reports.seenWithin(path, access, context) ?? path;
    const isRecorded = within === rootPath && request.olderMax === 0 && reports.isLarge;
    const visited = isRecorded
      ? reports.decisionsWithin(within)
      : await rollouts.decider.decide(signal, { within, onLongSeries });
    const { paths, hasMore } = olderVersions(
      long,
      after,
      Math.min(request.olderMax ?? olderVersionsMax, olderVersionsMax),
    );
    const older: Decision[] = [];
    for (let i = 0; i < paths.length; i += listingsAtOnce) {
      const some = paths.slice(i, i + listingsAtOnce).map((version) => rollouts.decider.unvisited(version, signal));
      older.push(...(await Promise.all(some)).flat());
    }
    const evaluation = isRecorded ? undefined : await rollouts.decider.evaluation(visited, within, signal);
    if (evaluation !== undefined) await rollouts.decider.verdicts(evaluation, signal);
    const obstaclesOf = (decision: Decision) => (evaluation ?? reports).obstaclesOf(decision);
    const rows = [
      ...(after === undefined ? this.#rowsOf(visited, path, obstaclesOf) : []),
      ...this.#rowsOf(older, path, () => []),
    ];
    const versions = older.length === 0 ? rows : inVersionOrder(rows);
    return { versions, ...(hasMore && { next: paths.at(-1) ?? after ?? rootPath }) };
  }

  #rowsOf(
    decisions: readonly Decision[],
    path: Path,
    obstaclesOf: (decision: Decision) => readonly Obstacle[],
  ): VersionStatus[] {
    const { aliases, rollouts } = this.#deps;
    const keyOf = (version: Version): string => `${version.commit} ${version.path}`;
    const governed = new Set(
      decisions.flatMap((each) => (each.governing === undefined ? [] : each.versions.map(keyOf))),
    );
    return decisions.flatMap((decision) => {
      const obstacles = obstaclesOf(decision);
      return decision.versions
        .filter((version) => isWithin(version.path, path) || isWithin(version.series, path))
        .filter((version) => decision.governing !== undefined || !governed.has(keyOf(version)))
        .map((version): VersionStatus => {
          const { series, commit, files, publishedMs, readyMs, waits } = version;
          const obstacle = obstacles.find((each) => each.version === version);
          const reason =
            obstacle?.reason ??
            waits ??
            (version.rejection && `${version.rejection.by} has rejected it`) ??
            (version.isRollback === true ? "the next rollback returns to it" : undefined);
          const { name: policy, alias } = decision.governing?.rule.policy ?? {};
          const names = aliases
            .leadingTo(version.path)
            .filter((each) => isSameVersion(each.target, version, series))
            .map((each) => splitAlias(each.path).name);
          const rule =
            version === decision.newest || decision.held.includes(version) ? decision.governing?.rule : undefined;
          const sites = rule === undefined ? [] : this.#deps.sites.rolloutsOf(version, rule.policy);
          return {
            model: series,
            path: version.path,
            commit,
            bytes: bytesOf(version),
            state: stateOf(decision, version),
            isInStore: isInStore(version) && files.length > 0,
            ...defined({ publishedMs, readyMs }),
            readyOn: rollouts.readiness.readyOn(version),
            aliases: names,
            ...defined({ policy, reason }),
            ...(obstacle === undefined || alias === undefined || names.includes(alias) ? {} : { blocks: alias }),
            ...(obstacle === undefined ? {} : { cause: obstacle.cause }),
            ...defined({ policyAlias: alias }),
            ...(sites.length === 0 ? {} : { sites }),
            ...(version.rejection !== undefined && { isRejected: true }),
            stage: stageOf(version),
            ...(obstacle?.isFinishing === true && { isFinishing: true }),
          };
        });
    });
  }

  /** Adds each model's aliases and its governing policy, or else the first one with an owner. */
  labelled(models: readonly ModelStatus[]): ModelStatus[] {
    const { aliases, rollouts } = this.#deps;
    const { rules } = rollouts.policies;
    return models.map((model) => {
      const policy = (rules.governing(model.path)?.rule ?? rules.owned(model.path)[0])?.policy.name;
      const names = aliases
        .leadingTo(model.path)
        .filter((alias) => (rollouts.earlier.servedBy(alias) ?? model.version) === model.version)
        .map(({ path }) => splitAlias(path).name);
      // Workers keep a version in the same way for an alias as for a policy.
      const isAliased = names.length > 0 || policy === undefined;
      const renamed = (place: ModelStatus["places"][number]): typeof place =>
        place.protection?.includes("policy") === true
          ? { ...place, protection: place.protection.map((each) => (each === "policy" ? "alias" : each)) }
          : place;
      return {
        ...model,
        ...(isAliased && { places: model.places.map(renamed) }),
        ...(names.length === 0 ? {} : { aliases: names }),
        ...defined({ policy }),
      };
    });
  }

  #stepOf({ decision, version, policy, tasks, leavesLater }: Considered): PlannedStep | undefined {
    const { rollouts } = this.#deps;
    const { series: model, path, commit, waits } = version;
    const shared = { model, path, commit, policy };
    if (waits !== undefined) return { ...shared, kind: "wait", workers: [], bytes: 0, reason: waits };
    const size = bytesOf(version);
    if (tasks.length > 0) {
      const workers = [...new Set(tasks.flatMap((task) => task.workers))].sort();
      return { ...shared, kind: "load", workers, bytes: size * workers.length };
    }
    const holding = rollouts.readiness.readyOn(version);
    if (holding.length === 0) return undefined;
    const held = { ...shared, workers: holding, bytes: size * holding.length };
    if (decision.leaving.includes(version)) return { ...held, kind: "free" };
    if (leavesLater) {
      const { freeAfterMs = 0 } = decision.governing?.rule.policy ?? {};
      const reason = `${formatDuration(freeAfterMs)} after ${decision.newest?.path ?? "the newest"} is READY`;
      return { ...held, kind: "free", reason };
    }
    return decision.held.includes(version) ? { ...held, kind: "hold" } : undefined;
  }

  /** The aliases that would wait for more than a load here. */
  #nameSteps(evaluation: Evaluation): PlannedStep[] {
    return evaluation.models.flatMap((model) =>
      evaluation.of(model).names.flatMap(({ state, wait }): PlannedStep[] => {
        const policy = evaluation.loads.driving(state)[0]?.governing?.rule.policy;
        if (policy?.alias === undefined || state.serving === undefined || wait === undefined) return [];
        if (!["held", "waiting"].includes(meanings[wait.cause].row)) return [];
        const { path, commit = "" } = wait.to;
        return [{ kind: "wait", model, path, commit, policy: policy.name, workers: [], bytes: 0, reason: wait.reason }];
      }),
    );
  }

  /** A version crosses the link of each site once. */
  #siteSteps({ series: model, newest, governing }: Decision): PlannedStep[] {
    const policy = governing?.rule.policy;
    if (newest === undefined || policy === undefined || (policy.siteTo ?? policy.to) === undefined) return [];
    const { sites, siteRoutes } = this.#deps;
    const bytes = bytesOf(newest);
    const step = { kind: "load", model, path: newest.path, commit: newest.commit, policy: policy.name } as const;
    return sites
      .rolloutsOf(newest, policy)
      .filter(({ site }) => !sites.caches(site, newest))
      .map(({ site }) => {
        const { via = "home", dollarsPerGb } = siteRoutes.linkTo(site, newest.path);
        const dollars = dollarsPerGb === undefined ? undefined : microDollars(bytes, dollarsPerGb) / 1e6;
        const reason = `from ${via}, ${dollars === undefined ? "at an unknown price" : "before compression and deltas"}`;
        return { ...step, workers: [], bytes, site, reason, ...defined({ dollars }) };
      });
  }

  async #priced(step: PlannedStep, selection: FileSelection | undefined, signal: AbortSignal): Promise<PlannedStep> {
    try {
      const request = { path: step.path, to: `worker=${step.workers.join("|")}`, ...defined({ selection }) };
      const plan = await this.#deps.jobs.plan(request, signal);
      const { bytes, cachedBytes, originBytes, workers, egress } = plan;
      return {
        ...step,
        bytes: bytes * workers.length - cachedBytes,
        originBytes,
        ...(egress === undefined ? {} : { dollars: egress.dollars }),
      };
    } catch (error) {
      signal.throwIfAborted();
      return { ...step, reason: toHeadpondError(error).message };
    }
  }

  #problemsOf(
    policy: StoredPolicy,
    decisions: readonly Decision[],
    evaluation: Pick<Evaluation, "obstaclesOf">,
  ): string[] {
    if (decisions.length === 0 && policy.owner === homeOwner) return [];
    if (decisions.length === 0)
      return ["it matches no model yet, and applies once there is one (patterns match paths and are case-sensitive)"];
    const rivals = new Map<string, Set<string>>();
    for (const { governing, series } of decisions) {
      for (const rival of governing?.rivals ?? []) rivals.set(rival, (rivals.get(rival) ?? new Set()).add(series));
    }
    const blocked = decisions
      .flatMap((decision) => evaluation.obstaclesOf(decision))
      .filter(({ cause }) => cause !== "progress");
    return [
      ...Array.from(
        rivals,
        ([rival, models]) =>
          `${rival} is equally specific for ${[...models].slice(0, 3).join(", ")}${models.size > 3 ? ` and ${models.size - 3} more` : ""}: ${policy.name} applies, because its name sorts first`,
      ),
      ...this.#unknownSites(policy),
      ...blocked.slice(0, problemsMax).map(({ version, reason }) => `${version.path}: ${reason}`),
      ...(blocked.length > problemsMax ? [`${blocked.length - problemsMax} more: see headpond models versions`] : []),
    ];
  }

  #unknownSites({ sites = [], waves = [] }: Policy): string[] {
    if (sites.length + waves.length === 0) return [];
    const joined = this.#deps.sites.views().map(({ name }) => name);
    const inWaves = waves.flatMap((wave) => wave.sites);
    const known =
      joined.length === 0
        ? ""
        : `; there ${joined.length === 1 ? "is" : "are"} ${joined.slice(0, problemsMax).join(", ")}`;
    return [...new Set([...sites, ...inWaves])]
      .filter((site) => !joined.includes(site))
      .map((site) => {
        const isAlone = waves.some(
          (wave) => wave.sites.includes(site) && !wave.sites.some((each) => joined.includes(each)),
        );
        const effect = isAlone
          ? "its wave tries nothing and always needs promotion"
          : "nothing is loaded there and no alias waits for it";
        return `no site named ${site} has joined, so ${effect}${known}`;
      });
  }

  /** Changing a policy affects the models that it covered, so it requires permission on those too. */
  #requirePermission(policy: StoredPolicy | undefined, context: RequestContext): void {
    const closed = policy === undefined ? undefined : this.#deniedPath(policy, context);
    if (closed === undefined) return;
    const message = `${this.#deps.access.nameOf(context)} may not admin ${closed}, which policy ${policy?.name} covers`;
    throw new HeadpondError("denied", message);
  }

  /** A path of the policy that the caller may not administer; undefined if the caller may change the policy. */
  #deniedPath(policy: StoredPolicy, context: RequestContext): Path | undefined {
    const { access, rollouts } = this.#deps;
    if (!access.policy.isOn) return undefined;
    const requester = access.requesterOf(context);
    return rollouts.policies.ruleOf(policy).patterns.find(({ base }) => !requester.may("admin", base))?.base;
  }

  /** The JSON API passes unknown fields on, so a team in the request is dropped. An administrator's patch keeps it. */
  #withTeam(
    { team: _given, ...policy }: Policy & PolicyTeam,
    context: RequestContext,
    patched?: StoredPolicy & PolicyTeam,
  ): Policy & PolicyTeam {
    const team = this.#deps.access.teamOf(context) ?? patched?.team;
    return team === undefined ? policy : { ...policy, team };
  }
}

type Considered = {
  readonly decision: Decision;
  readonly version: Version;
  readonly policy: string;
  readonly tasks: readonly CopyTask[];
  readonly leavesLater: boolean;
};

/** Versions that will be freed after the newest becomes READY, so that the plan shows them in advance. */
function leavingLater(decision: Decision, nowMs: number): readonly Version[] {
  const { newest, versions } = decision;
  // Assume that it became READY long ago.
  const line = versions.map((version) => ({ ...version, ...(version === newest ? { readyMs: 0 } : {}), leftMs: 0 }));
  const { leaving } = decide({ ...decision, versions: line }, { nowMs, lacksSpace: () => false });
  return versions.filter((_, i) => leaving.includes(line[i] as Version));
}

function byPolicy(decisions: readonly Decision[]): ReadonlyMap<string | undefined, Decision[]> {
  return Map.groupBy(decisions, ({ governing }) => governing?.rule.policy.name);
}

function requireOwn(policy: StoredPolicy | undefined): void {
  if (policy?.owner !== homeOwner) return;
  const remedy = "change it at home, or add a policy of this site under another name";
  throw new HeadpondError("denied", `policy ${policy.name} comes from this site's home: ${remedy}`);
}

function bytesOf(version: Version): number {
  return sizeOf(wantedFiles(version));
}

function stateOf({ latest, newest, candidate, held, wanted }: Decision, version: Version): VersionState {
  if (version.ignored !== undefined && version.isAliased) return "kept";
  const isQueued =
    (version === candidate || version === latest) && version !== newest && version.rejection === undefined;
  if (version.waits !== undefined || isQueued) return "waiting";
  if (version === newest) return version.readyMs === undefined ? "loading" : "ready";
  return held.includes(version) || wanted.includes(version) ? "kept" : "replaced";
}
