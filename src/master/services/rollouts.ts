/** RPC handlers that show rollouts, with one row for each site and name, and that promote, pause, resume, abort or retry them. */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type ModelVersion, mainName, mayHaveAlias, splitAlias } from "../../base/models/aliases.ts";
import { verdicts } from "../../base/models/engine-counts.ts";
import { modelLabel } from "../../base/models/model-label.ts";
import { describeLaggards, type RolloutStatus, rolloutStates, versionText } from "../../base/models/rollouts.ts";
import { baseName, isWithin, type Path, parsePath, rootPath } from "../../base/path.ts";
import { siteReportLimits } from "../../base/status/site-reports.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Access } from "../auth/access.ts";
import type { SiteTracker } from "../follow/site-tracker.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { ModelFinder } from "../models/model-finder.ts";
import type { VersionDirectories } from "../models/version-directories.ts";
import { type AliasStore, absent } from "../policies/alias-store.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import { abort, noRollout, type Operator, pause, promote, resume, retry } from "../rollout/commands.ts";
import type { Decision } from "../rollout/decisions.ts";
import { isNewer } from "../rollout/holds.ts";
import type { NameLoads } from "../rollout/name-loads.ts";
import { isUsable, stepOf } from "../rollout/names.ts";
import { planOf } from "../rollout/plan.ts";
import { locate } from "../rollout/returns.ts";
import { emptyName, isUnnamed, type Name, type NameState, pathOf, rejectedBy } from "../rollout/state.ts";
import { abortable, positionOf, statusOf } from "../rollout/status.ts";
import type { Step } from "../rollout/waits.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { WorkloadTable } from "../workloads/workload-table.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

export type RolloutServiceDependencies = {
  readonly aliases: AliasStore;
  readonly rollouts: Pick<Rollouts, "decider" | "reports" | "restore" | "unpolled">;
  readonly versionDirectories: Pick<VersionDirectories, "main">;
  readonly finder: Pick<ModelFinder, "version">;
  readonly workloads: Pick<WorkloadTable, "all">;
  readonly sites: Pick<SiteTracker, "views">;
  readonly leadership: Leadership;
  readonly access: Pick<Access, "nameOf" | "policy" | "requesterOf">;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
};

export class RolloutService {
  readonly #deps: RolloutServiceDependencies;
  #unsettled: readonly RolloutStatus[] = [];
  #atRest = { tag: "", reports: new WeakSet<object>() };

  constructor(dependencies: RolloutServiceDependencies) {
    this.#deps = dependencies;
  }

  /** As of the last request for the whole cluster. The metrics of findings make one regularly. */
  get unsettled(): readonly RolloutStatus[] {
    return this.#deps.leadership.leads ? this.#unsettled : [];
  }

