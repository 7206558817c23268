/**
 * One block on its way into an egress domain, by whoever brings it in for all others there: from the best source that gives it (`cross-region-sources.ts`), another domain or
 * the under store. What one has given stays, and the next goes on behind it.
 *
 * A domain is asked through the block's owner there, who gives what he has and names the worker that holds the block or brings it in. Domains may wait for each
 * other, and never in a circle: see `peers/domain-waits.ts`. Whoever waits takes up no slot and no buffer.
 */

import type { PriceLocation } from "../../base/egress/prices.ts";
import { type ErrorCode, HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Fill } from "../fill/fill.ts";
import { upstreamOf } from "../peers/block-chains.ts";
import type { DomainWaits } from "../peers/domain-waits.ts";
import type { Members } from "../peers/members.ts";
import type { SourcePace } from "../peers/source-pace.ts";
import { readerPriority } from "../slots.ts";
import type { OutsideFile, OutsideSource } from "./cross-region-sources.ts";
import type { PeerQuestion } from "./peer-request.ts";

export const outsideFetchLimits = {
  /** How often it is looked whether bytes come. */
  lookMs: 500,
  /** So long without a byte, and the domain is asked anew: who brings the block in there, or who waits for it, may have changed. */
  askAgainMs: 5000,
  /** The same once bytes have come: what is on its way would come twice. Who is dead is found out sooner, by signs of life. */
  askAgainMidwayMs: 20_000,
  /** So long without a byte in all, though the domain lives. */
  patienceMs: 120_000,
  /** A load tries all sources again after `roundMs`, until no byte has come for so long. */
  loadPatienceMs: 30_000,
  roundMs: 1000,
  /** Of a domain so many workers are tried: each that is silent takes some seconds. */
  workersMax: 2,
  /** After so long it is known how fast a block comes; one that takes no longer than `blockMs` in all may. */
  paceMs: 3000,
  blockMs: 10_000,
  /** So long no block is wanted of a source that did not answer, or was slow. */
  awayMs: 10_000,
  slowMs: 30_000,
} as const;

/** What says that nothing is to be had of a source now; and what is one worker's trouble, so that the next one is asked. */
const awayCodes: ReadonlySet<ErrorCode> = new Set(["unavailable", "timeout", "under-store"]);
const workerCodes: ReadonlySet<ErrorCode> = new Set(["unavailable", "timeout", "corrupt", "overloaded"]);

const circle = new HeadpondError("cancelled", "the block is waited for where it was to come from");
const askAgain = new HeadpondError("cancelled", "another domain gave nothing for too long");
const slow = new HeadpondError("cancelled", "others give blocks much faster than this domain");

/** What is needed of a fill and its reception: simulations have others than the worker. */
export type OutsideFill = Pick<Fill, "block" | "phase" | "filledBytes" | "awaitsRoom" | "priority"> & {
  readonly file: OutsideFile;
  readonly waits: DomainWaits;
};
export type OutsideReception = { readonly fill: OutsideFill; readonly isCrowding: boolean; giveUp(): void };

export type OutsideFetchDependencies = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly members: Members;
  readonly pace: SourcePace;
  readonly sources: readonly OutsideSource[];
  /** Domains that load the file at the same time. */
  readonly together: readonly string[];
  readonly fromPeer: (question: PeerQuestion) => Promise<void>;
  readonly fromOrigin: (signal: AbortSignal) => Promise<void>;
  readonly signal: AbortSignal;
};

/** Throws what the under store said if no source gives the block, or the signal's reason. */
export async function fetchFromOutside(reception: OutsideReception, given: OutsideFetchDependencies): Promise<void> {
  const { clock, signal } = given;
  const { fill } = reception;
  const { loadPatienceMs, roundMs } = outsideFetchLimits;
  let hopefulMs = clock.monotonicMs();
  for (;;) {
    const { filledBytes } = fill;
    const error = await fromEach(reception, given);
    if (error === undefined) return;
    if (fill.filledBytes > filledBytes) hopefulMs = clock.monotonicMs();
    // All may be away because this region is. A reader is told; for a load what has come is worth the wait.
    const isHopeful = error.retryable && clock.monotonicMs() - hopefulMs < loadPatienceMs;
    if (fill.priority === readerPriority || !isHopeful) throw error;
    makeRoom(reception);
    await clock.sleep(roundMs, signal);
  }
}

