/**
 * Fetches a run that this worker brings into its region: its own claim in a load, or any run if it has no peers. The run
 * comes by one request, from a worker outside the load that has it, or else from the under store.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { attemptLimits } from "../claims/attempt.ts";
import type { ClaimSession } from "../claims/session.ts";
import type { FillResources } from "../fill/resources.ts";
import type { OnBlock } from "../fill/run.ts";
import type { Members } from "../peers/members.ts";
import { ProgressWatchdog } from "../progress-watchdog.ts";
import type { BlockSources } from "./block-sources.ts";

export type OwnRunDependencies = {
  readonly clock: Clock;
  /** Absent if this worker has no peers. */
  readonly session: ClaimSession | undefined;
  readonly members: Members;
  readonly sources: BlockSources;
  readonly signal: AbortSignal;
};

const claimMoved = new HeadpondError("cancelled", "another worker has claimed the block");

/**
 * Blocks that do not arrive keep their bytes and are left to the caller. Resolves with an error if the under store has
 * failed, so that asking it again for each of them would only multiply the retries. Never rejects.
 */
export async function fetchOwnRun(
  blocks: readonly FillResources[],
  { clock, session, members, sources, signal }: OwnRunDependencies,
  onBlock: OnBlock,
): Promise<HeadpondError | undefined> {
  const run = session === undefined ? blocks : await readable(blocks, session, signal).catch(() => []);
  const [first] = run;
  if (first === undefined || run.length < 2) return undefined;
  const missing = new Set(run.map(({ fill }) => fill));
  const onArrived: OnBlock = (resources, stored) => {
    missing.delete(resources.fill);
    onBlock(resources, stored);
    stored.then(
      () => session?.brought(resources.fill.block),
      () => {},
    );
  };
  const attempt = new AbortController();
  const watch = new ProgressWatchdog({
    clock,
    intervalMs: attemptLimits.lookMs,
    progress: () => 0,
    check: () => {
      const next = [...missing].find(({ filledBytes, length }) => filledBytes < length);
      if (session === undefined || next === undefined) return;
      if (session.view.claimant(next.block) !== members.self) attempt.abort(claimMoved);
    },
  });
  for (const fill of missing) fill.readsOrigin = true;
  try {
    const holders = (await session?.outsideHolders(first.fill.block).catch(() => [])) ?? [];
    const worker = holders.find((holder) => !members.isSuspected(holder));
    if (worker === undefined) await sources.runFromOrigin(run, attempt.signal, onArrived);
    else {
      const request = { worker, skipped: [], heldOnly: true, signal: attempt.signal };
      await sources.runFromPeer(run, request, onArrived).catch(() => {});
    }
    return undefined;
  } catch (error) {
    if (attempt.signal.aborted) return undefined;
    if (session !== undefined) await Promise.all(Array.from(missing, ({ block }) => session.failed(block)));
    return toHeadpondError(error);
  } finally {
    watch.stop();
    for (const fill of missing) fill.readsOrigin = false;
  }
}

/** The leading blocks that the coordinator lets this worker read, once the first is among them. */
async function readable(
  blocks: readonly FillResources[],
  session: ClaimSession,
  signal: AbortSignal,
): Promise<readonly FillResources[]> {
  const { view } = session;
  const { block } = (blocks[0] as FillResources).fill;
  while (!view.mayRead(block) && view.claimant(block) === view.self) await session.changed(signal);
  const end = blocks.findIndex(({ fill }) => !view.mayRead(fill.block));
  return end < 0 ? blocks : blocks.slice(0, end);
}