  async list(request: Request<"rollouts">, context: RequestContext): Promise<Reply<"rollouts">> {
    const { rollouts, access } = this.#deps;
    const [{ reports, restore }, { signal }] = [rollouts, context];
    const path = parsePath(request.path ?? rootPath);
    const isBrief = path === rootPath && request.isUnsettled === true && reports.isLarge;
    const own = isBrief ? undefined : reports.seenWithin(path, access, context);
    const all = isBrief ? await this.#possiblyUnsettled(signal) : [];
    for (const each of isBrief ? [] : (own ?? [path])) all.push(...(await this.#statuses(each, signal)));
    const unsettled = all.filter(isUnsettled);
    if (path === rootPath && own === undefined) this.#unsettled = unsettled;
    return {
      rollouts: request.isUnsettled === true ? unsettled : all,
      ...(restore.epoch !== undefined && { isRestored: true }),
    };
  }

  /** Leaves out the models that were at rest, unless the loop has evaluated them since, or a site has changed its state. */
  async #possiblyUnsettled(signal: AbortSignal): Promise<RolloutStatus[]> {
    const { rollouts, workloads, sites } = this.#deps;
    const { reports } = rollouts;
    const tag = JSON.stringify(
      sites.views().map(({ name, ageMs, health }) => [name, !health || ageMs >= siteReportLimits.silentMs]),
    );
    if (this.#atRest.tag !== tag) this.#atRest = { tag, reports: new WeakSet() };
    const atRest = this.#atRest.reports;
    const followed = new Set(workloads.all().map(({ model }) => model));
    const found = new Map<Path, RolloutStatus>();
    for (const series of new Set([...reports.models.within(rootPath), ...followed])) {
      const report = reports.of(series);
      const isIdle = report?.decisions.length === 0 && this.#deps.aliases.names.of(series).length === 0;
      const isResting =
        report === undefined || isIdle || (atRest.has(report) && rollouts.unpolled(series).length === 0);
      if (!followed.has(series) && isResting) continue;
      signal.throwIfAborted();
      const own = await this.#statuses(series, signal, reports.decisionsWithin(series));
      for (const status of own) found.set(status.path, status);
      if (report !== undefined && own.every(isAtRest)) atRest.add(report);
    }
    return [...found.values()];
  }

  async #statuses(path: Path, signal: AbortSignal, recorded?: readonly Decision[]): Promise<RolloutStatus[]> {
    const { slices } = this.#deps;
    const { name, evaluation, models } = await this.#find(path, signal, recorded);
    const { loads } = evaluation;
    const all: RolloutStatus[] = [];
    for (const series of models) {
      const { names } = evaluation.of(series);
      const states = names.map(({ state }) => state);
      const shown = names.filter(
        ({ state }) => !isUnnamed(state) && (state.serving !== undefined || loads.driving(state).length > 0),
      );
      for (const step of shown)
        if ((name ?? step.state.name) === step.state.name) all.push(statusOf(step, states, loads));
      const hasOwnMain = (name ?? mainName) === mainName && !shown.some(({ state }) => state.name === mainName);
      if (hasOwnMain) all.push(...(await this.#latestUpload(series, states, loads)));
      await slices.pauseIfDue();
    }
    return all;
  }

  async change(request: Request<"changeRollout">, context: RequestContext): Promise<Reply<"changeRollout">> {
    const { aliases, rollouts, leadership, access } = this.#deps;
    const { action, full = false } = request;
    const path = parsePath(request.path);
    const operator = {
      by: access.nameOf(context),
      nowMs: leadership.proposer.nowMs(),
      epoch: rollouts.restore.epoch,
    };
    if (action === "resume" && !mayHaveAlias(baseName(path))) {
      await this.#endHolds(path, operator, context.signal);
      return {};
    }
    const name = splitAlias(path);
    const { loads } = (await this.#find(path, context.signal)).evaluation;
    const isHeldMain = action === "resume" && name.name === mainName;
    if (aliases.get(path) === undefined && loads.driving(name).length === 0 && !isHeldMain) throw absent(path);
    if (action === "promote" || action === "abort" || action === "retry") aliases.requireOwn(path);
    if (action === "retry") {
      await this.#retry(name, request.version, loads, operator);
      return {};
    }
    const waitsOf = (now: NameState): Step => ({ ...stepOf(now, aliases.names.of(name.series), loads), state: now });
    const endsSiteRollback = action === "resume" && aliases.isManaged(path);
    const before = aliases.names.get(name);
    const [refused] = endsSiteRollback && before.next === undefined ? abortable(waitsOf(before)) : [];
    await aliases.names.change(name, (now) => {
      const version = expectedVersion(waitsOf(now), request);
      if (action === "promote") return promote(now, full, operator);
      if (action === "abort") {
        if (version === undefined)
          throw noRollout(now, "see `headpond rollout status`, or leave the served version with `headpond rollback`");
        return abort(
          now,
          {
            version,
            isUsable: (each) => isUsable(each, now, aliases.names.of(name.series), loads),
            locate: (each) => locate(each, now, loads),
          },
          operator,
        );
      }
      const rejected = now.rejected.filter(({ homeEpoch }) => !endsSiteRollback || homeEpoch !== undefined);
      return { pause, resume }[action]({ ...now, rejected }, operator);
    });
    // Another name may have rejected the version that home wants for this one.
    if (refused !== undefined) await aliases.accept(name.series, refused);
    return {};
  }

  /** Without `wanted`, the last version that this name has rejected and not passed, or else the model's last. */
  async #retry(name: Name, wanted: string | undefined, loads: NameLoads, operator: Operator): Promise<void> {
    const { aliases } = this.#deps;
    const { serving, rejected, doubt } = aliases.names.get(name);
    const own = [...rejected, ...(doubt?.isLifted ? [doubt.rejection] : [])].filter(
      (each) => serving === undefined || !isNewer(serving, each, name.series),
    );
    const rejection = [...rejectedBy(aliases.names.of(name.series)), ...own].findLast((each) => isCalled(each, wanted));
    if (rejection === undefined) {
      const what = wanted === undefined ? "no version" : `no version ${wanted}`;
      throw new HeadpondError(
        "not-found",
        `${what} of ${modelLabel(name.series)} is rejected: see \`headpond models versions\``,
      );
    }
    const { path, commit, contents } = rejection;
    if (loads.facts.entriesIn(path) === undefined)
      throw new HeadpondError("not-found", `${path} is no longer in the store: publish a new version`);
    const to = { path, ...defined({ commit, contents }) };
    const start = (now: NameState): NameState => retry(aliases.accepted(now, to), to, planOf(now, loads), operator);
    // A refusal must lift no rejection, and that of another name would end the new rollout.
    start(aliases.names.get(name));
    for (const other of aliases.names.of(name.series))
      if (other.name !== name.name) await aliases.names.change(other, (now) => aliases.accepted(now, to));
    await aliases.names.change(name, start);
  }

  /** Leaves pauses in place. */
  async #endHolds(path: Path, { epoch }: Operator, signal: AbortSignal): Promise<void> {
    const { aliases, rollouts } = this.#deps;
    if (path === rootPath) return rollouts.restore.end();
    if (epoch === undefined)
      throw new HeadpondError("invalid", `no restore holds ${path}: name the alias to resume, e.g. ${path}@prod`);
    const { evaluation, models } = await this.#find(path, signal);
    for (const series of models) {
      const names = evaluation.of(series).names.map(({ state }) => state);
      for (const name of [...names.filter((each) => !isUnnamed(each)), { series, name: mainName }]) {
        await aliases.names.change(name, (now) => ({ ...now, epoch }));
      }
    }
  }

  /** One model is decided afresh, so that a version which was just uploaded counts. */
  async #find(path: Path, signal: AbortSignal, recorded?: readonly Decision[]) {
    const { rollouts, workloads } = this.#deps;
    const { series: within, name } = mayHaveAlias(baseName(path))
      ? splitAlias(path)
      : { series: path, name: undefined };
    const { decider, reports } = rollouts;
    const isRecorded = within === rootPath && reports.isComplete;
    const decisions =
      recorded ?? (isRecorded ? reports.decisionsWithin(within) : await decider.decide(signal, { within }));
    const evaluation = await decider.evaluation(
      decisions.filter(({ series }) => isWithin(series, within)),
      within,
      signal,
    );
    // A workload may follow the `main` of a model that has neither a policy nor an alias.
    const followed = name === undefined ? workloads.all() : [];
    const models = [...new Set([...evaluation.models, ...followed.map(({ model }) => model)])].filter((series) =>
      name === undefined ? isWithin(series, within) : series === within,
    );
    return { name, evaluation, models: models.length === 0 ? [within] : models };
  }

  /** The status of a `main` that no policy drives. Empty unless `headpond publish` has made one. */
  async #latestUpload(series: Path, names: readonly NameState[], loads: NameLoads): Promise<RolloutStatus[]> {
    const { versionDirectories, finder } = this.#deps;
    const path = await versionDirectories.main(series);
    if (path === undefined) return [];
    const previous = await versionDirectories.main(series, [path]);
    // Without the commit, pods on any version would count.
    const isFollowed = loads.facts.workloadsOf(series).some(({ alias }) => alias === mainName);
    const model = isFollowed ? await finder.version(series, baseName(path)) : undefined;
    const serving = { path, ...defined({ commit: model?.commit }) };
    const status = statusOf({ state: { ...emptyName(series, mainName), serving } }, names, loads, true);
    return [{ ...status, ...(previous && { previous: { path: previous } }) }];
  }
}

