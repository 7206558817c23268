/** Raises the feature level on request, once every master and worker supports the new one. */

import type { ClusterStatus, FeatureLevelChange } from "../../base/cluster.ts";
import { HeadpondError } from "../../base/errors.ts";
import { oldestFeatureLevel } from "../../base/releases.ts";
import type { Logger } from "../../io/logger.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";

/** A level above `oldestFeatureLevel`, with the first release that supports it. */
export type LaterLevel = { readonly level: number; readonly release: string; readonly enables: string };

/**
 * In ascending order. Until the cluster has a level, a request that needs it must fail as `unsupported` with the details
 * `featureLevel` and `needed`, from which a client raises it (client/feature-level.ts).
 */
export const laterLevels: readonly LaterLevel[] = [];

/** Maximum nodes named in one message. */
const blockersNamedMax = 20;

export type UpgradeServiceDependencies = {
  readonly id: string;
  readonly levels: readonly LaterLevel[];
  readonly leadership: Pick<Leadership, "namespace" | "journal" | "proposer" | "leads">;
  readonly registry: Pick<WorkerRegistry, "all" | "get">;
  readonly known: Pick<KnownWorkers, "missing">;
  readonly logger: Logger;
};

export class UpgradeService {
  readonly #deps: UpgradeServiceDependencies;

  constructor(dependencies: UpgradeServiceDependencies) {
    this.#deps = dependencies;
  }

  get #newest(): number {
    return this.#deps.levels.at(-1)?.level ?? oldestFeatureLevel;
  }

  status(): Pick<ClusterStatus, "featureLevel" | "featureLevelAvailable" | "featureLevelBlockers"> {
    const { featureLevel } = this.#deps.leadership.namespace;
    if (featureLevel >= this.#newest) return { featureLevel };
    const featureLevelBlockers = this.#blockers(this.#newest, false);
    return { featureLevel, featureLevelAvailable: this.#newest, featureLevelBlockers };
  }

  /** Idempotent. Throws `unsupported`, naming the nodes that are too old or unreachable. */
  async raise(
    request: RequestOf<MasterMethods["raiseFeatureLevel"]>,
    { peer, remote }: Pick<RequestContext, "peer" | "remote">,
  ): Promise<FeatureLevelChange> {
    const { leadership, logger } = this.#deps;
    const { namespace, proposer } = leadership;
    const { level = this.#newest, dryRun = false, ignoreLostWorkers = false } = request;
    const from = namespace.featureLevel;
    if (level <= from) return { from, to: from, enables: [] };
    if (level > this.#newest) {
      throw new HeadpondError("unsupported", `the leader supports feature levels up to ${this.#newest}: upgrade it`);
    }
    const blockers = this.#blockers(level, ignoreLostWorkers);
    if (blockers.length > 0) {
      const message = `cannot raise the feature level from ${from} to ${level}: ${blockers.join("; ")}`;
      throw new HeadpondError("unsupported", message, { details: { featureLevel: from } });
    }
    const steps = this.#deps.levels.filter((step) => step.level > from && step.level <= level);
    const change = { from, to: level, enables: steps.map(({ enables }) => enables) };
    const oldestRelease = steps.at(-1)?.release;
    if (!dryRun) {
      // Exclusive, because a concurrent request may raise it further, and the level never goes down.
      await proposer.alone(async (propose) => {
        if (namespace.featureLevel >= level) return;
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
      else if (worker.featureLevel < level) found.push(`worker ${worker.id} runs ${worker.version}: upgrade it`);
    }
    for (const id of ignoreLostWorkers ? [] : lost) {
      found.push(`worker ${id} is unreachable: start it, or use --ignore-lost-workers`);
    }
    const more = found.length - blockersNamedMax;
    return more > 0 ? [...found.slice(0, blockersNamedMax), `${more} more`] : found;
  }
}
