/**
 * Block traffic between workers: its limit (`worker.peerRate`), which applies to each direction separately, and the order
 * of the blocks that this worker sends.
 */

import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { KiB } from "../../base/units.ts";
import { isAwaited, type Priority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { SendOptions } from "../../io/http/response.ts";
import { RateLimiter } from "../rate-limiter.ts";
import { TrafficShaper } from "../traffic-shaper.ts";

const burstMs = 100;
/** Small, so that many transfers under a low limit all keep moving, and none counts as stalled. */
const burstBytesMin = 16 * KiB;

/** The blocks [block, endBlock) of one response. */
export type Sending = {
  readonly file: Pick<FileDescriptor, "id" | "mountId">;
  readonly block: number;
  readonly endBlock: number;
  /** It may rise during the response. */
  priority: Priority;
  /** Slowed down, the receiver would turn to a source that costs more. */
  readonly keepsPace?: boolean;
};

export class PeerBandwidth {
  readonly receiving: RateLimiter;
  readonly sending: RateLimiter;
  readonly shaper: TrafficShaper;
  readonly #responses = new Set<Sending>();

  /** Unlimited if `bytesPerSecond` is undefined. */
  constructor(clock: Clock, bytesPerSecond: number | undefined) {
    const limiter = (): RateLimiter => {
      const made = new RateLimiter({ clock, burstMs, burstMin: burstBytesMin });
      made.setRate(bytesPerSecond);
      return made;
    };
    this.receiving = limiter();
    this.sending = limiter();
    this.shaper = new TrafficShaper({ clock });
  }

  /** Lets `promote` find a response, until the result is disposed of. */
  open(response: Sending): Sending & Disposable {
    this.#responses.add(response);
    return Object.assign(response, { [Symbol.dispose]: () => void this.#responses.delete(response) });
  }

  /** Raises the priority of the responses that have one of the blocks from `first` to before `end`. */
  promote(id: FileVersionId, first: number, end: number, priority: Priority): void {
    for (const response of this.#responses) {
      if (response.file.id !== id || response.block >= end || response.endBlock <= first) continue;
      response.priority = Math.min(response.priority, priority);
    }
    this.shaper.review();
  }

  /** Runs one send of a response under the limit and in its turn. */
  async send<T>(
    response: Sending,
    { signal, onSent }: { readonly signal: AbortSignal; readonly onSent: (bytes: number) => void },
    send: (options: SendOptions) => Promise<T>,
  ): Promise<T> {
    const { file, keepsPace, priority } = response;
    const isShaped = keepsPace !== true || isAwaited(priority);
    const transfer = isShaped
      ? this.shaper.begin({ work: () => response, mountId: file.mountId, isFromOutside: false })
      : undefined;
    try {
      return await send({
        signal,
        stepBytes: this.sending.stepBytes,
        valve: transfer?.valve.ref,
        onSent: (bytes) => {
          onSent(bytes);
          return this.sending.take(bytes, () => response.priority, signal);
        },
      });
    } finally {
      transfer?.end();
    }
  }
}
