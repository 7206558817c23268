/**
 * Fetches one block into a region, on the worker that does so for all others there. Tries the sources (other regions
 * and the under store) in the order of cross-region-sources.ts; each resumes at the last byte.
 *
 * A region is asked through the block's owner there, which serves it or redirects to the worker that has or is fetching
 * it. Regions may wait for each other, but never in a cycle (`peers/domain-waits.ts`). A waiting fetch holds no slot or
 * buffer.
 */

import type { PriceLocation } from "../../base/egress/prices.ts";
import { type ErrorCode, HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { originFailuresOf } from "../../base/origin-failures.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Fill } from "../fill/fill.ts";
import { upstreamOf } from "../peers/block-chains.ts";
import type { DomainWaits } from "../peers/domain-waits.ts";
import type { Members } from "../peers/members.ts";
import type { SourcePace } from "../peers/source-pace.ts";
import { ProgressWatchdog } from "../progress-watchdog.ts";
import { readerPriority } from "../slots.ts";
import type { OutsideFile, OutsideSource } from "./cross-region-sources.ts";
import type { PeerRequest } from "./peer-request.ts";

export const outsideFetchLimits = {
  /** Interval between progress checks. */
  lookMs: 500,
  /**
   * After this long without a byte the region is asked again, since its fetching worker or its waiters may have
   * changed.
   */
  askAgainMs: 5000,
  /** The same in mid-transfer, where bytes in flight would be sent twice. Liveness probes detect a dead peer sooner. */
  askAgainMidwayMs: 20_000,
  /** Total time without a byte from a live region. */
  patienceMs: 120_000,
  /** A load tries all sources again after `roundMs`, until no byte has come for so long. */
  loadPatienceMs: 30_000,
  roundMs: 1000,
  /** Of a domain so many workers are tried: each that is silent takes some seconds. */
  workersMax: 2,
  /** Time needed to measure a block's throughput. A block that takes at most `blockMs` in total is never slow. */
  paceMs: 3000,
  blockMs: 10_000,
  /** So long no block is wanted of a source that did not answer, or was slow. */
  awayMs: 10_000,
  slowMs: 30_000,
} as const;

/** Errors that make a source unavailable for now, and errors of a single worker, after which the next one is asked. */
const awayCodes: ReadonlySet<ErrorCode> = new Set(["unavailable", "timeout", "under-store"]);
const workerCodes: ReadonlySet<ErrorCode> = new Set(["unavailable", "timeout", "corrupt", "overloaded"]);

const circle = new HeadpondError("cancelled", "the block is waited for where it was to come from");
const askAgain = new HeadpondError("cancelled", "another domain gave nothing for too long");
const slow = new HeadpondError("cancelled", "others give blocks much faster than this domain");

/** The parts of a fill and its resources that are needed here; simulators have their own implementations. */
export type OutsideFill = Pick<Fill, "block" | "phase" | "filledBytes" | "awaitsResources" | "priority"> & {
  readonly file: OutsideFile;
  readonly waits: DomainWaits;
};
export type CrossRegionResources = { readonly fill: OutsideFill; readonly isCrowding: boolean; giveUp(): void };

export type OutsideFetchDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly members: Members;
  readonly pace: SourcePace;
  readonly sources: readonly OutsideSource[];
  /** Domains that load the file at the same time. */
  readonly together: readonly string[];
  readonly fromPeer: (question: PeerRequest) => Promise<void>;
  readonly fromOrigin: (signal: AbortSignal) => Promise<void>;
  readonly signal: AbortSignal;
};

