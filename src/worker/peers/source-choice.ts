/**
 * Chooses the source of a missing block; pure. All workers of a region rank each other by the same hash over the same
 * versioned list, so they agree on the owner. Only the owner reads the under store.
 */

import type { WorkerId } from "../../base/ids.ts";

export type SourceInput = {
  /** Undefined if the requester does not cache the file and so cannot be an owner. */
  readonly self: WorkerId | undefined;
  /** The live workers of this region, best owner first; may lack `self` while it registers. */
  readonly order: readonly WorkerId[];
  /** Workers that failed for this block or are unresponsive. */
  readonly avoid: ReadonlySet<WorkerId>;
  /** Peers are not trusted for this file, because its digest did not match. */
  readonly originOnly: boolean;
};

export type SourceChoice =
  | { readonly kind: "peer"; readonly worker: WorkerId; readonly skipped: readonly WorkerId[] }
  /** `firstOwner` is false if better-ranked workers were skipped, so that one of them may have the block. */
  | { readonly kind: "origin"; readonly firstOwner: boolean };

export function chooseSource({ self, order, avoid, originOnly }: SourceInput): SourceChoice {
  if (originOnly) return { kind: "origin", firstOwner: true };
  const skipped: WorkerId[] = [];
  for (const worker of order) {
    if (worker === self) return { kind: "origin", firstOwner: skipped.length === 0 };
    if (!avoid.has(worker)) return { kind: "peer", worker, skipped };
    skipped.push(worker);
  }
  return { kind: "origin", firstOwner: order.length === 0 };
}

/** Whether this worker is the owner, given that the requester found `skipped` dead. */
export function takesItselfForOwner(
  self: WorkerId,
  order: readonly WorkerId[],
  skipped: ReadonlySet<WorkerId>,
): boolean {
  const first = order.find((worker) => !skipped.has(worker));
  return first === undefined || first === self;
}