/** The version that a command is about. Throws `version-mismatch` if the request names another, or another wave. */
function expectedVersion(step: Step, { action, version, wave }: Request<"changeRollout">): ModelVersion | undefined {
  const { wave: running = 0 } = positionOf(step.state);
  const candidates = abortable(step);
  // An approval of the finishing rollout must not count for the next one.
  const named = candidates.slice(0, action === "abort" ? undefined : 1).find((each) => isCalled(each, version));
  if ((version === undefined || named !== undefined) && (wave ?? running) === running) return named;
  const path = pathOf(step.state);
  const [to] = candidates;
  const found =
    to === undefined ? "has no running rollout" : `is rolling out ${versionText(path, to)}, in wave ${running}`;
  throw new HeadpondError("version-mismatch", `${modelLabel(path)} ${found}: nothing was changed`);
}

/** By its name, its path or its commit. Without `text`, any version matches. */
function isCalled({ path, commit }: ModelVersion, text: string | undefined): boolean {
  if (text === undefined || [path, modelLabel(path), baseName(path)].includes(text)) return true;
  const digits = text.replace(/^@/, "").toLowerCase();
  return digits.length >= 7 && commit?.startsWith(digits) === true;
}

function isUnsettled(status: RolloutStatus): boolean {
  return (
    status.state !== "complete" ||
    rejectedCount(status) > 0 ||
    status.aborted !== undefined ||
    status.armedMs !== undefined ||
    describeLaggards(status).length > 0 ||
    (status.defect ?? status.warning ?? status.exiting ?? status.ignoredRun) !== undefined
  );
}