/** Throws what the under store said if no source gives the block, or the signal's reason. */
export async function fetchFromOutside(
  resources: CrossRegionResources,
  given: OutsideFetchDependencies,
): Promise<void> {
  const { clock, pace, sources, signal } = given;
  const { fill } = resources;
  const { loadPatienceMs, roundMs } = outsideFetchLimits;
  let hopefulMs = clock.monotonicMs();
  for (;;) {
    const { filledBytes } = fill;
    const error = await fromEach(resources, given);
    if (error === undefined) return;
    if (fill.filledBytes > filledBytes) hopefulMs = clock.monotonicMs();
    // This region may be the one that is cut off. A reader gets the error; a load keeps waiting.
    const nowMs = clock.monotonicMs();
    const isRegionAway = sources.some(({ from }) => from !== "origin" && pace.isPassedOver(from, nowMs));
    const mayPass = !isFinal(error) && (isRegionAway || originFailuresOf(error) === 0);
    const isHopeful = mayPass && nowMs - hopefulMs < loadPatienceMs;
    if (fill.priority === readerPriority || !isHopeful) throw error;
    makeRoom(resources);
    await clock.sleep(roundMs, signal);
  }
}

/** Tries each source. If all fail, resolves with the under store's error: a miss in another region says nothing. */
async function fromEach(
  resources: CrossRegionResources,
  given: OutsideFetchDependencies,
): Promise<HeadpondError | undefined> {
  const { clock, pace, sources, fromOrigin, signal, logger } = given;
  const { fill } = resources;
  const nowMs = clock.monotonicMs();
  const isPassedOver = ({ from }: OutsideSource): boolean => pace.isPassedOver(from, nowMs);
  const order = [...sources.filter((source) => !isPassedOver(source)), ...sources.filter(isPassedOver)];
  let originError: HeadpondError | undefined;
  for (const source of order) {
    const { from, holders } = source;
    // After a final error of the under store, only a cached copy can help.
    if (originError !== undefined && isFinal(originError) && holders.length === 0) continue;
    // A holder does not wait, so it cannot form a cycle.
    if (holders.length === 0 && fill.waits.domains.has(from)) continue;
    const attempt = new AbortController();
    const both = AbortSignal.any([signal, attempt.signal]);
    const watch = watchThroughput(fill, from, given, attempt);
    try {
      if (from === "origin") await fromOrigin(both);
      else await fromDomain(resources, { from, holders }, { ...given, signal: both });
      pace.gave(from, watch.bytesPerMs());
      return undefined;
    } catch (thrown) {
      if (signal.aborted || fill.phase !== "filling") throw thrown;
      const error = toHeadpondError(thrown);
      const { awayMs, slowMs } = outsideFetchLimits;
      if (thrown === slow) pace.passOver(from, clock.monotonicMs() + slowMs);
      else if (awayCodes.has(error.code) && !(from === "origin" && isFinal(error)))
        pace.passOver(from, clock.monotonicMs() + awayMs);
      if (from === "origin") originError = error;
      const { file, block } = fill;
      logger.debug("a block comes from the next source", { id: file.id, block, from, error: error.message });
    } finally {
      watch.stop();
    }
  }
  return (
    originError ?? new HeadpondError("unavailable", `block ${fill.block} of ${fill.file.id} is waited for elsewhere`)
  );
}

/** Releases slot and buffer while waiting. Received bytes stay unless another fill needs the resources. */
function makeRoom(resources: CrossRegionResources): void {
  if (resources.isCrowding || resources.fill.filledBytes === 0) resources.giveUp();
}

/** What the under store says of the content, no other domain would say otherwise. */
function isFinal(error: HeadpondError): boolean {
  return error.details?.["gone"] === true || !error.retryable;
}

type Domain = { readonly from: PriceLocation; readonly holders: readonly WorkerId[] };

