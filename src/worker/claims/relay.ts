/**
 * Passes claims down the rows of a large load. A coordinator cannot update a thousand workers as often as claims are
 * made, and one worker that learns of a claim late delays its whole row. So each worker long-polls its upstream
 * neighbour for the claims that it knows, and reports to the coordinator less often.
 *
 * Relayed claims are hints, like the claimant in a block request: the coordinator's update overrides them, and they
 * never make a worker read the origin.
 */

import type { WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import { placeOf } from "./route.ts";
import type { ClaimView } from "./view.ts";
import { listedMax, type RelayReply, type RelayRequest } from "./wire.ts";

export const claimRelayLimits = {
  /** How long a request is held while there is no new claim. */
  pollMs: 1000,
  /** The least time between the starts of two requests. */
  gapMs: 10,
  /** The pause after a failure: the neighbour may not have joined yet, or may run a release without this request. */
  retryMs: 200,
  /** A follower reports this much less often, plus up to one more at the end of a row, but before it counts as silent. */
  reportGapFactor: 1.5,
  reportGapMsMax: 1000,
} as const;

export type ClaimRelayDependencies = {
  /** The name of the session. */
  readonly name: string;
  readonly blockCount: number;
  readonly view: ClaimView;
  readonly clock: Clock;
  readonly ask: (worker: WorkerId, request: RelayRequest, signal: AbortSignal) => Promise<RelayReply>;
  /** Resolves when the view has changed. */
  readonly changed: (signal: AbortSignal) => Promise<void>;
  /** Claims were added to the view. `isNamed`: the neighbour knows of a claim of this worker that the view lacks. */
  readonly onClaims: (isNamed: boolean) => void;
};

export class ClaimRelay {
  readonly #deps: ClaimRelayDependencies;
  #hasFailed = false;

  constructor(dependencies: ClaimRelayDependencies) {
    this.#deps = dependencies;
  }

  /** The pause between reports, given the coordinator's. It grows down the rows, which also keeps reports apart. */
  reportGapMs(gapMs: number): number {
    const { view } = this.#deps;
    if (this.#upstream === undefined || this.#hasFailed || !view.isPlaced) return gapMs;
    const factor = claimRelayLimits.reportGapFactor + placeOf(view.plan, view.self) / view.plan.ring.length;
    return Math.max(gapMs, Math.min(claimRelayLimits.reportGapMsMax, factor * gapMs));
  }

  /** Follows the upstream neighbour until every block has a claim. Never rejects. */
  async follow(signal: AbortSignal): Promise<void> {
    const { view, blockCount, clock, ask, changed } = this.#deps;
    let position: RelayRequest = { session: "", since: 0 };
    while (!signal.aborted && view.claimed.length < blockCount) {
      const upstream = this.#upstream;
      const startedMs = clock.monotonicMs();
      try {
        if (upstream === undefined) await changed(signal);
        else {
          const reply = await ask(upstream, position, signal);
          position = { session: reply.session, since: reply.next };
          this.#hasFailed = false;
          this.#record(reply);
          const restMs = claimRelayLimits.gapMs - (clock.monotonicMs() - startedMs);
          if (restMs > 0) await clock.sleep(restMs, signal);
        }
      } catch {
        this.#hasFailed = true;
        await clock.sleep(claimRelayLimits.retryMs, signal).catch(() => {});
      }
    }
  }

  /** Responds to a follower, at once or as soon as there is a new claim. */
  async serve({ session, since }: RelayRequest, signal: AbortSignal): Promise<RelayReply> {
    const { name, view, clock, changed } = this.#deps;
    const from = session === name ? since : 0;
    if (view.claimed.length <= from) {
      const late = new AbortController();
      const timer = clock.timer(claimRelayLimits.pollMs, () => late.abort());
      const waiting = AbortSignal.any([signal, late.signal]);
      try {
        while (view.claimed.length <= from) await changed(waiting);
      } catch {
        // The time is up, or the session is over: the response has no claims.
      } finally {
        timer.clear();
      }
    }
    const blocks = view.claimed.slice(from, from + listedMax);
    const claims = [...view.runs(blocks, listedMax)].flatMap(([first = 0, ...rest]): RelayReply["claims"] => {
      const claimant = view.claimant(first);
      return claimant === undefined ? [] : [[first, rest.length + 1, claimant]];
    });
    return { session: name, next: from + blocks.length, claims };
  }

  /** Undefined without rows, and for the first worker of a row, which the coordinator updates. */
  get #upstream(): WorkerId | undefined {
    const { plan, self } = this.#deps.view;
    return plan.rings === 1 ? undefined : plan.ring[placeOf(plan, self) - plan.rings];
  }

  #record({ claims }: RelayReply): void {
    const { view, onClaims } = this.#deps;
    for (const [first, count, claimant] of claims) {
      for (let block = first; block < first + count; block++) view.receiveClaim(block, claimant);
    }
    const isNamed = claims.some(([first, , claimant]) => claimant === view.self && view.claimant(first) === undefined);
    if (claims.length > 0) onClaims(isNamed);
  }
}
