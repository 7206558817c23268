/** The options of a block request to another worker. */

import type { PriceLocation } from "../../base/egress/prices.ts";
import type { WorkerId } from "../../base/ids.ts";

export type PeerRequest = {
  readonly worker: WorkerId;
  /** Better owners that could not be asked. */
  readonly skipped: readonly WorkerId[];
  readonly heldOnly: boolean;
  /** This worker follows redirects and forwards the block to others. */
  readonly passesOn?: boolean;
  /** The block's owner named the peer: it is getting the block. */
  readonly isUpstream?: boolean;
  /** This worker fetches the block for its region, and others may wait for it. */
  readonly isOwn?: boolean;
  /** The block's claimant. Resources are then taken only when bytes arrive: the peer may wait for its own neighbour. */
  readonly claimant?: WorkerId;
  /**
   * The peer's region, the regions that wait for the block (this one first), and those that load the file `together`.
   * Resources are taken only when bytes arrive.
   */
  readonly elsewhere?: {
    readonly domain: PriceLocation;
    readonly waiting: readonly string[];
    readonly together: readonly string[];
  };
  /** Ends this attempt. */
  readonly signal?: AbortSignal;
};
