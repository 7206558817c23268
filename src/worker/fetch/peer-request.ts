/** What a block is asked for of another worker, beside which block it is. */

import type { PriceLocation } from "../../base/egress/prices.ts";
import type { WorkerId } from "../../base/ids.ts";

export type PeerQuestion = {
  readonly worker: WorkerId;
  /** Better owners that could not be asked. */
  readonly skipped: readonly WorkerId[];
  readonly heldOnly: boolean;
  /** We go to whom the peer names instead, and pass the block on to others. */
  readonly passesOn?: boolean;
  /** The block's owner named the peer: it is getting the block. */
  readonly isUpstream?: boolean;
  /** The block is ours to bring in, and others may wait for it. */
  readonly isOwn?: boolean;
  /** Whose claim the block is. Then room is made only when bytes come: the peer may wait for its own neighbour. */
  readonly claimant?: WorkerId;
  /** The peer is in that other domain. These domains wait for the block, ours first, and those load the file `together`. Room is made only when bytes come. */
  readonly elsewhere?: {
    readonly domain: PriceLocation;
    readonly waiting: readonly string[];
    readonly together: readonly string[];
  };
  /** Ends this attempt. */
  readonly signal?: AbortSignal;
};
