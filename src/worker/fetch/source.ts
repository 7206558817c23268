/**
 * The interface between planning and fetching. A plan names sources, one after the other, and learns how each attempt
 * ended. It moves no bytes. To add a kind of source, describe it here, name it in a plan, and give the loop its reader.
 */

import type { PriceLocation } from "../../base/egress/prices.ts";
import type { HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";

/** `yield` evaluates to the attempt's failure, or to undefined when all blocks of the run are stored. */
export type Plan<Result = void> = AsyncGenerator<Source, Result, HeadpondError | undefined>;

export type Source = OriginSource | PeerSource;

type Attempt = {
  /** Ends this attempt. Received bytes stay. */
  readonly signal?: AbortSignal;
  /** Whether this failure concerns every block of a run. After any other, the first missing block gets a new plan. */
  readonly failsRun?: (failure: HeadpondError) => boolean;
};

/** The file's under store. */
export type OriginSource = Attempt & { readonly kind: "origin"; readonly signal: AbortSignal };

/** Another worker. */
export type PeerSource = Attempt & {
  readonly kind: "peer";
  readonly worker: WorkerId;
  /** Better owners that could not be asked. */
  readonly skipped?: readonly WorkerId[];
  /** Only if the peer has the block or is receiving it. */
  readonly heldOnly?: boolean;
  /** This worker follows redirects and forwards the block to others. */
  readonly passesOn?: boolean;
  /** The block's owner named the peer: it is getting the block. */
  readonly isUpstream?: boolean;
  /** This worker fetches the block for its region, and others may wait for it. */
  readonly isOwn?: boolean;
  /** The block's claimant in a load; the peer trusts this and asks its own neighbour. */
  readonly claimant?: WorkerId;
  /** Set if the peer is in another region. */
  readonly elsewhere?: {
    readonly domain: PriceLocation;
    /** The regions that wait for the block, this one first, and those that load the file at the same time. */
    readonly waiting: readonly string[];
    readonly together: readonly string[];
    /** Ends the wait for an egress budget, for which the peer is not to blame. */
    readonly budgetSignal: AbortSignal;
  };
};

/** Names the workers that have the block cached, until one delivers. False if none does. */
export async function* fromHolders(
  holders: readonly WorkerId[],
  options: Pick<PeerSource, "isOwn" | "signal">,
  /** Checked before each request, because a holder may fail another block meanwhile. */
  skips?: (worker: WorkerId) => boolean,
): Plan<boolean> {
  for (const worker of holders) {
    if (skips?.(worker) === true) continue;
    if ((yield { kind: "peer", worker, heldOnly: true, ...options }) === undefined) return true;
  }
  return false;
}
