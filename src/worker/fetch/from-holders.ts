/** Fetches a block from the first of several workers that have it cached. */

import type { WorkerId } from "../../base/ids.ts";
import type { Fill } from "../fill/fill.ts";
import type { PeerRequest } from "./peer-request.ts";

/** False if there is no holder or all fail. Throws if the fill has ended or `signal` is aborted. */
export async function fromHolders<R extends { readonly fill: Pick<Fill, "phase"> }>(
  resources: R,
  holders: readonly WorkerId[],
  options: {
    readonly sources: { fromPeer(resources: R, request: PeerRequest): Promise<void> };
    readonly signal: AbortSignal;
    /** Checked before each request, because a holder may fail another block meanwhile. */
    readonly skips?: (worker: WorkerId) => boolean;
    readonly request?: Pick<PeerRequest, "isOwn" | "signal">;
  },
): Promise<boolean> {
  for (const worker of holders) {
    if (options.skips?.(worker) === true) continue;
    try {
      await options.sources.fromPeer(resources, { worker, skipped: [], heldOnly: true, ...options.request });
      return true;
    } catch (error) {
      if (options.signal.aborted || resources.fill.phase !== "filling") throw error;
    }
  }
  return false;
}
