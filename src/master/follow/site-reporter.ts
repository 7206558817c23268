/** Collects a site's health for its report to home, within the limits of the schema. */

import { rootPath } from "../../base/path.ts";
import { checkCluster, worstFindings } from "../../base/status/checks.ts";
import { reportedText, type SiteHealth, siteReportLimits } from "../../base/status/site-reports.ts";
import type { Clock } from "../../io/clock.ts";
import { collectFacts } from "../../rpc/cluster-facts.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { Handlers } from "../../rpc/server.ts";
import type { HomeMirror } from "../policies/home-mirror.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import { ownContext } from "./own-context.ts";
import type { SiteVersions } from "./site-versions.ts";

/** Smaller loads say more about latency than about the link's rate. */
const measuredBytesMin = 16 * 1024 * 1024;
const { listedMax, versionsMax } = siteReportLimits;

/** The part of a report that takes many requests to collect. */
export type CheckedHealth = Omit<SiteHealth, "pendingModels" | "workers">;

export type SiteReporterDependencies = {
  readonly mirror: HomeMirror;
  readonly rollouts: Pick<Rollouts, "readiness">;
  readonly versions: Pick<SiteVersions, "count">;
  /** Those below access control. */
  readonly handlers: () => Handlers<MasterMethods>;
  readonly clock: Clock;
};

export class SiteReporter {
  readonly #deps: SiteReporterDependencies;

  constructor(dependencies: SiteReporterDependencies) {
    this.#deps = dependencies;
  }

  get workerCount(): number {
    return this.#deps.rollouts.readiness.workers().length;
  }

  async health(signal: AbortSignal): Promise<CheckedHealth> {
    const { clock, mirror } = this.#deps;
    const handlers = this.#deps.handlers();
    const context = ownContext(clock, signal);
    const cluster = await handlers.clusterStatus({}, context);
    const facts = await collectFacts(
      cluster,
      clock.wallMs(),
      // Home judges the rollouts.
      (name, request) => (name === "rollouts" ? { rollouts: [] } : handlers[name](request, context)) as never,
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
      findings: [...this.#overflow(), ...worstFindings(checkCluster(facts))]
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

  #overflow(): Pick<ReturnType<typeof checkCluster>[number], "code" | "check" | "state" | "message">[] {
    const { count } = this.#deps.versions;
    if (count <= versionsMax) return [];
    const message = `it lists only ${versionsMax} of ${count} versions, and an alias that waits for one of the others never moves: let policies retain fewer`;
    return [{ code: "site", check: "report", state: "warning", message }];
  }
}
