/** Decides the controller's changes to Nodes, and which workers have left with theirs. No I/O. */

import type { V1Node } from "@kubernetes/client-node";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { WorkerStatus } from "../../base/cluster.ts";
import { isLeaving } from "../node-identity.ts";
import { nodeLabelPrefix } from "./cached-model.ts";

/** A node pool may give new nodes this taint. With the value `models`, they also wait for their models. */
export const startupTaint = "headpond.dev/not-ready";

/** Deleted Nodes that are remembered until the masters have been notified. */
const deletedNodesMax = 10_000;

/** The nodes for each label. Undefined leaves a label as it is, because its resource has not been resolved yet. */
export type WantedLabels = ReadonlyMap<string, ReadonlySet<string> | undefined>;

export function nameOf({ metadata }: V1Node): string {
  return metadata?.name ?? "";
}

/** A merge patch of the Node's labels, in which null removes one. Undefined if they are right. */
export function labelPatch(node: V1Node, wanted: WantedLabels): Record<string, string | null> | undefined {
  const labels = node.metadata?.labels ?? {};
  const patch: Record<string, string | null> = {};
  for (const key of Object.keys(labels)) {
    if (key.startsWith(nodeLabelPrefix) && !wanted.has(key)) patch[key] = null;
  }
  for (const [key, nodes] of wanted) {
    const value = nodes?.has(nameOf(node)) === true ? "ready" : undefined;
    if (nodes !== undefined && labels[key] !== value) patch[key] = value ?? null;
  }
  return Object.keys(patch).length === 0 ? undefined : patch;
}

/** What the Node's startup taint waits for, if it has one. `keys` are those that count as such. */
export function startupGoal({ spec }: V1Node, keys: readonly string[]): "worker" | "models" | undefined {
  const taints = spec?.taints?.filter(({ key }) => keys.includes(key)) ?? [];
  if (taints.length === 0) return undefined;
  return taints.some(({ value }) => value?.toLowerCase() === "models") ? "models" : "worker";
}

/**
 * Only a deletion that this process has seen counts. A worker that merely has no Node may run outside this Kubernetes
 * cluster, and its loss must still be reported.
 */
export class DeletedNodes {
  readonly #deleted = new BoundedMap<string, true>({ entriesMax: deletedNodesMax });

  noteDeleted(name: string): void {
    this.#deleted.set(name, true);
  }

  noteForgotten(name: string): void {
    this.#deleted.delete(name);
  }

  /** The workers of deleted Nodes, and lost ones whose Node got its termination notice too late for them to see it. */
  toForget(nodes: readonly V1Node[], workers: readonly Pick<WorkerStatus, "id" | "state">[]): string[] {
    const byName = new Map(nodes.map((node) => [nameOf(node), node]));
    return workers.flatMap(({ id, state }) => {
      const node = byName.get(id);
      const hasLeft = node === undefined ? this.#deleted.get(id) === true : state === "lost" && isLeaving(node);
      return hasLeft ? id : [];
    });
  }
}
