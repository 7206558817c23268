/** Builds a site's report for its home, within the limits of the schema. */

import { compareText } from "../../base/compare.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { baseName, type Path, parentPath, rootPath } from "../../base/path.ts";
import { checkCluster, worstFindings } from "../../base/status/checks.ts";
import {
  type ReportedVersion,
  reportedText,
  type SiteHealth,
  siteReportLimits,
} from "../../base/status/site-reports.ts";
import type { Clock } from "../../io/clock.ts";
import { collectFacts } from "../../rpc/cluster-facts.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";
import type { Models } from "../models/models.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { HomeMirror } from "../policies/home-mirror.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import { neededByAlias } from "../policies/visited-versions.ts";
import { reportedRollouts, reportedVersions } from "../rollout/site-report.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { ownContext } from "./own-context.ts";

/** Smaller loads say more about latency than about the link's rate. */
const measuredBytesMin = 16 * 1024 * 1024;
const { listedMax, versionsMax } = siteReportLimits;

/** The part of a report that takes many requests to collect. */
export type CheckedHealth = Omit<SiteHealth, "pendingModels" | "workers">;

export type SiteReporterDependencies = {
  readonly mirror: HomeMirror;
  readonly rollouts: Pick<Rollouts, "earlier" | "reports" | "readiness" | "decider">;
  readonly aliases: Pick<AliasStore, "all" | "byTarget">;
  readonly registry: Pick<WorkerRegistry, "serving" | "all">;
  readonly models: Pick<Models, "cached">;
  /** Those below access control. */
  readonly handlers: () => Handlers<MasterMethods>;
  readonly clock: Clock;
};

export class SiteReporter {
  readonly #deps: SiteReporterDependencies;
  /** Length of the last list, before it was truncated to `versionsMax`. */
  #versionCount = 0;

  constructor(dependencies: SiteReporterDependencies) {
    this.#deps = dependencies;
  }

  get workerCount(): number {
    return this.#deps.rollouts.readiness.workers().length;
  }

