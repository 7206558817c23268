/**
 * The plan by which blocks enter a region, on the worker that fetches them for all others there. Names the under store
 * and other regions in the order of cross-region-sources.ts; each resumes at the last byte.
 *
 * A region is asked through the block's owner there, which serves it or redirects to the worker that has or is fetching
 * it. Regions may wait for each other, but never in a cycle (`peers/domain-waits.ts`). A waiting fetch holds no slot or
 * buffer.
 */

import type { PriceLocation } from "../../base/egress/prices.ts";
import { type ErrorCode, HeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { originFailuresOf } from "../../base/origin-failures.ts";
import { readerPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { isOverBudget } from "../egress/allowances.ts";
import { absentBlock, type CutOffDependencies, watchCutOff } from "../origin/cut-off.ts";
import { upstreamOf } from "../peers/block-chains.ts";
import type { Holders } from "../peers/holders.ts";
import type { Members } from "../peers/members.ts";
import type { SourceThroughput } from "../peers/source-throughput.ts";
import { type AttemptWatch, watchAttempt } from "../progress-watchdog.ts";
import type { CrossRegionSources, OutsideSource } from "./cross-region-sources.ts";
import type { PendingRun, PlannedFill } from "./pending-run.ts";
import { fromHolders, type Plan } from "./source.ts";

export const outsideFetchLimits = {
  /** Interval between progress checks. */
  checkMs: 500,
  /** After this long without a byte the region is asked again, since its fetching worker may have changed. */
  askAgainMs: 5000,
  /** The same in mid-transfer, where bytes in flight would be sent twice. Liveness probes detect a dead peer sooner. */
  askAgainMidwayMs: 20_000,
  /** Total time without a byte from a live region. */
  timeoutMs: 120_000,
  /** A load tries all sources again after `roundMs`, until no byte has come for this long. */
  loadTimeoutMs: 30_000,
  roundMs: 1000,
  /** Maximum workers tried per region, because each silent one costs some seconds. */
  workersMax: 2,
  /** Time needed to measure a block's throughput. A block that takes at most `blockMs` in total is never slow. */
  measureMs: 3000,
  blockMs: 10_000,
  /** How long a source that did not respond, or was slow, is tried last. */
  awayMs: 10_000,
  slowMs: 30_000,
  /** For a file without an under store: how long busy holders are retried, and the delay between rounds. */
  busyTimeoutMs: 15_000,
  busyPauseMs: 200,
} as const;

/** Errors that make a source unavailable for now, and errors of a single worker, after which the next one is asked. */
const awayCodes: ReadonlySet<ErrorCode> = new Set(["unavailable", "timeout", "under-store"]);
const workerCodes: ReadonlySet<ErrorCode> = new Set(["unavailable", "timeout", "corrupt", "overloaded"]);

const cycle = new HeadpondError("cancelled", "the region that was asked waits for this one");
const askAgain = new HeadpondError("cancelled", "another region sent nothing for too long");
const slow = new HeadpondError("cancelled", "other sources are much faster than this region");

export type EntryPlanDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly members: Members;
  readonly holders: Pick<Holders, "find" | "areSilent">;
  readonly outside: Pick<CrossRegionSources, "of" | "together">;
  readonly outsideThroughput: SourceThroughput;
  readonly cutOff: CutOffDependencies;
  /** Whether only other workers can supply the file. */
  hasNoUnderStore(file: PlannedFill["file"]): boolean;
  /** Ends everything. */
  readonly signal: AbortSignal;
};

/** State shared by the steps of one plan. Its `signal` also fires when the caller aborts or the region is cut off. */
type Entry = EntryPlanDependencies & { readonly run: PendingRun; readonly fill: PlannedFill };

/** Throws the reason of `abort`, or the under store's error with whatever else is unreachable. */
export async function* entryPlan(run: PendingRun, deps: EntryPlanDependencies, abort = deps.signal): Plan {
  const { outside, outsideThroughput, members, clock } = deps;
  const { fill } = run.current;
  const hasReader = (): boolean => run.fills.some(({ priority }) => priority === readerPriority);
  const cutOff = watchCutOff(() => run.filledBytes, hasReader, clock, deps.cutOff);
  const signal = AbortSignal.any([deps.signal, abort, cutOff.signal]);
  try {
    if (deps.hasNoUnderStore(fill.file) && (yield* fromBusyHolders({ ...deps, run, fill, signal }))) return;
    const all = await Promise.all(run.missing.map((each) => outside.of(fill.file, each.fill.block)));
    // Each block has an order of regions of its own.
    if (all.some(({ length }) => length > 1)) run.keepCurrent();
    const [sources = []] = all;
    if (sources.length > 1) return yield* inRounds({ ...deps, run, fill, signal }, sources);
    // Asking a failed store again for each block would only multiply the retries. A budget may allow fewer blocks.
    const failure = yield { kind: "origin", signal, failsRun: (error) => !abort.aborted && !isOverBudget(error) };
    if (failure !== undefined) throw failure;
  } catch (error) {
    if (deps.signal.aborted || abort.aborted || run.isComplete) throw error;
    const away = outsideThroughput.passedOver(clock.monotonicMs()).filter((source) => source !== "origin");
    throw absentBlock(run.current.fill, error, { domain: members.domain, away }, deps.cutOff);
  } finally {
    cutOff.stop();
  }
}

/** Retries holders that may only have been busy. False if the masters know none in this region, or all keep failing. */
async function* fromBusyHolders({ run, fill, clock, holders, signal }: Entry): Plan<boolean> {
  const { busyTimeoutMs, busyPauseMs } = outsideFetchLimits;
  run.keepCurrent();
  for (const endMs = clock.monotonicMs() + busyTimeoutMs; clock.monotonicMs() < endMs;) {
    const workers = await holders.find(fill.file, fill.block, true);
    if (workers.length === 0 && !(await holders.areSilent(fill.file))) return false;
    if (yield* fromHolders(workers, { isOwn: true, signal })) return true;
    await clock.sleep(busyPauseMs, signal);
  }
  return false;
}

async function* inRounds(entry: Entry, sources: readonly OutsideSource[]): Plan {
  const { run, fill, clock, outsideThroughput, signal } = entry;
  const { loadTimeoutMs, roundMs } = outsideFetchLimits;
  for (let lastProgressMs = clock.monotonicMs(); ;) {
    const { filledBytes } = fill;
    const failure = yield* fromEach(entry, sources);
    if (failure === undefined) return;
    const nowMs = clock.monotonicMs();
    if (fill.filledBytes > filledBytes) lastProgressMs = nowMs;
    // This region may be the one that is cut off. A reader gets the error; a load keeps waiting.
    const isRegionAway = sources.some(({ from }) => from !== "origin" && outsideThroughput.isSkipped(from, nowMs));
    const mayPass = !isFinal(failure) && (isRegionAway || originFailuresOf(failure) === 0);
    if (fill.priority === readerPriority || !mayPass || nowMs - lastProgressMs >= loadTimeoutMs) throw failure;
    run.yieldResources();
    await clock.sleep(roundMs, signal);
  }
}

/** Names each source once. If all fail, returns the under store's error: a miss in another region says nothing. */
async function* fromEach(entry: Entry, sources: readonly OutsideSource[]): Plan<HeadpondError | undefined> {
  const { fill, clock, outsideThroughput: throughput, logger } = entry;
  const { file, block } = fill;
  const { awayMs, slowMs } = outsideFetchLimits;
  const nowMs = clock.monotonicMs();
  const isSkipped = ({ from }: OutsideSource): boolean => throughput.isSkipped(from, nowMs);
  let originFailure: HeadpondError | undefined;
  for (const { from, holders } of [...sources.filter((one) => !isSkipped(one)), ...sources.filter(isSkipped)]) {
    // After a final error of the under store, only a cached copy can help.
    if (originFailure !== undefined && isFinal(originFailure) && holders.length === 0) continue;
    // A holder does not wait, so it cannot form a cycle.
    if (holders.length === 0 && fill.waits.domains.has(from)) continue;
    const watch = watchThroughput(entry, from, sources);
    const signal = AbortSignal.any([entry.signal, watch.signal]);
    let failure: HeadpondError | undefined;
    try {
      failure = from === "origin" ? yield { kind: "origin", signal } : yield* fromRegion(entry, from, holders, signal);
    } finally {
      watch.stop();
    }
    if (failure === undefined) {
      throughput.record(from, watch.bytesPerMs());
      return undefined;
    }
    entry.signal.throwIfAborted();
    const isAway = awayCodes.has(failure.code) && !(from === "origin" && isFinal(failure));
    if (failure === slow || isAway) throughput.skip(from, clock.monotonicMs() + (isAway ? awayMs : slowMs));
    if (from === "origin") originFailure = failure;
    logger.debug("a block comes from the next source", { id: file.id, block, from, error: failure.message });
  }
  return originFailure ?? new HeadpondError("unavailable", `block ${block} of ${file.id} is waited for elsewhere`);
}

/** The under store's verdict on a content is final, because every other region would get the same. */
function isFinal(error: HeadpondError): boolean {
  return error.details?.["gone"] === true || !error.retryable;
}

/** Names the region's holders, or else its owners and the workers that they redirect to. Returns the failure. */
async function* fromRegion(
  { run, fill, members, clock, outside, outsideThroughput: throughput, signal: budgetSignal }: Entry,
  domain: PriceLocation,
  holders: readonly WorkerId[],
  signal: AbortSignal,
): Plan<HeadpondError | undefined> {
  const { file, block } = fill;
  const { workersMax, timeoutMs } = outsideFetchLimits;
  const failed = new Set<WorkerId>();
  let upstream: WorkerId | undefined;
  let lastFailure: HeadpondError | undefined;
  let lastProgressMs = clock.monotonicMs();
  // Other fetches may find out first that the region is away.
  const wasAway = throughput.isSkipped(domain, lastProgressMs);
  while (failed.size < workersMax && clock.monotonicMs() - lastProgressMs < timeoutMs) {
    if (!wasAway && throughput.isSkipped(domain, clock.monotonicMs())) break;
    const known = holders.length > 0 ? holders : members.orderIn(domain, file.id, block);
    const isRedirected = upstream !== undefined;
    const worker = upstream ?? known.find((one) => !failed.has(one) && !members.isSuspected(one));
    if (worker === undefined) break;
    const { filledBytes } = fill;
    const watch = watchSilence(fill, clock);
    const endWait = fill.waits.begin(domain, () => watch.abort(cycle));
    const waiting = [members.domain, ...fill.waits.domains];
    let failure: HeadpondError | undefined;
    try {
      failure = yield {
        kind: "peer",
        worker,
        skipped: [...failed],
        heldOnly: holders.length > 0,
        isOwn: true,
        elsewhere: { domain, waiting, together: outside.together(file), budgetSignal },
        signal: AbortSignal.any([signal, watch.signal]),
      };
    } finally {
      watch.stop();
      endWait();
    }
    if (failure === undefined || failure === cycle || signal.aborted) return failure;
    // The region is not away, and passing it over would spend the rest of the budget on plain bytes from the store.
    if (isOverBudget(failure)) return failure;
    upstream = undefined;
    if (fill.filledBytes !== filledBytes) lastProgressMs = clock.monotonicMs();
    if (failure === askAgain) {
      // Only the worker that fetches the block there knows what it waits for; it may have been briefly unreachable.
      failed.clear();
      run.yieldResources();
      continue;
    }
    const next = upstreamOf(failure);
    const retryAfterMs = failure.details?.["retryAfterMs"];
    if (next !== undefined && !failed.has(next)) upstream = next;
    else if (typeof retryAfterMs === "number") await clock.sleep(Math.min(retryAfterMs, 1000), budgetSignal);
    else if (isRedirected || holders.length > 0 || workerCodes.has(failure.code)) failed.add(worker);
    else return failure;
    lastFailure = failure;
  }
  // A holder that has dropped the block is still reachable.
  if (lastFailure?.code === "not-found") return lastFailure;
  return new HeadpondError("unavailable", `${domain} did not deliver block ${block} of ${file.id}`, {
    cause: lastFailure,
  });
}

/** Aborts the attempt after a period without bytes, unless this worker is the one that is not ready. */
function watchSilence(fill: PlannedFill, clock: Clock): AttemptWatch {
  const { checkMs, askAgainMs, askAgainMidwayMs } = outsideFetchLimits;
  const firstBytes = fill.filledBytes;
  return watchAttempt({
    clock,
    intervalMs: checkMs,
    progress: () => fill.filledBytes + (fill.encodedBytes ?? 0),
    isExcused: () => fill.awaitsResources,
    abortReason: (idleMs) =>
      idleMs >= (fill.filledBytes > firstBytes ? askAgainMidwayMs : askAgainMs) ? askAgain : undefined,
  });
}

/** Measures a source's throughput, and aborts the attempt if other sources are much faster. */
function watchThroughput({ fill, clock, outsideThroughput }: Entry, from: string, sources: readonly OutsideSource[]) {
  const { checkMs, measureMs, blockMs } = outsideFetchLimits;
  const others = sources.map((other) => other.from).filter((other) => other !== from);
  let first = { bytes: fill.filledBytes, atMs: clock.monotonicMs() };
  const bytesPerMs = (): number =>
    (fill.filledBytes - first.bytes) / Math.max(checkMs, clock.monotonicMs() - first.atMs);
  const isSlow = (): boolean =>
    fill.length / bytesPerMs() > blockMs && outsideThroughput.isSlow(from, bytesPerMs(), others);
  const watch = watchAttempt({
    clock,
    intervalMs: checkMs,
    progress: () => fill.filledBytes,
    abortReason: () => {
      const nowMs = clock.monotonicMs();
      // Before its first byte a source may itself be waiting, which says nothing about its throughput.
      if (fill.filledBytes <= first.bytes || fill.isOvertaken === true)
        first = { bytes: fill.filledBytes, atMs: nowMs };
      // The origin is never abandoned: it may be the only source.
      return from !== "origin" && nowMs - first.atMs >= measureMs && isSlow() ? slow : undefined;
    },
  });
  return { ...watch, bytesPerMs };
}
