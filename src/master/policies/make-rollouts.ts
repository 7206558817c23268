/** Assembles the stores of policies, the loop of rollouts, and what the handlers need of both. */

import { Inspection } from "../../base/models/inspection.ts";
import { homeOwner } from "../../base/models/policies.ts";
import { type Path, rootPath } from "../../base/path.ts";
import type { Metrics } from "../../io/metrics.ts";
import { FileReader, type FileReaderDependencies } from "../models/file-reader.ts";
import type { Manifests } from "../models/manifests.ts";
import { blockingCauses } from "../rollout/waits.ts";
import { type FactSources, gatherFacts } from "./gather-facts.ts";
import type { HomeMirror } from "./home-mirror.ts";
import { LoadProblems, type LoadProblemsDependencies } from "./load-problems.ts";
import { LoadProgress, type LoadProgressDependencies } from "./load-progress.ts";
import { NameDriver } from "./name-driver.ts";
import { PolicyDecider, type PolicyDeciderDependencies } from "./policy-decider.ts";
import { PolicyStore } from "./policy-store.ts";
import { PolicyVersions, type PolicyVersionsDependencies } from "./policy-versions.ts";
import { publishingLimits as limitsDefault, Publishing, type PublishingDependencies } from "./publishing.ts";
import { Readiness, type ReadinessDependencies } from "./readiness.ts";
import { ReadyNotices, type ReadyNoticesDependencies } from "./ready-notices.ts";
import { RestoreHold } from "./restore-hold.ts";
import { Retention, type RetentionDependencies } from "./retention.ts";
import { RevisionTrees } from "./revision-trees.ts";
import { RolloutController, type RolloutControllerDependencies } from "./rollout-controller.ts";
import { RolloutReports } from "./rollout-reports.ts";
import { servedNear } from "./served-at-site.ts";
import type { FollowedDocumentsParts } from "./stored-documents.ts";
import { VersionCheck, type VersionCheckDependencies } from "./version-check.ts";
import { VersionCopies, type VersionCopiesDependencies } from "./version-copies.ts";
import { VersionStore } from "./version-store.ts";

/** Models with their own series in the metrics of wanted and READY workers. */
const measuredModelsMax = 200;

type Made =
  | "trees"
  | "reader"
  | "copies"
  | "versions"
  | "lines"
  | "publishing"
  | "policies"
  | "inspection"
  | "ready"
  | "restore"
  | "decider"
  | "driver"
  | "retention"
  | "readiness"
  | "problems"
  | "progress"
  | "reports"
  | "awaitedMs";

export type Rollouts = ReturnType<typeof makeRollouts>;

type Parts = Omit<RolloutControllerDependencies, Made> &
  Omit<FactSources, Made> &
  Pick<PolicyDeciderDependencies, "withinQuotas"> &
  FileReaderDependencies &
  LoadProblemsDependencies &
  LoadProgressDependencies &
  ReadinessDependencies &
  RetentionDependencies &
  Omit<VersionCheckDependencies, Made> &
  Omit<VersionCopiesDependencies, Made> &
  Omit<ReadyNoticesDependencies, "quietMs"> &
  Omit<PolicyVersionsDependencies, Made> &
  Omit<PublishingDependencies, Made | "limits"> & {
    readonly mirror: HomeMirror;
    readonly changedSettings: FollowedDocumentsParts["changedSettings"];
    readonly namespace: ConstructorParameters<typeof RevisionTrees>[0]["namespace"];
    readonly blockMap: ConstructorParameters<typeof RevisionTrees>[0]["blockMap"];
    readonly revisions: ConstructorParameters<typeof RevisionTrees>[0]["revisions"];
    readonly inspection: Pick<Inspection, "defectOf">;
    readonly clusterId: string;
    readonly metrics: Metrics;
    readonly hubRoot: Path | undefined;
    readonly publishingLimits: PublishingDependencies["limits"];
  };

