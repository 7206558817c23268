/** Raises the feature level on request, once every master and worker supports the new one. */

import type { ClusterStatus, FeatureLevelChange } from "../../base/cluster.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { Logger } from "../../io/logger.ts";
import { changeTimesLevel, featureLevelMax } from "../../namespace/feature-level.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import { changeTimesStart } from "../state/change-times.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";
import type { RegisteredWorker, WorkerRegistry } from "../workers/worker-registry.ts";

/** Each level above the first, with the first release that supports it. */
export const featureLevels: readonly { readonly level: number; readonly release: string; readonly enables: string }[] =
  [
    { level: 2, release: "0.1.0 (build a514ed5)", enables: "hf:// mounts, caching files with equal content once" },
    { level: 3, release: "0.1.0 (build a514ed5)", enables: "access control, encrypted secrets" },
    {
      level: 4,
      release: "0.1.0 (build a514ed5)",
      enables: "the egress report and budgets, aliases, policies, webhooks",
    },
    { level: 5, release: "0.1.0 (build a514ed5)", enables: "workers:// mounts" },
    { level: 6, release: "0.2.0", enables: "staged writes with an atomic commit" },
    {
      level: 7,
      release: "0.3.0",
      enables:
        "file selections in loads and policies, policies with owners or worker labels, serving Hub models through outages and deletions, changing hub.* settings, read leases",
    },
    { level: 8, release: "0.4.0", enables: "symbolic links" },
    {
      level: 9,
      release: "0.5.0",
      enables: "detecting files on file:// mounts that are replaced with the same size and time",
    },
    { level: 10, release: "0.6.0", enables: "workers:// mounts with an archive" },
    { level: 11, release: "0.8.0", enables: "sites, savings from compression in the egress report" },
    { level: 12, release: "0.9.0", enables: "archives that finish a rotated checkpoint, oci:// mounts" },
    { level: 13, release: "0.9.0", enables: "journaled rollouts, waves, relays, new ids after a restore" },
    { level: 14, release: "0.10.0", enables: "--auto-abort, rollouts that remember their workloads after an election" },
    {
      level: 15,
      release: "0.10.0",
      enables:
        "images, tar layers and tags as versions on oci:// mounts, changing the tag of a mount, loading earlier commits",
    },
    {
      level: 16,
      release: "0.11.0",
      enables: "caching the unchanged weights of published versions once in every cluster",
    },
    {
      level: 17,
      release: "0.12.0",
      enables: "separating the cached files of different teams, the mount option sharing",
    },
    { level: 18, release: "0.13.0", enables: "earlier commits that keep their cached files when those are shared" },
    {
      level: 19,
      release: "0.13.0",
      enables:
        "higher limits for many customers, hiding a symbolic link from one token only, charging `workers://` files to their writer",
    },
  ];

/** Maximum nodes named in one message. */
const blockersNamedMax = 20;

export type UpgradeServiceDependencies = {
  readonly id: string;
  readonly leadership: Pick<Leadership, "namespace" | "journal" | "proposer" | "leads" | "clock" | "mounts">;
  readonly registry: Pick<WorkerRegistry, "all" | "get">;
  readonly known: Pick<KnownWorkers, "missing">;
  readonly logger: Logger;
};

export class UpgradeService {
  readonly #deps: UpgradeServiceDependencies;

  constructor(dependencies: UpgradeServiceDependencies) {
    this.#deps = dependencies;
  }

  status(): Pick<ClusterStatus, "featureLevel" | "featureLevelAvailable" | "featureLevelBlockers"> {
    const { featureLevel } = this.#deps.leadership.namespace;
    if (featureLevel >= featureLevelMax) return { featureLevel };
    const featureLevelBlockers = this.#blockers(featureLevelMax, false);
    return { featureLevel, featureLevelAvailable: featureLevelMax, featureLevelBlockers };
  }

  /** Idempotent. Throws `unsupported`, naming the nodes that are too old or unreachable. */
  async raise(
    request: RequestOf<MasterMethods["raiseFeatureLevel"]>,
    { peer, remote }: Pick<RequestContext, "peer" | "remote">,
  ): Promise<FeatureLevelChange> {
    const { leadership, logger } = this.#deps;
    const { namespace, proposer } = leadership;
    const { level = featureLevelMax, dryRun = false, ignoreLostWorkers = false } = request;
    const from = namespace.featureLevel;
    if (level <= from) return { from, to: from, enables: [] };
    if (level > featureLevelMax) {
      throw new HeadpondError("unsupported", `the leader supports feature levels up to ${featureLevelMax}: upgrade it`);
    }
    const blockers = this.#blockers(level, ignoreLostWorkers);
    if (blockers.length > 0) {
      const message = `cannot raise the feature level from ${from} to ${level}: ${blockers.join("; ")}`;
      throw new HeadpondError("unsupported", message, { details: { featureLevel: from } });
    }
    const steps = featureLevels.filter((step) => step.level > from && step.level <= level);
    const change = { from, to: level, enables: steps.map(({ enables }) => enables) };
    const oldestRelease = steps.at(-1)?.release;
    if (!dryRun) {
      // Exclusive, because a concurrent request may raise it further, and the level never goes down.
      await proposer.alone(async (propose) => {
        if (namespace.featureLevel >= level) return;
        if (namespace.featureLevel < changeTimesLevel && level >= changeTimesLevel) {
          const start = changeTimesStart(leadership.mounts(), leadership.clock.wallMs());
          if (start !== undefined) await propose({ ...start, timeMs: proposer.nowMs() });
        }
        await propose({ kind: "set-feature-level", level, timeMs: proposer.nowMs() });
        const by = { client: peer.name, remote, neededBy: request.neededBy };
        logger.warn("feature level raised: older releases cannot run this cluster", { from, to: level, ...by });
      });
    }
    return oldestRelease === undefined ? change : { ...change, oldestRelease };
  }

  /** An unreachable master always blocks: it may have been downgraded since its last report. */
  #blockers(level: number, ignoreLostWorkers: boolean): string[] {
    const { id: ownId, leadership, registry, known } = this.#deps;
    const found: string[] = [];
    for (const { id, reachable, featureLevel } of leadership.journal.cluster?.members() ?? []) {
      if (id === ownId) continue;
      if (!reachable || featureLevel === undefined) found.push(`master ${id} is unreachable: start or remove it`);
      else if (featureLevel < level) found.push(`master ${id} supports only level ${featureLevel}: upgrade it`);
    }
    const lost = leadership.leads ? known.missing().filter((id) => registry.get(id) === undefined) : [];
    for (const worker of registry.all()) {
      if (worker.state === "lost") lost.push(worker.id);
      else if (levelOfWorker(worker) < level) found.push(`worker ${worker.id} runs ${worker.version}: upgrade it`);
    }
    for (const id of ignoreLostWorkers ? [] : lost) {
      found.push(`worker ${id} is unreachable: start it, or use --ignore-lost-workers`);
    }
    const more = found.length - blockersNamedMax;
    return more > 0 ? [...found.slice(0, blockersNamedMax), `${more} more`] : found;
  }
}

/** The highest level that a worker's release supports. */
function levelOfWorker({ version, keeps, featureLevel }: RegisteredWorker): number {
  if (featureLevel !== undefined) return featureLevel;
  // Two builds report 0.1.0, and only the later one can store `workers://` files.
  if (version === "0.1.0") return keeps ? 5 : 1;
  const unsupported = featureLevels.find(({ release }) => version.localeCompare(release, "en", { numeric: true }) < 0);
  return unsupported === undefined ? featureLevelMax : unsupported.level - 1;
}