/** One source after the other. Resolves with the error of the under store if none gives the block: that another domain has not got it says nothing of the block. */
async function fromEach(
  reception: OutsideReception,
  given: OutsideFetchDependencies,
): Promise<HeadpondError | undefined> {
  const { clock, pace, sources, fromOrigin, signal, logger } = given;
  const { fill } = reception;
  const nowMs = clock.monotonicMs();
  const isPassedOver = ({ from }: OutsideSource): boolean => pace.isPassedOver(from, nowMs);
  const order = [...sources.filter((source) => !isPassedOver(source)), ...sources.filter(isPassedOver)];
  let originError: HeadpondError | undefined;
  for (const source of order) {
    const { from, holders } = source;
    // Who holds the block waits for nobody.
    if (holders.length === 0 && fill.waits.domains.has(from)) continue;
    const attempt = new AbortController();
    const both = AbortSignal.any([signal, attempt.signal]);
    const watch = new SourceWatch(fill, from, given, attempt);
    try {
      if (from === "origin") await fromOrigin(both);
      else await fromDomain(reception, { from, holders }, { ...given, signal: both });
      watch.succeeded();
      return undefined;
    } catch (thrown) {
      if (signal.aborted || fill.phase !== "filling") throw thrown;
      const error = toHeadpondError(thrown);
      if (from === "origin" && isFinal(error)) throw error;
      const { awayMs, slowMs } = outsideFetchLimits;
      if (thrown === slow) pace.passOver(from, clock.monotonicMs() + slowMs);
      else if (awayCodes.has(error.code)) pace.passOver(from, clock.monotonicMs() + awayMs);
      if (from === "origin") originError = error;
      const { file, block } = fill;
      logger.debug("a block comes from the next source", { id: file.id, block, from, error: error.message });
    } finally {
      watch.end();
    }
  }
  return (
    originError ?? new HeadpondError("unavailable", `block ${fill.block} of ${fill.file.id} is waited for elsewhere`)
  );
}

/** Room is for bytes that come. What has come stays as long as nobody waits for its room. */
function makeRoom(reception: OutsideReception): void {
  if (reception.isCrowding || reception.fill.filledBytes === 0) reception.giveUp();
}

/** What the under store says of the content, no other domain would say otherwise. */
function isFinal(error: HeadpondError): boolean {
  return error.details?.["gone"] === true || !error.retryable;
}

type Domain = { readonly from: PriceLocation; readonly holders: readonly WorkerId[] };

async function fromDomain(
  reception: OutsideReception,
  { from, holders }: Domain,
  { members, clock, pace, fromPeer, signal, together }: OutsideFetchDependencies,
): Promise<void> {
  const { fill } = reception;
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
    const watch = new SilenceWatch(fill, clock, () => attempt.abort(askAgain));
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
        // Only who brings the block in there can tell whom he waits for: he may have been cut off for a moment.
        failed.clear();
        makeRoom(reception);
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
      watch.end();
      end();
    }
  }
  // Who holds it no more is not away.
  if (isHeadpondError(lastError, "not-found")) throw lastError;
  throw new HeadpondError("unavailable", `${from} does not give block ${block} of ${file.id}`, { cause: lastError });
}

/** Calls back when no byte has come for a while, unless it is we who are not ready. */
class SilenceWatch {
  readonly #clock: Clock;
  #timer: { clear(): void };

  constructor(fill: OutsideFill, clock: Clock, onSilence: () => void) {
    this.#clock = clock;
    const { lookMs, askAgainMs, askAgainMidwayMs } = outsideFetchLimits;
    const first = fill.filledBytes;
    let bytes = first;
    let silentMs = 0;
    // Counted by looks: time in which this process had no turn is nobody's silence.
    const look = (): void => {
      silentMs = fill.filledBytes === bytes && !fill.awaitsRoom ? silentMs + lookMs : 0;
      bytes = fill.filledBytes;
      if (silentMs >= (bytes > first ? askAgainMidwayMs : askAgainMs)) onSilence();
      else this.#timer = this.#clock.timer(lookMs, look);
    };
    this.#timer = clock.timer(lookMs, look);
  }

  end(): void {
    this.#timer.clear();
  }
}

/** Takes the pace of a source, and leaves it when others are much faster. */
class SourceWatch {
  readonly #fill: OutsideFill;
  readonly #from: string;
  readonly #given: Pick<OutsideFetchDependencies, "clock" | "pace">;
  #firstBytes: number;
  #firstMs: number;
  #timer: { clear(): void };

  constructor(fill: OutsideFill, from: string, given: OutsideFetchDependencies, attempt: AbortController) {
    const { clock, sources } = given;
    const { lookMs, paceMs } = outsideFetchLimits;
    this.#fill = fill;
    this.#from = from;
    this.#given = given;
    this.#firstBytes = fill.filledBytes;
    this.#firstMs = clock.monotonicMs();
    const others = sources.map((other) => other.from).filter((other) => other !== from);
    const look = (): void => {
      const nowMs = clock.monotonicMs();
      if (fill.filledBytes <= this.#firstBytes) {
        // Before its first byte a source may itself wait: that says nothing of its pace.
        this.#firstBytes = fill.filledBytes;
        this.#firstMs = nowMs;
      } else if (from !== "origin" && nowMs - this.#firstMs >= paceMs && this.#isSlow(others)) {
        // The origin is never left: it may be all that there is.
        return attempt.abort(slow);
      }
      this.#timer = clock.timer(lookMs, look);
    };
    this.#timer = clock.timer(lookMs, look);
  }

  #isSlow(others: readonly string[]): boolean {
    const { file, block } = this.#fill;
    const bytesPerMs = this.#pace();
    const takesMs = file.blockLength(block) / bytesPerMs;
    return takesMs > outsideFetchLimits.blockMs && this.#given.pace.isSlow(this.#from, bytesPerMs, others);
  }

  succeeded(): void {
    this.#given.pace.gave(this.#from, this.#pace());
  }

  end(): void {
    this.#timer.clear();
  }

  #pace(): number {
    const { lookMs } = outsideFetchLimits;
    return (
      (this.#fill.filledBytes - this.#firstBytes) / Math.max(lookMs, this.#given.clock.monotonicMs() - this.#firstMs)
    );
  }
}