  /** The parts of a report that rollouts depend on. Both are of one moment, and so cannot contradict each other. */
  async rollouts(
    signal: AbortSignal,
  ): Promise<{ readonly versions: ReportedVersion[]; readonly progress: ReturnType<typeof reportedRollouts> }> {
    const { rollouts, models } = this.#deps;
    const cached = await models.cached();
    const evaluation = rollouts.decider.evaluation(rollouts.reports.decisions);
    const verdicts = await rollouts.decider.verdicts(evaluation, signal);
    const driven = verdicts.flatMap(({ names, policies }) =>
      policies.flatMap((policy) => reportedVersions(policy, names, evaluation.loads)),
    );
    // An alias of another model may lead to the version too.
    for (const row of driven) row.aliases = [...new Set([...row.aliases, ...this.#aliasesOf(row)])].slice(0, listedMax);
    return { versions: this.#versions(driven, cached), progress: reportedRollouts(verdicts, evaluation.loads) };
  }

  /** The versions that home's policies want, then the other models of home that are READY on a worker or needed. */
  #versions(driven: readonly ReportedVersion[], all: Awaited<ReturnType<Models["cached"]>>): ReportedVersion[] {
    const { rollouts, mirror } = this.#deps;
    const known = new Set(driven.map(({ path }) => path));
    const used = this.#usedPaths();
    const others = all.flatMap(({ path, commit, files, subsets }): ReportedVersion[] => {
      const parts = known.has(path) ? [] : [{ files }, ...subsets];
      const readyWorkers = new Set(parts.flatMap((part) => rollouts.readiness.readyOn(part))).size;
      const isMain = mirror.model(parentPath(path) ?? path)?.main === baseName(path);
      const isUnused = !used.has(path) && !isMain && !files.some(({ pinned }) => pinned);
      if (known.has(path) || (readyWorkers === 0 && isUnused) || !mirror.covers(path)) return [];
      return [
        {
          path,
          commit,
          state: "ready",
          readyWorkers,
          wantedWorkers: 0,
          aliases: this.#aliasesOf({ path, commit }),
          isUnused,
        },
      ];
    });
    // Home must not prune what is needed here, least of all if no worker has a copy.
    const listed = new Set([...driven, ...others].map(({ path }) => path));
    for (const path of used) {
      if (!listed.has(path) && mirror.covers(path))
        others.push({
          path,
          commit: "",
          state: "ready",
          readyWorkers: 0,
          wantedWorkers: 0,
          aliases: [],
          isUnused: false,
        });
    }
    this.#versionCount = driven.length + others.length;
    return [
      ...driven,
      ...others.sort((a, b) => Number(a.isUnused) - Number(b.isUnused) || compareText(a.path, b.path)),
    ].slice(0, versionsMax);
  }

  async health(signal: AbortSignal): Promise<CheckedHealth> {
    const { clock, mirror } = this.#deps;
    const handlers = this.#deps.handlers();
    const context = ownContext(clock, signal);
    const cluster = await handlers.clusterStatus({}, context);
    const facts = await collectFacts(
      cluster,
      clock.wallMs(),
      (name, request) => handlers[name](request, context) as never,
    );
    const { total: egress } = await handlers.egress({ by: [] }, context);
    const { jobs } = await handlers.jobs({}, context);
    const { copies } = await handlers.remainingCopies({ path: rootPath, limit: versionsMax }, context);
    // One row for each directory and reason, since all workers may have it.
    const distinct = new Map(
      copies.filter(({ path }) => mirror.covers(path)).map((copy) => [`${copy.reason} ${copy.path}`, copy]),
    );
    const measured = jobs.find(
      ({ state, path, originBytes }) => state === "succeeded" && originBytes >= measuredBytesMin && mirror.covers(path),
    );
    const seconds = ((measured?.finishedMs ?? 0) - (measured?.startedMs ?? 0)) / 1000;
    return {
      findings: [...this.#overflow(), ...worstFindings(checkCluster({ ...facts, rollouts: undefined }))]
        .slice(0, listedMax)
        .map(({ code = "", check, state, message }) => ({
          code,
          state: state === "problem" ? state : "warning",
          message: reportedText(`${check}: ${message}`),
        })),
      waits: (facts.waits ?? [])
        .filter(({ path }) => mirror.covers(path))
        .slice(0, listedMax)
        .map(({ kind, path, cause, message, remedy, etaSeconds }) => ({
          kind,
          path,
          cause,
          message: reportedText(message),
          ...(remedy && { remedy: reportedText(remedy) }),
          ...(etaSeconds !== undefined && { etaSeconds: Math.ceil(etaSeconds) }),
        })),
      egress,
      ...(distinct.size > 0 && { deleted: [...distinct.values()].slice(0, listedMax) }),
      ...(measured !== undefined && seconds > 0 && { bytesPerSecond: Math.round(measured.originBytes / seconds) }),
    };
  }

  #usedPaths(): ReadonlySet<Path> {
    const { aliases, rollouts, registry } = this.#deps;
    const open = [...registry.all()].flatMap(({ leases = [], shown = [] }) => [
      ...leases,
      ...shown.filter(({ inUse }) => inUse),
    ]);
    const held = rollouts.reports.decisions.flatMap((decision) => decision.held);
    return new Set([...aliases.all().flatMap(neededByAlias), ...[...open, ...held].map(({ path }) => path)]);
  }

  #overflow(): Pick<ReturnType<typeof checkCluster>[number], "code" | "check" | "state" | "message">[] {
    if (this.#versionCount <= versionsMax) return [];
    const message = `it lists only ${versionsMax} of ${this.#versionCount} versions, and an alias that waits for one of the others never moves: let policies retain fewer`;
    return [{ code: "site", check: "report", state: "warning", message }];
  }

  #aliasesOf(version: Pick<ReportedVersion, "path" | "commit">): string[] {
    const aliases = this.#deps.aliases.byTarget(false).get(version.path) ?? [];
    return aliases
      .slice(0, listedMax)
      .filter((alias) => (this.#deps.rollouts.earlier.servedBy(alias) ?? version.commit) === version.commit)
      .map(({ path }) => splitAlias(path).name);
  }
}
