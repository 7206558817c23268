/** The one loop that fetches blocks: it tries the sources that a plan names, and knows nothing of how they are chosen. */

import { present } from "../../base/assert.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { PendingRun, RunBlock } from "./pending-run.ts";
import type { Plan, Source } from "./source.ts";

export type SourceReader<B, S extends Source> = {
  /**
   * Requests the missing bytes of consecutive blocks, and calls `onBlock` for each that is verified, in order. The first
   * block that does not arrive keeps its bytes. For a single block that does not arrive, it must reject.
   */
  read(blocks: readonly B[], source: S, onBlock: (block: B, stored: Promise<void>) => void): Promise<void>;
};

export type FetchLoop<B extends RunBlock> = {
  readonly plan: (run: PendingRun<B>) => Plan;
  readonly readers: { readonly [Kind in Source["kind"]]: SourceReader<B, Source & { readonly kind: Kind }> };
  /** Ends everything. */
  readonly signal: AbortSignal;
};

/** `check` fires the signal at once if the run is no longer wanted. */
export type Cancellation = { readonly signal: AbortSignal; readonly check: () => void };

/**
 * Resolves when the run is stored. Rejects with the plan's error or the reason of `cancelled`, which applies to all blocks
 * that are still missing.
 */
export async function fetchRun<B extends RunBlock>(
  run: PendingRun<B>,
  loop: FetchLoop<B>,
  cancelled?: Cancellation,
): Promise<void> {
  let plan = loop.plan(run);
  let next = await plan.next();
  while (next.done !== true) {
    // A further source would start transfers on workers that know nothing of the cancellation.
    cancelled?.check();
    if (cancelled?.signal.aborted === true) return abandon(plan, cancelled.signal);
    const source = cancelled === undefined ? next.value : endedBy(next.value, cancelled.signal);
    const blocks = run.missing;
    const reader: SourceReader<B, Source> = loop.readers[source.kind];
    const reading = reader.read(blocks, source, (_block, stored) => run.arrived(stored));
    const failure = await reading.then(() => undefined, toHeadpondError);
    if (run.isComplete) {
      // An error after the last block was verified does not matter, but a failed write does.
      const writeFailure = await run.stored().then(() => undefined, toHeadpondError);
      next = await (writeFailure === undefined ? plan.next(undefined) : plan.throw(writeFailure));
    } else if (loop.signal.aborted) {
      next = await plan.throw(loop.signal.reason);
    } else if (cancelled?.signal.aborted) {
      return abandon(plan, cancelled.signal);
    } else if (blocks.length === 1 || (failure !== undefined && source.failsRun?.(failure) === true)) {
      next = await plan.next(present(failure, "the reason why a block did not arrive"));
    } else {
      // One block searches for a source. All of them at once would add load just when the cluster is overloaded.
      await plan.return();
      run.keepCurrent();
      plan = loop.plan(run);
      next = await plan.next();
    }
  }
}

function endedBy(source: Source, signal: AbortSignal): Source {
  return { ...source, signal: source.signal === undefined ? signal : AbortSignal.any([source.signal, signal]) };
}

/** Ends the plan without a failure, for which it would blame its source. */
async function abandon(plan: Plan, signal: AbortSignal): Promise<never> {
  await plan.return();
  throw signal.reason;
}
