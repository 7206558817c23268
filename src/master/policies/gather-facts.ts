/** Gives the core of rollouts its view of this cluster (rollout/facts.ts). */

import { isHeadpondError } from "../../base/errors.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import { type LeaseStatus, protectsFiles } from "../../base/models/leases.ts";
import type { WorkloadRow } from "../../base/models/workload-report.ts";
import { type Path, parentPath } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { Jobs } from "../jobs/jobs.ts";
import { type EarlierCommits } from "../models/earlier-commits.ts";
import { type Manifests } from "../models/manifests.ts";
import { nameOf } from "../rollout/demand-names.ts";
import type { HomeFacts, RolloutFacts, SiteFacts } from "../rollout/facts.ts";
import type { Proposer } from "../state/proposer.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import type { LoadProblems } from "./load-problems.ts";
import type { LoadProgress } from "./load-progress.ts";
import type { NameDriver } from "./name-driver.ts";
import type { PolicyStore } from "./policy-store.ts";
import type { PolicyVersions } from "./policy-versions.ts";
import type { Publishing } from "./publishing.ts";
import type { Readiness } from "./readiness.ts";
import type { RestoreHold } from "./restore-hold.ts";
import type { Retention } from "./retention.ts";
import type { RevisionTrees } from "./revision-trees.ts";
import type { SelectionStore } from "./selection-store.ts";
import type { VersionStore } from "./version-store.ts";

export type FactSources = {
  readonly proposer: Pick<Proposer, "nowMs">;
  readonly policies: Pick<PolicyStore, "rules">;
  readonly lines: Pick<PolicyVersions, "unpolled">;
  readonly restore: Pick<RestoreHold, "current">;
  readonly sites: SiteFacts;
  readonly mirror: HomeFacts;
  readonly namespace: Pick<Namespace, "find" | "stat" | "mountOf" | "syncedMs">;
  readonly trees: Pick<RevisionTrees, "filesOf">;
  readonly versions: Pick<VersionStore, "of">;
  readonly publishing: Pick<Publishing, "progressOf">;
  readonly manifests: Pick<Manifests, "knownChanges">;
  readonly earlier: Pick<EarlierCommits, "contentsOf" | "equivalents">;
  readonly selections: Pick<SelectionStore, "of">;
  readonly registry: Pick<WorkerRegistry, "all" | "present">;
  readonly readiness: Readiness;
  readonly jobs: Pick<Jobs, "demanded">;
  readonly progress: LoadProgress;
  readonly retention: Pick<Retention, "wasJustFreed">;
  readonly problems: LoadProblems;
  readonly workloads: { of(model: Path): readonly WorkloadRow[] };
  readonly starts: { of: NonNullable<RolloutFacts["startsOf"]> };
  readonly driver: Pick<NameDriver, "errorOf" | "waitedMs">;
  /** For how long this leader has waited for the first report of the workloads. */
  readonly awaitedMs: () => number;
};

/** A worker's leases, which each of its reports replaces, by model. */
const indexedLeases = new WeakMap<readonly LeaseStatus[], ReadonlyMap<Path, readonly LeaseStatus[]>>();

export function gatherFacts(sources: FactSources): RolloutFacts {
  const { proposer, namespace, trees, registry, readiness, problems, driver } = sources;
  return {
    get nowMs() {
      return proposer.nowMs();
    },
    rulesAbove: (path) => sources.policies.rules.above(path),
    restore: sources.restore.current,
    sites: sources.sites,
    home: sources.mirror,
    entriesIn: (path) => {
      const status = namespace.find(path);
      return status && (status.childCount ?? 0);
    },
    mayReappear: (path, sinceMs) => {
      const mount = namespace.mountOf(path);
      if (mount === undefined) return true;
      let above = parentPath(path);
      while (above !== undefined && namespace.find(above) === undefined) above = parentPath(above);
      const isListed = above !== undefined && namespace.syncedMs(namespace.stat(above).inodeId) > 0;
      return !isListed && namespace.stat(mount.path).createdMs >= sinceMs;
    },
    unpolledOf: (series) => sources.lines.unpolled(series, sources.policies.rules)[0],
    filesOf: (path, commit) => {
      try {
        return trees.filesOf(path, commit);
      } catch (error) {
        if (isHeadpondError(error, "not-found")) return undefined;
        throw error;
      }
    },
    publishedOf: (series) => sources.versions.of(series),
    checkOf: (version) => sources.publishing.progressOf(version),
    changesOf: (version) => sources.manifests.knownChanges(version),
    equivalentsOf: ({ path, contents = sources.earlier.contentsOf(path) ?? "" }) =>
      sources.earlier.equivalents(path, contents),
    contentsOf: ({ path, commit }) => commit && sources.earlier.contentsOf(path, commit),
    selectionsOf: (path) => sources.selections.of(path),
    workers: () => readiness.workers(),
    areAllWorkersLive: () => {
      const workers = [...registry.all()];
      return workers.length > 0 && workers.every(({ state }) => state === "live");
    },
    readyOn: (version) => readiness.readyOn(version),
    isLoading: (version) => [...sources.jobs.demanded()].some(({ demand }) => demand === nameOf(version)),
    progressOf: (loads) => sources.progress.of(loads),
    loadProblemOf: (version) => problems.of(version),
    lacksSpace: (version) => problems.lacksSpace(version),
    wasJustFreed: (version) => sources.retention.wasJustFreed(version),
    leasesOf: (series) =>
      registry
        .present()
        .flatMap(
          ({ leases }) =>
            (leases && indexedLeases.getOrInsertComputed(leases, () => leasesByModel(leases)).get(series)) ?? [],
        ),
    workloadsOf: (series) =>
      sources.workloads.of(series).map((row) => ({ ...row, ageMs: row.ageMs ?? sources.awaitedMs() })),
    startsOf: (name) => sources.starts.of(name),
    errorOf: (name) => driver.errorOf(name),
    waitedMs: (name, reason) => driver.waitedMs(name, reason),
  };
}

/** A leased path is a model that is overwritten in place, or a version of one. */
function leasesByModel(leases: readonly LeaseStatus[]): Map<Path, LeaseStatus[]> {
  const byModel = new Map<Path, LeaseStatus[]>();
  for (const lease of leases.filter(protectsFiles)) {
    for (const model of [lease.path, snapshotOf(lease.path)?.repository ?? parentPath(lease.path)])
      byModel.getOrInsertComputed(model as Path, () => []).push(lease);
  }
  return byModel;
}
