/**
 * Bytes of a block from its under store, under the content's etag: what arrives is exactly that content, or nothing.
 * Rides out short faults (going on where the last attempt broke off) and throttling, both within bounds, and keeps to the share of
 * the store that this worker has (`shares.ts`).
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { RangeChecksum, UnderStore } from "../../under-store/under-store.ts";
import { equalBytes } from "../cache/cached-file.ts";
import { isOverBudget } from "../egress/allowances.ts";
import type { Fill } from "../fill/fill.ts";
import type { FindPlaces } from "./alternate-paths.ts";
import type { OriginShares } from "./shares.ts";
import { StoodAside } from "./stalled-files.ts";
import { ReadRestarted, type StragglerReads, type TimedRead } from "./straggler-reads.ts";

export type OriginLimits = {
  /** Reads that fail before the block counts as not to be had now. */
  readonly attemptsMax: number;
  /** Wait before the second attempt; doubles. */
  readonly backoffMs: number;
  /** How long throttling is waited out in all. */
  readonly patienceMs: number;
  /** No bytes for so long: the attempt is given up. Of under stores whose mount does not say how long (`requestTimeout`). */
  readonly stallTimeoutMs: number;
  /** No bytes for so long: the read may have to stand aside (`stalled-files.ts`). */
  readonly quietMs: number;
  /** So long without a byte from any under store and without a master, and readers are told that the region is cut off. */
  readonly cutOffMs: number;
  /** Times that the rest of one block is asked for anew because others come much faster (`straggler-reads.ts`). */
  readonly anewMax: number;
};

export const originLimits: OriginLimits = {
  attemptsMax: 4,
  backoffMs: 200,
  patienceMs: 30_000,
  stallTimeoutMs: 30_000,
  quietMs: 1000,
  cutOffMs: 5000,
  anewMax: 2,
};

export type OriginDependencies = {
  readonly clock: Clock;
  readonly limits: OriginLimits;
  /** Throws `no-mount` or `unavailable`. */
  readonly underStore: (mountId: MountId) => Promise<UnderStore>;
  /** Where the bytes of a file lie, as the masters know. Absent: only where it says. */
  readonly places?: FindPlaces;
  readonly shares: Pick<OriginShares, "of">;
  /** What the masters have heard of the under store, for `ReadOptions.signpost`. */
  readonly signpost: (file: Pick<FileDescriptor, "mountId" | "key" | "etag">) => Promise<string | undefined>;
  /** Every byte that arrived, also of attempts that failed. */
  readonly onBytes: (fill: Pick<Fill, "file">, bytes: number) => void;
  /** Bytes that came beside those that were asked for. */
  readonly onUnused?: (fill: Pick<Fill, "file">, bytes: number) => void;
  readonly onAskedAnew: (fill: Fill) => void;
  /** Whether any master can be reached. */
  readonly hasMaster: () => boolean;
  /** For people: the mount that a file is of. */
  readonly nameOf: (mountId: MountId) => string;
};

/** A store that was silent for as long as it may be is asked once more, and then no more: its reader decides. */
export const silentAttemptsMax = 2;

/** Whether the under store gave nothing for as long as its mount lets it, or a budget lets nobody read it: another worker would hear no more of it. */
export function isStoreSilent(error: HeadpondError): boolean {
  return error.details?.["storeSilent"] === true || isOverBudget(error);
}

/** Made once: its trace would cost more than most of what a block costs. */
const isOver = new HeadpondError("cancelled", "the attempt is over");

/** When a read is waited for no longer. */
export type Patience = {
  /** The reads of this under store. */
  readonly late: StragglerReads;
  /** Nothing has come yet, after each `quietMs`: whether to give up, with `StoodAside`. */
  readonly standsAside: (silentMs: number) => boolean;
  readonly onFirstBytes: (afterMs: number) => void;
};

/**
 * Fills the block to its end, from `fill.filledBytes` on: bytes before must come from this origin, too. Throws
 * `version-mismatch` when the content is no longer there; the file is marked stale then.
 */
