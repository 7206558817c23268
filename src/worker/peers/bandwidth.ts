/** The limit on block traffic between workers (`worker.peerRate`). It applies to each direction separately. */

import { KiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { RateLimiter } from "../rate-limiter.ts";

const burstMs = 100;
/** Small, so that many transfers under a low limit all keep moving, and none counts as stalled. */
const burstBytesMin = 16 * KiB;

export type PeerBandwidth = { readonly receiving: RateLimiter; readonly sending: RateLimiter };

/** Unlimited if `bytesPerSecond` is undefined. */
export function peerBandwidth(clock: Clock, bytesPerSecond: number | undefined): PeerBandwidth {
  const limiter = (): RateLimiter => {
    const made = new RateLimiter({ clock, burstMs, burstMin: burstBytesMin });
    made.setRate(bytesPerSecond);
    return made;
  };
  return { receiving: limiter(), sending: limiter() };
}
