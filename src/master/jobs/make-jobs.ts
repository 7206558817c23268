/** Builds the load job manager, with the prices and rate limits that its plans use. */

import { ownNetwork } from "../../base/egress/prices.ts";
import { type EgressParts } from "../egress/make-egress.ts";
import { Leadership } from "../leader/leadership.ts";
import { type LeaderParts } from "../leader/make-leadership.ts";
import { committedFiles } from "../models/committed-files.ts";
import { FileReader, type FileReaderDependencies } from "../models/file-reader.ts";
import { type ModelParts } from "../models/make-models.ts";
import { type BaseParts } from "../state/make-state.ts";
import { locationOfMount, originBudget } from "../state/mount-options.ts";
import { type WorkerParts } from "../workers/make-workers.ts";
import { CommitFiles } from "./commit-files.ts";
import { EncodingSurvey } from "./encoding-survey.ts";
import { Jobs, type JobsDependencies } from "./jobs.ts";
import { type LoadPrices } from "./load-price.ts";

type Parts = BaseParts &
  LeaderParts &
  WorkerParts &
  ModelParts &
  Pick<FileReaderDependencies, "blobOwners"> &
  Required<Pick<JobsDependencies, "selections" | "quotas" | "orders" | "protection">> & {
    readonly egress: EgressParts;
  };

export function makeJobs(parts: Parts): Jobs {
  const { namespace, leadership, blockMap, files, models, egress, clock, logger, limits } = parts;
  const reader = new FileReader(parts);
  const survey = new EncodingSurvey({
    filesOfBase: async ({ path, commit }, max, signal) =>
      commit === undefined ? files.known(path, max, signal) : committedFiles(namespace, path, commit),
    read: (...range) => reader.readCached(...range),
    shardIndexes: parts.shardIndexes,
    blockMap,
    clock,
    logger,
  });
  const jobs = new Jobs({
    ...parts,
    survey,
    commits: new CommitFiles(parts),
    waitsFor: (path) => egress.budgets.waitsFor(path),
    rootsOf: (descriptors) => models.rootsOf(descriptors),
    prices: () => loadPrices(leadership, egress),
    storeOf: (path) => leadership.mountOf(path)?.uri,
    originBudgetOf: (path) => originBudget(leadership.mountOf(path)?.options ?? {}).bytesPerSecond,
    limits: limits.jobs,
    runLimits: limits.jobRuns,
  });
  egress.recorder.onCounted((counts) => jobs.moved(counts));
  return jobs;
}

function loadPrices(leadership: Leadership, { prices, budgets }: EgressParts): LoadPrices {
  prices.table();
  return {
    prices: prices.current,
    storeOf: (mountId) => {
      const mount = leadership.namespace.mountWithSecrets(mountId);
      return mount === undefined ? ownNetwork : locationOfMount(mount);
    },
    isCluster: (mountId) => /^headpond:/i.test(leadership.namespace.mountWithSecrets(mountId)?.uri ?? ""),
    budgets: budgets.checkAndNotify(),
  };
}