export async function readOrigin(
  fill: Fill,
  dependencies: OriginDependencies,
  patience: Patience,
  signal: AbortSignal,
): Promise<void> {
  const { clock, limits } = dependencies;
  const throttledSinceMs = clock.monotonicMs();
  let anew = 0;
  for (let attempt = 1; ; ) {
    try {
      await readOnce(fill, dependencies, patience, anew < limits.anewMax, signal);
      return;
    } catch (thrown) {
      if (signal.aborted) throw signal.reason;
      if (thrown instanceof StoodAside) throw thrown;
      if (thrown instanceof ReadRestarted) {
        anew++;
        dependencies.onAskedAnew(fill);
        continue;
      }
      const error = toHeadpondError(thrown);
      if (error.code === "version-mismatch" || error.code === "not-found") {
        fill.file.setStale(true);
        throw changedContent(fill, error);
      }
      if (error.code === "overloaded") {
        const waitMs = Number(error.details?.["retryAfterMs"] ?? 1000);
        dependencies.shares.of(fill.file.descriptor.mountId).throttled(waitMs);
        const waitedMs = clock.monotonicMs() - throttledSinceMs;
        if (waitedMs + waitMs > limits.patienceMs) throw error;
        await clock.sleep(waitMs, signal);
        continue;
      }
      const attemptsMax = isStoreSilent(error) ? silentAttemptsMax : limits.attemptsMax;
      if (!error.retryable || attempt >= attemptsMax) throw error;
      await clock.sleep(limits.backoffMs * 2 ** (attempt - 1), signal);
      attempt++;
    }
  }
}

async function readOnce(
  fill: Fill,
  dependencies: OriginDependencies,
  patience: Patience,
  mayAskAnew: boolean,
  signal: AbortSignal,
): Promise<void> {
  const { underStore, onBytes, onUnused, shares } = dependencies;
  const { descriptor } = fill.file;
  const store = await underStore(descriptor.mountId);
  const room = await fill.room();
  signal.throwIfAborted();
  const attempt = new AbortController();
  const onAbort = (): void => attempt.abort(signal.reason);
  signal.addEventListener("abort", onAbort, { once: true });
  const watch = new ReadWatch(fill, dependencies, patience, attempt, { mayAskAnew, store });
  const { throttled, beforeRequest, pace } = shares.of(descriptor.mountId).budget(() => fill.priority, attempt.signal);
  const stopped = new Promise<never>((_, reject) => {
    attempt.signal.addEventListener("abort", () => reject(attempt.signal.reason as Error), { once: true });
  });
  stopped.catch(() => {});
  let told: RangeChecksum | undefined;
  try {
    const reading = store.read(descriptor.key, {
      position: fill.block * descriptor.blockSizeBytes + fill.filledBytes,
      length: fill.length - fill.filledBytes,
      etag: descriptor.etag,
      aheadBytes: fill.aheadBytes,
      signal: attempt.signal,
      ...(room === undefined ? {} : { into: room }),
      onChecksum: (checksum) => {
        told = checksum;
      },
      onChunk: (chunk) => {
        onBytes(fill, chunk.length);
        // A store that ignores its signal must not write into a buffer that has another owner by now.
        if (attempt.signal.aborted) throw attempt.signal.reason;
        watch.heard();
        if (!fill.append(chunk)) throw wrongLength(fill, "more bytes than asked for");
        if (watch.isLate) {
          attempt.abort(new ReadRestarted());
          throw attempt.signal.reason;
        }
        return watch.unhurried(pace(chunk.length));
      },
      onUnused: (bytes) => onUnused?.(fill, bytes),
      signpost: () => dependencies.signpost(descriptor),
      budget: { throttled, beforeRequest: (by) => watch.unhurried(beforeRequest(by)) },
    });
    reading.catch(() => {});
    await Promise.race([reading, stopped]);
    if (fill.filledBytes !== fill.length) throw wrongLength(fill, `${fill.filledBytes} of ${fill.length} bytes`);
    checkChecksum(fill, told);
  } finally {
    watch.end();
    attempt.abort(isOver);
    signal.removeEventListener("abort", onAbort);
  }
}

/** A store that is another cluster knows the checksums of its blocks, which are as long as ours. Wrong bytes are wrong from somewhere on: none counts. */
function checkChecksum(fill: Fill, told: RangeChecksum | undefined): void {
  const { descriptor } = fill.file;
  const isOfBlock = told?.length === fill.length && told.position === fill.block * descriptor.blockSizeBytes;
  if (told === undefined || !isOfBlock || equalBytes(fill.digest(), told.xxh64)) return;
  fill.rewind(0);
  const message = `${descriptor.path}: block ${fill.block} came damaged from its under store`;
  throw new HeadpondError("under-store", message);
}

/** Ends one attempt that brings nothing for too long, or is far later than other reads of its under store. */
class ReadWatch {
  readonly #fill: Fill;
  readonly #deps: OriginDependencies;
  readonly #patience: Patience;
  readonly #mayAskAnew: boolean;
  readonly #attempt: AbortController;
  readonly #store: Pick<UnderStore, "uri" | "traits">;
  readonly #firstByte: number;
  readonly #timed: TimedRead;
  #silentMs = 0;
  /** Until the next look. */
  #lookMs: number;
  #sinceMs: number;
  #timer: Timer;
  /** One function for all timers: there is one for each piece that comes. */
  readonly #lookAgain = (): void => this.#look();