export function makeRollouts(parts: Parts & { readonly manifests: Pick<Manifests, "compare"> }) {
  const { namespace, terms, clock, publishingLimits: limits = {} } = parts;
  const versions = new VersionStore({ ...parts, isThere: (path) => namespace.find(path) !== undefined });
  const trees = new RevisionTrees(parts);
  const reader = new FileReader(parts);
  const inspection: Pick<Inspection, "defectOf"> = {
    defectOf: async (root, files, signal) =>
      (await parts.manifests.compare(root, signal)).defect ?? parts.inspection.defectOf(root, files, signal),
  };
  const policies = new PolicyStore(parts);
  const hasNamesFrom = (timeMs: number): boolean =>
    parts.sites.sharing(rootPath).length > 0 ||
    policies.rules
      .all()
      .some(({ policy }) => (policy.alias !== undefined || policy.owner === homeOwner) && policy.changedMs <= timeMs);
  const restore = new RestoreHold({ ...parts, hasNamesFrom });
  const lines = new PolicyVersions({ ...parts, trees, versions });
  const copies = new VersionCopies({ ...parts, versions });
  const publishing = new Publishing({ ...parts, copies, inspection, versions, limits });
  const ready = new ReadyNotices({ ...parts, quietMs: limits.quietMs ?? limitsDefault.quietMs });
  const readiness = new Readiness(parts);
  const reports = new RolloutReports({ ...parts, readiness });
  const firstAskedMs = terms.local(() => clock.monotonicMs());
  const all = {
    ...parts,
    versions,
    trees,
    policies,
    restore,
    lines,
    publishing,
    ready,
    readiness,
    reports,
    problems: new LoadProblems(parts),
    progress: new LoadProgress(parts),
    retention: new Retention(parts),
    driver: new NameDriver(parts),
    awaitedMs: () => clock.monotonicMs() - firstAskedMs(),
  };
  const decider = new PolicyDecider({ ...all, facts: () => gatherFacts(all) });
  const controller = new RolloutController({ ...all, decider });
  addRolloutMetrics(parts.metrics, reports, controller);
  return {
    controller,
    check: new VersionCheck({ ...all, inspection }),
    damageOf: (version: Parameters<Publishing["damageOf"]>[0]) => publishing.damageOf(version),
    earlier: parts.earlier,
    copies,
    decider,
    policies,
    versions,
    restore,
    readiness,
    reports,
    reader,
    isSeries: (directory: Path) => lines.isSeries(directory),
    unpolled: (path: Path) => lines.unpolled(path, policies.rules),
    servedNear: (path: Path): Path[] => servedNear(path, all),
    /** Called before a webhook subscribes to `ready`. */
    skipReadyModels: (): Promise<void> => ready.skipExisting(),
  };
}

export function addRolloutMetrics(
  metrics: Metrics,
  reports: Pick<RolloutReports, "obstacles" | "targets" | "belowTargetCount">,
  controller: Pick<RolloutController, "evaluationCounts">,
): void {
  metrics.totalVector(
    "headpond_master_model_evaluations_total",
    "Evaluations of a model by the leader. The cause is an event that concerns a `served` model or another (`changed`), a `waiting` rollout, a `wide` event such as a new worker, or the periodic `sweep`",
    ["cause"],
    () => Object.entries(controller.evaluationCounts).map(([cause, value]) => ({ labels: { cause }, value })),
  );
  metrics.gauge(
    "headpond_master_models_below_target",
    "Model versions that are READY on fewer workers than their policies want (leader only)",
    () => reports.belowTargetCount,
  );
  metrics.gaugeVector(
    "headpond_master_model_wanted_workers",
    `Copies of a model version that policies want, for up to ${measuredModelsMax} versions, those below target first (leader only)`,
    ["model"],
    () => reports.targets(measuredModelsMax).map(({ path, wanted }) => ({ labels: { model: path }, value: wanted })),
  );
  metrics.gaugeVector(
    "headpond_master_model_ready_workers",
    "The part of `headpond_master_model_wanted_workers` that is READY",
    ["model"],
    () => reports.targets(measuredModelsMax).map(({ path, ready }) => ({ labels: { model: path }, value: ready() })),
  );
  metrics.gaugeVector(
    "headpond_master_rollouts_blocked",
    "Model versions that a policy cannot roll out, by cause (leader only)",
    ["cause"],
    () => {
      // An owner's pool may be scaled to zero, which is normal.
      const blocked = reports.obstacles.filter(
        ({ cause, version }) => cause !== "no-workers" || version.ownedPolicy === undefined,
      );
      const byCause = Map.groupBy(blocked, ({ cause }) => cause);
      return blockingCauses.map((cause) => ({ labels: { cause }, value: byCause.get(cause)?.length ?? 0 }));
    },
  );
}
