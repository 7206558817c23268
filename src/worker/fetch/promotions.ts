/**
 * Passes on that a reader or a start now waits for prefetched blocks. Their requests went out with a low priority, and
 * the peers that send or still fetch them would slow them down. Each peer passes it on to its own source.
 */

import type { WorkerId } from "../../base/ids.ts";
import { aheadOfReaderPriority } from "../../base/urgency.ts";
import type { Fill } from "../fill/fill.ts";
import type { Members } from "../peers/members.ts";
import type { TrafficShaper } from "../traffic-shaper.ts";
import type { PeerClient } from "./peer-client.ts";

export type PromotionsDependencies = {
  readonly members: Pick<Members, "address">;
  readonly peers: Pick<PeerClient, "promote">;
  readonly shaper: Pick<TrafficShaper, "review">;
};

export class Promotions {
  readonly #deps: PromotionsDependencies;
  readonly #fills: Fill[] = [];

  constructor(dependencies: PromotionsDependencies) {
    this.#deps = dependencies;
  }

  /** Fills that are added together take one request for each file and peer. */
  add(fill: Fill): void {
    if (this.#fills.push(fill) === 1) queueMicrotask(() => this.#send());
  }

  #send(): void {
    const { members, peers, shaper } = this.#deps;
    const asking = this.#fills.splice(0).filter((fill) => fill.asking !== undefined);
    shaper.review();
    for (const fills of Map.groupBy(asking, (fill) => `${fill.file.id} ${fill.asking}`).values()) {
      const [{ file, asking: peer }] = fills as [Fill];
      const address = members.address(peer as WorkerId);
      const blocks = fills.map(({ block }) => block);
      // Not a reader's priority, which would break up the peer's runs.
      const priority = Math.max(aheadOfReaderPriority, Math.min(...fills.map((fill) => fill.priority)));
      const first = Math.min(...blocks);
      if (address !== undefined) void peers.promote(address, file, { first, end: Math.max(...blocks) + 1, priority });
    }
  }
}