async function fromDomain(
  resources: CrossRegionResources,
  { from, holders }: Domain,
  { members, clock, pace, fromPeer, signal, together }: OutsideFetchDependencies,
): Promise<void> {
  const { fill } = resources;
  const { file, block } = fill;
  const { workersMax, patienceMs } = outsideFetchLimits;
  const failed = new Set<WorkerId>();
  let upstream: WorkerId | undefined;
  let lastError: HeadpondError | undefined;
  let hopefulMs = clock.monotonicMs();
  // Others may find out first that the domain is away.
  const wasAway = pace.isPassedOver(from, hopefulMs);
  for (let nowMs = hopefulMs; failed.size < workersMax && nowMs - hopefulMs < patienceMs; nowMs = clock.monotonicMs()) {
    if (!wasAway && pace.isPassedOver(from, nowMs)) break;
    const known = holders.length > 0 ? holders : members.orderIn(from, file.id, block);
    const sentTo = upstream;
    const worker = sentTo ?? known.find((one) => !failed.has(one) && !members.isSuspected(one));
    if (worker === undefined) break;
    const { filledBytes } = fill;
    const attempt = new AbortController();
    const end = fill.waits.begin(from, () => attempt.abort(circle));
    const watch = watchSilence(fill, clock, attempt);
    try {
      await fromPeer({
        worker,
        skipped: [...failed],
        heldOnly: holders.length > 0,
        isOwn: true,
        elsewhere: { domain: from, waiting: [members.domain, ...fill.waits.domains], together },
        signal: AbortSignal.any([signal, attempt.signal]),
      });
      return;
    } catch (thrown) {
      if (signal.aborted || fill.phase !== "filling" || thrown === circle) throw thrown;
      upstream = undefined;
      if (fill.filledBytes !== filledBytes) hopefulMs = clock.monotonicMs();
      if (thrown === askAgain) {
        // Only the worker that fetches the block there knows what it waits for; it may have been briefly unreachable.
        failed.clear();
        makeRoom(resources);
        continue;
      }
      const error = toHeadpondError(thrown);
      const next = upstreamOf(error);
      const retryAfterMs = error.details?.["retryAfterMs"];
      if (next !== undefined && !failed.has(next)) upstream = next;
      else if (typeof retryAfterMs === "number") await clock.sleep(Math.min(retryAfterMs, 1000), signal);
      else if (sentTo !== undefined || holders.length > 0 || workerCodes.has(error.code)) failed.add(worker);
      else throw error;
      lastError = error;
    } finally {
      watch.stop();
      end();
    }
  }
  // A holder that has dropped the block is still reachable.
  if (isHeadpondError(lastError, "not-found")) throw lastError;
  throw new HeadpondError("unavailable", `${from} does not give block ${block} of ${file.id}`, { cause: lastError });
}

/** Aborts the attempt after a period without bytes, unless this worker is the one that is not ready. */
function watchSilence(fill: OutsideFill, clock: Clock, attempt: AbortController): ProgressWatchdog {
  const { lookMs, askAgainMs, askAgainMidwayMs } = outsideFetchLimits;
  const firstBytes = fill.filledBytes;
  return new ProgressWatchdog({
    clock,
    intervalMs: lookMs,
    progress: () => fill.filledBytes,
    isExcused: () => fill.awaitsResources,
    check: (idleMs) => {
      if (idleMs >= (fill.filledBytes > firstBytes ? askAgainMidwayMs : askAgainMs)) attempt.abort(askAgain);
    },
  });
}

/** Measures a source's throughput, and aborts the attempt if other sources are much faster. */
function watchThroughput(
  fill: OutsideFill,
  from: string,
  { clock, pace, sources }: OutsideFetchDependencies,
  attempt: AbortController,
): { bytesPerMs(): number; stop(): void } {
  const { lookMs, paceMs, blockMs } = outsideFetchLimits;
  const others = sources.map((other) => other.from).filter((other) => other !== from);
  let first = { bytes: fill.filledBytes, atMs: clock.monotonicMs() };
  const bytesPerMs = (): number =>
    (fill.filledBytes - first.bytes) / Math.max(lookMs, clock.monotonicMs() - first.atMs);
  const isSlow = (): boolean =>
    fill.file.blockLength(fill.block) / bytesPerMs() > blockMs && pace.isSlow(from, bytesPerMs(), others);
  const watchdog = new ProgressWatchdog({
    clock,
    intervalMs: lookMs,
    progress: () => fill.filledBytes,
    check: () => {
      const nowMs = clock.monotonicMs();
      // Before its first byte a source may itself be waiting, which says nothing about its throughput.
      if (fill.filledBytes <= first.bytes) first = { bytes: fill.filledBytes, atMs: nowMs };
      // The origin is never abandoned: it may be the only source.
      else if (from !== "origin" && nowMs - first.atMs >= paceMs && isSlow()) attempt.abort(slow);
    },
  });
  return { bytesPerMs, stop: () => watchdog.stop() };
}
