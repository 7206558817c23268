/** Builds the components that view directory trees as models and revisions. */

import { Inspection } from "../../base/models/inspection.ts";
import { ShardIndexes } from "../../base/models/shard-indexes.ts";
import type { Path } from "../../base/path.ts";
import { parseOffThread } from "../../io/model-json.ts";
import { type LeaderParts } from "../leader/make-leadership.ts";
import { ClusterScopes } from "../sharing/cluster-scopes.ts";
import { makeSharing } from "../sharing/make-sharing.ts";
import { type BaseParts } from "../state/make-state.ts";
import { syncLimits } from "../sync/sync.ts";
import { type WorkerParts } from "../workers/make-workers.ts";
import { ByteComparison } from "./byte-comparison.ts";
import { CachedModels } from "./cached-models.ts";
import { DirectoryIndex } from "./directory-index.ts";
import { EarlierCommits } from "./earlier-commits.ts";
import { FileReader, type FileReaderDependencies } from "./file-reader.ts";
import { ManifestReader } from "./manifest-reader.ts";
import { Manifests } from "./manifests.ts";
import { MixedShards } from "./mixed-shards.ts";
import { ModelFinder } from "./model-finder.ts";
import { Models, type ModelsDependencies } from "./models.ts";
import { RetainedVersions } from "./retained-versions.ts";
import { Revisions } from "./revisions.ts";
import { StoredFiles } from "./stored-files.ts";
import { TreeFiles } from "./tree-files.ts";
import { UnchangedWeights } from "./unchanged-weights.ts";
import { VersionDirectories, type VersionDirectoriesDependencies } from "./version-directories.ts";
import { WholeCommits, type WholeCommitsDependencies } from "./whole-commits.ts";

export type ModelParts = ReturnType<typeof makeModels>;

type Rules = Pick<ModelsDependencies, "isSeries" | "selections" | "wanted" | "protection"> &
  Pick<VersionDirectoriesDependencies, "servedAsMain" | "isRejected" | "checkedForMain" | "isLostInRestore"> &
  Pick<WholeCommitsDependencies, "publishedIn" | "isTagAtHome"> & {
    /** The last one of a directory. */
    readonly rejectedCommitOf: (path: Path) => string | undefined;
  };

export function makeModels(
  parts: BaseParts &
    LeaderParts &
    WorkerParts &
    Pick<FileReaderDependencies, "blobOwners" | "network" | "nodeToken"> & {
      readonly rules: Rules;
      readonly settled: () => Promise<unknown>;
    },
) {
  const { namespace, hubRoot, logger, limits, lifecycle, sharing, stores, slices, events } = parts;
  const { terms, leadership, blockMap, registry, rules } = parts;
  const { closing } = lifecycle;
  const fileReader = new FileReader(parts);
  const reader = new ManifestReader({ reader: fileReader, namespace, slices, logger, closing });
  const { changes } = events;
  const directories = new DirectoryIndex({ namespace, changes, slices, hubRoot });
  const digestTimeoutMs = limits.sync.digestTimeoutMs ?? syncLimits.digestTimeoutMs;
  const scopes = new ClusterScopes({ ...parts, timeoutMs: digestTimeoutMs });
  const unchanged = new UnchangedWeights({
    sharing,
    silence: stores.silence,
    scopes,
    leadership,
    blockMap,
    directories,
    manifests: reader,
    reader: fileReader,
    slices,
    timeoutMs: digestTimeoutMs,
    logger,
  });
  const held = new RetainedVersions(terms);
  const shared = makeSharing({
    ...parts,
    scopes,
    unchanged,
    held,
    manifests: unchanged,
    reader: fileReader,
    timeoutMs: digestTimeoutMs,
  });
  const { contents } = shared;
  const files = new TreeFiles({ leadership, blockMap, slices, contents, held });
  const shardIndexes = new ShardIndexes(parseOffThread);
  const inspection = new Inspection(fileReader, shardIndexes, (id) => namespace.isUsed(id));
  const stored = new StoredFiles({
    contents: fileReader,
    reader,
    namespace,
    directories,
    logger,
    metrics: parts.metrics,
    closing,
  });
  const mixed = new MixedShards({ stored, inspection, namespace, closing });
  const earlier = new EarlierCommits({ leadership, files, changes, hubRoot });
  const whole: WholeCommits = new WholeCommits({
    ...rules,
    stores,
    isModel: async (path) => (await finder.holding(path))?.path === path,
    retain: (path, collected) => revisions.retain(path, collected),
    leadership,
    files,
    earlier,
    changes,
    inspection,
    reader: fileReader,
    closing,
  });
  const manifests = new Manifests({
    leadership,
    files,
    reader,
    stored,
    mixed,
    whole,
    inspection,
    stores,
    slices,
    closing,
  });
  const finder = new ModelFinder({
    manifests,
    files,
    leadership,
    directories,
    changes,
    slices,
    hubRoot,
    isSeries: rules.isSeries,
  });
  const cached = new CachedModels({ namespace, files, changes, blockMap, slices });
  const revisions = new Revisions({
    scopes,
    leadership,
    files,
    earlier,
    unchanged,
    changes,
    finder,
    logger,
    held,
    comparedIn: (path) => whole.latest(path).concat(rules.rejectedCommitOf(path) ?? []),
    closing,
  });
  return {
    ...shared,
    unchanged,
    comparison: new ByteComparison({ reader: fileReader, unchanged }),
    held,
    manifests,
    whole,
    files,
    revisions,
    earlier,
    directories,
    finder,
    cached,
    shardIndexes,
    inspection,
    versionDirectories: new VersionDirectories({
      leadership,
      earlier,
      files,
      inspection,
      manifests,
      directories,
      slices,
      hubRoot,
      ...rules,
    }),
    models: new Models({
      sharing,
      separated: shared.separated,
      finder,
      cached,
      blockMap,
      registry,
      slices,
      hubRoot,
      ...rules,
    }),
  };
}
