/** Builds the worker registry and the block map. Standbys maintain them too, so a new leader starts with both. */

import { type BaseParts } from "../state/make-state.ts";
import { BlockMap } from "./block-map.ts";
import { KnownWorkers } from "./known-workers.ts";
import { LastHolders } from "./last-holders.ts";
import { MasterLists } from "./master-lists.ts";
import { WorkerRegistry } from "./worker-registry.ts";

export type WorkerParts = ReturnType<typeof makeWorkers>;

export function makeWorkers(parts: BaseParts & { readonly leads: () => boolean }) {
  const { id, namespace, journal, proposer, leads, clock, logger, limits, lifecycle, workerTimeoutMs } = parts;
  const blockMap = new BlockMap({ isKnown: (inodeId) => inodeId < namespace.nextInodeId });
  const lossTimeoutMs = workerTimeoutMs === undefined ? {} : { lossTimeoutMs: workerTimeoutMs };
  const registry = new WorkerRegistry({ blockMap, clock, logger, limits: { ...lossTimeoutMs, ...limits.workers } });
  const lists = new MasterLists({ journal, id, leads, rpc: () => lifecycle.addresses().rpc });
  const known = new KnownWorkers({
    stored: () => parts.storedJobs.others(),
    proposer,
    registry,
    clock,
    terms: parts.terms,
  });
  return { blockMap, registry, lists, known, lastHolders: new LastHolders({ blockMap, namespace }) };
}