  constructor(
    fill: Fill,
    dependencies: OriginDependencies,
    patience: Patience,
    attempt: AbortController,
    { mayAskAnew, store }: { readonly mayAskAnew: boolean; readonly store: Pick<UnderStore, "uri" | "traits"> },
  ) {
    const { clock, limits } = dependencies;
    this.#fill = fill;
    this.#deps = dependencies;
    this.#patience = patience;
    this.#mayAskAnew = mayAskAnew;
    this.#attempt = attempt;
    this.#store = store;
    this.#firstByte = fill.filledBytes;
    this.#timed = patience.late.begin(clock.monotonicMs());
    this.#sinceMs = clock.monotonicMs();
    this.#lookMs = Math.min(limits.quietMs, store.traits.silenceMsMax ?? limits.stallTimeoutMs);
    this.#timer = clock.timer(this.#lookMs, this.#lookAgain);
  }

  get isLate(): boolean {
    const { filledBytes, length } = this.#fill;
    const share = (filledBytes - this.#firstByte) / (length - this.#firstByte);
    const { late } = this.#patience;
    return this.#mayAskAnew && share < 1 && late.isLate(this.#timed, share, this.#deps.clock.monotonicMs());
  }

  /** Bytes have come; they are not in the fill yet. */
  heard(): void {
    const { clock } = this.#deps;
    if (this.#fill.filledBytes === 0) this.#patience.onFirstBytes(clock.monotonicMs() - this.#sinceMs);
    this.#rearm();
  }

  /** While we hold ourselves back, nobody stalls. */
  unhurried(wait: void | Promise<void>): Promise<void> | undefined {
    if (wait === undefined) return undefined;
    const { clock } = this.#deps;
    const { late } = this.#patience;
    this.#timer.clear();
    late.hold(this.#timed, clock.monotonicMs());
    return wait.finally(() => {
      late.release(this.#timed, clock.monotonicMs());
      this.#rearm();
    });
  }

  end(): void {
    const isWhole = this.#firstByte === 0 && this.#fill.filledBytes === this.#fill.length;
    this.#patience.late.end(this.#timed, isWhole, this.#deps.clock.monotonicMs());
    this.#timer.clear();
  }

  #rearm(): void {
    const { clock, limits } = this.#deps;
    this.#timer.clear();
    this.#silentMs = 0;
    this.#sinceMs = clock.monotonicMs();
    this.#lookMs = Math.min(limits.quietMs, this.#store.traits.silenceMsMax ?? limits.stallTimeoutMs);
    if (!this.#attempt.signal.aborted) this.#timer = clock.timer(this.#lookMs, this.#lookAgain);
  }

  #look(): void {
    const { clock, limits } = this.#deps;
    const { file, filledBytes } = this.#fill;
    const { uri, traits } = this.#store;
    const silenceMsMax = traits.silenceMsMax ?? limits.stallTimeoutMs;
    // Counted by looks: time in which this process had no turn is nobody's silence.
    this.#silentMs += this.#lookMs;
    if (this.#silentMs >= silenceMsMax) {
      const hint = traits.silenceMsMax === undefined ? "" : ": if it is only slow, raise requestTimeout of its mount";
      const message = `${file.descriptor.path}: ${uri} gave no bytes for ${silenceMsMax} ms${hint}`;
      this.#attempt.abort(new HeadpondError("under-store", message, { details: { storeSilent: true } }));
    } else if (filledBytes === 0 && this.#patience.standsAside(this.#silentMs)) this.#attempt.abort(new StoodAside());
    else if (this.isLate) this.#attempt.abort(new ReadRestarted());
    else {
      // The last look comes just in time: after it the store's own client would make the request again.
      this.#lookMs = Math.min(limits.quietMs, silenceMsMax - this.#silentMs);
      this.#timer = clock.timer(this.#lookMs, this.#lookAgain);
    }
  }
}

function wrongLength(fill: Fill, what: string): HeadpondError {
  return new HeadpondError(
    "under-store",
    `${fill.file.descriptor.path}: the under store gave ${what} of block ${fill.block}`,
  );
}

export function changedContent(fill: Pick<Fill, "file" | "block">, cause?: unknown): HeadpondError {
  const { descriptor } = fill.file;
  return new HeadpondError(
    "version-mismatch",
    `${descriptor.path} (${descriptor.id}): the under store no longer has this content, and block ${fill.block} is not held here: read the file again`,
    { cause, details: { gone: true } },
  );
}
