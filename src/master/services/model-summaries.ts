/** Finds models by name and counts their workers per region. Any master can answer, from its own state. */

import { compareText } from "../../base/compare.ts";
import { defined } from "../../base/defined.ts";
import { versionLabel } from "../../base/models/model-label.ts";
import { combinedUse, type ModelStatus } from "../../base/models/model-status.ts";
import type { Path } from "../../base/path.ts";
import { egressDomain } from "../../base/place.ts";
import type { ModelSummary } from "../../base/status/summaries.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { Models } from "../models/models.ts";
import type { PolicyService } from "../policies/policy-service.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { BlockMap } from "../workers/block-map.ts";

const behindMax = 10;
const copiesMax = 3;

export type ModelSummariesDependencies = {
  readonly models: Pick<Models, "recent" | "cachedOn" | "holding" | "statusOf">;
  readonly policies: Pick<PolicyService, "labelled">;
  readonly jobs: Pick<Jobs, "workersLoading">;
  readonly blockMap: Pick<BlockMap, "holders">;
  readonly slices: Pick<TimeSlices, "forEach">;
};

export class ModelSummaries {
  readonly #deps: ModelSummariesDependencies;

  constructor(dependencies: ModelSummariesDependencies) {
    this.#deps = dependencies;
  }

  /** The recent models (`Models.recent`) whose path contains `search`, ignoring case. Cached ones come first. */
  async paths({ search = "", worker }: RequestOf<MasterMethods["modelPaths"]>): Promise<{ paths: Path[] }> {
    const { models, blockMap } = this.#deps;
    const wanted = search
      .trim()
      .toLowerCase()
      .replace(/^hf:\/\//, "");
    // The Hub mount spells `org/name` as `models--org--name`.
    const found = (await (worker === undefined ? models.recent() : models.cachedOn(worker))).filter(({ path }) =>
      [path, path.replaceAll("--", "/"), versionLabel(path)].some((text) => text.toLowerCase().includes(wanted)),
    );
    const groups = Map.groupBy(
      found.sort((a, b) => compareText(a.path, b.path)),
      ({ files }) => files.some(({ inodeId, contentVersion }) => blockMap.holders(inodeId, contentVersion).length > 0),
    );
    return { paths: [...(groups.get(true) ?? []), ...(groups.get(false) ?? [])].map(({ path }) => path) };
  }

  /** In the order of `paths`. Those that are not models are left out. */
  async of({
    paths,
    withWorkers = false,
    worker: named,
  }: RequestOf<MasterMethods["modelSummaries"]>): Promise<ModelSummary[]> {
    const { models, policies, jobs, slices } = this.#deps;
    const regionOf = new Map<string, string>();
    const wanted = [...new Set(paths)];
    const holding = await Promise.all(wanted.map((path) => models.holding(path as Path)));
    const found = holding.flatMap((model, i) => (model !== undefined && model.path === wanted[i] ? model : []));
    const statuses: ModelStatus[] = [];
    await slices.forEach(
      found,
      (model) => void statuses.push(models.statusOf(model, { worker: named, withUse: true })),
    );
    return policies.labelled(statuses).map(({ places, ...model }, i) => {
      const loading = jobs.workersLoading(found[i]?.files ?? []);
      const regions = new Map<string, ModelSummary["regions"][number]>();
      const copies: NonNullable<ModelSummary["copies"]> = [];
      for (const { worker, place, state, bytes, lastUsedMs, protection, isPartlyProtected } of places) {
        const region = regionOf.getOrInsertComputed(place, () => egressDomain(place));
        const counts = regions.getOrInsertComputed(region, () => ({
          region,
          workers: 0,
          ready: 0,
          arriving: 0,
          partial: 0,
        }));
        const isArriving = loading.has(worker);
        counts.workers++;
        if (state === "ABSENT" && !isArriving) continue;
        const shown = state === "READY" ? "ready" : isArriving ? "arriving" : "partial";
        counts[shown]++;
        copies.push({ worker, state: shown, bytes, use: defined({ lastUsedMs, protection, isPartlyProtected }) });
      }
      const behind = copies
        .sort((a, b) => a.bytes - b.bytes)
        .flatMap(({ worker, bytes, state }) =>
          state === "ready" ? [] : { worker, bytes, isArriving: state === "arriving" },
        );
      return {
        ...model,
        regions: [...regions.values()].sort((a, b) => compareText(a.region, b.region)),
        ...(withWorkers ? { behind: behind.slice(0, behindMax) } : {}),
        copies: withWorkers ? copies : copies.slice(0, copiesMax),
        use: combinedUse(places),
      };
    });
  }
}
