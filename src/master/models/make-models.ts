/** Builds the components that view directory trees as models and revisions. */

import { blockSizeBytesDefault } from "../../base/blocks.ts";
import { type LeaderParts } from "../leader/make-leadership.ts";
import { type MasterContext } from "../options.ts";
import { type StateParts } from "../state/make-state.ts";
import { SharedContents } from "../sync/shared-contents.ts";
import { syncLimits } from "../sync/sync.ts";
import { type WorkerParts } from "../workers/make-workers.ts";
import { CachedContents } from "./cached-contents.ts";
import { Models, type ModelsDependencies } from "./models.ts";
import { Revisions } from "./revisions.ts";
import { TreeFiles } from "./tree-files.ts";

export type ModelParts = ReturnType<typeof makeModels>;

export function makeModels(
  { namespace, hubRoot, clock, logger, limits, lifecycle }: MasterContext,
  { proposer, stores, slices, events }: StateParts,
  { leadership }: LeaderParts,
  { blockMap, registry }: WorkerParts,
  rules: Pick<ModelsDependencies, "isSeries" | "selections" | "selectionsTag">,
) {
  const contents = new SharedContents({
    namespace,
    blockMap,
    proposer,
    mountOf: (mountId) => leadership.mountById(mountId),
    storeOf: (mount) => stores.of(mount),
    digestTimeoutMs: limits.sync.digestTimeoutMs ?? syncLimits.digestTimeoutMs,
    slices,
    clock,
    logger,
  });
  const held = new CachedContents();
  const files = new TreeFiles({ leadership, blockMap, slices, contents, held });
  const revisions = new Revisions({
    leadership,
    files,
    blockMap,
    events,
    logger,
    held,
    blockSizeBytes: blockSizeBytesDefault,
    closing: lifecycle.closing,
  });
  return {
    held,
    files,
    revisions,
    models: new Models({ leadership, files, blockMap, registry, clock, hubRoot, ...rules }),
  };
}