/** Whether only an event can unsettle it. A lease on a rejected version, and the silence of a workload, are no events. */
function isAtRest(status: RolloutStatus): boolean {
  return (
    !isUnsettled(status) && status.rejected.length === 0 && status.rows.every((row) => !row.workloads && !row.exiting)
  );
}

function rejectedCount({ rows }: RolloutStatus): number {
  return rows.filter(({ isRejected, outdated }) => isRejected || outdated.some((use) => use.isRejected)).length;
}

export function addRolloutStateMetrics(metrics: Metrics, service: Pick<RolloutService, "unsettled">): void {
  metrics.gaugeVector(
    "headpond_master_rollouts",
    "Names whose rollout is not complete, by state (leader only)",
    ["state"],
    () =>
      rolloutStates
        .filter((state) => state !== "complete")
        .map((state) => ({
          labels: { state },
          value: service.unsettled.filter((each) => each.state === state).length,
        })),
  );
  metrics.gaugeVector(
    "headpond_master_rollout_workloads",
    "Workloads that follow a name and are not available on its version, here and at sites, by state (leader only)",
    ["state"],
    () => {
      const all = service.unsettled.flatMap(({ rows }) => rows.flatMap(({ workloads = [] }) => workloads));
      return ["progressing", "paused", "failed", "unknown"].map((state) => ({
        labels: { state },
        value: all.filter((each) => each.state === state).length,
      }));
    },
  );
  metrics.gaugeVector(
    "headpond_master_rollout_verdicts",
    "Names with workloads whose rollout is unsettled or whose abort is armed, by the verdict on their version (leader only)",
    ["verdict"],
    () =>
      verdicts.map((verdict) => ({
        labels: { verdict },
        value: service.unsettled.filter(({ judgement }) => judgement?.verdict === verdict).length,
      })),
  );
  metrics.gauge(
    "headpond_master_rollouts_auto_aborted",
    "Names whose last rollout a policy has aborted, because most engines that tried its version failed (leader only)",
    () => service.unsettled.filter(({ aborted }) => aborted?.reason !== undefined).length,
  );
  metrics.gauge(
    "headpond_master_rejected_versions_in_use",
    "Names that still serve a rejected version or have leases on one, counted for this cluster and each site (leader only)",
    () => service.unsettled.reduce((sum, status) => sum + rejectedCount(status), 0),
  );
}
