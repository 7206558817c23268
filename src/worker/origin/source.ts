/**
 * Reads a run from its under store, conditional on the etag, so the result is exactly that content or an error.
 * Keeps to this worker's quota (shares.ts) and waits out throttling. A run gets `attemptsMax` attempts without progress, each
 * resuming at the last byte: those that a store's own request gate has made are not made again here.
 */

import { exponentialMs } from "../../base/backoff.ts";
import { type BlobPart } from "../../base/blobs.ts";
import type { PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { withOriginFailures } from "../../base/origin-failures.ts";
import { RangeProgress } from "../../base/progress-deadline.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { isAwaited, type Priority } from "../../base/urgency.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import { CallerError, type ReadOptions, type UnderStore } from "../../under-store/under-store.ts";
import { BlockDiffers } from "../cache/block-differs.ts";
import type { DamageRecords } from "../cache/damage-records.ts";
import { isOverBudget } from "../egress/allowances.ts";
import { type EncodedRead, UnusableBase } from "../encoding/encoded-reads.ts";
import type { Fill } from "../fill/fill.ts";
import type { Run, RunPart } from "../fill/run.ts";
import type { FindPlaces } from "./alternate-paths.ts";
import { receiveBlocks } from "./cluster-blocks.ts";
import { DifferingBlocks, type ManifestChecks } from "./differing-blocks.ts";
import type { OriginShares } from "./shares.ts";
import { SlotYielded } from "./stalled-files.ts";
import { ReadRestarted, type StragglerReads, type TimedRead } from "./straggler-reads.ts";

export type OriginLimits = {
  /** Failed requests since a run last advanced, including those that the store's request gate retried. */
  readonly attemptsMax: number;
  /** Wait before the second attempt; doubles. */
  readonly backoffMs: number;
  /** How long throttling is waited out without progress. */
  readonly throttledMsMax: number;
  /** An attempt is aborted after this long without bytes, unless the mount sets `requestTimeout`. */
  readonly stallTimeoutMs: number;
  /** After this long without bytes, the read may have to yield its slot (stalled-files.ts). */
  readonly quietMs: number;
  /** After this long without bytes, the store is named as the cause of a wait. */
  readonly silenceNamedMs: number;
  /** After this long without a master or bytes from any under store, readers learn that the region is cut off. */
  readonly cutOffMs: number;
  /** How often a straggling read of one block is restarted (straggler-reads.ts). */
  readonly restartsMax: number;
};

export const originLimits: OriginLimits = {
  attemptsMax: 6,
  backoffMs: 400,
  throttledMsMax: 30_000,
  stallTimeoutMs: 30_000,
  quietMs: 1000,
  silenceNamedMs: 5000,
  cutOffMs: 5000,
  restartsMax: 2,
};

/** Reads a range of a file from the owner of its blob. While it waits, `onAdvance` gets the share that the owner has read. */
export type ReadInOrder = (
  file: FileDescriptor,
  part: BlobPart,
  read: Pick<ReadOptions, "position" | "length" | "onChunk"> & {
    readonly onAdvance: (share: number) => void;
    readonly signal: AbortSignal;
  },
) => Promise<void>;

export type OriginDependencies = {
  /** Absent: such files cannot be read. */
  readonly readInOrder?: ReadInOrder;
  readonly clock: Clock;
  readonly limits: OriginLimits;
  /** Throws `no-mount` or `unavailable`. */
  readonly underStore: (mountId: MountId) => Promise<UnderStore>;
  /** Alternate paths of a file, from the masters. Absent: only the descriptor's path. */
  readonly places?: FindPlaces;
  readonly shares: Pick<OriginShares, "of">;
  readonly damage: DamageRecords;
  readonly manifests?: ManifestChecks;
  /** The masters' cached value for `ReadOptions.signpost`. */
  readonly signpost: (file: Pick<FileDescriptor, "mountId" | "key" | "etag">) => Promise<string | undefined>;
  /** `ReadOptions.relay`. Absent: the worker reads only with the mount's own credentials. */
  readonly relay?: (
    file: Pick<FileDescriptor, "mountId" | "key" | "etag">,
    position: number,
    length: number,
  ) => Promise<Uint8Array | undefined>;
  /** For a store that can encode blocks. Undefined if they should arrive plain. */
  readonly beginEncoded: (file: Fill["file"]) => Promise<EncodedRead | undefined>;
  /** Every byte that arrived, also of attempts that failed. `plainBytes` differs for an encoded block. */
  readonly onBytes: (run: Pick<Fill, "file">, bytes: number, plainBytes?: number, relay?: PriceLocation) => void;
  /** Bytes that arrived in addition to the requested ones. */
  readonly onUnused?: (run: Pick<Fill, "file">, bytes: number) => void;
  readonly onRestarted: (run: Pick<Fill, "file">) => void;
  readonly onFirstBytes?: (run: Pick<Fill, "file">, afterMs: number) => void;
  /** An attempt has failed, and may be repeated. */
  readonly onFailure?: (run: Pick<Fill, "file">, error: HeadpondError) => void;
  /** An attempt has received nothing for a while, and goes on. Called repeatedly. */
  readonly onSilent?: (run: Pick<Fill, "file">, error: HeadpondError) => void;
  readonly onRelayFailed?: (run: Pick<Fill, "file">) => void;
  readonly onRelaySlow?: (run: Pick<Fill, "file">, isLeft: boolean, detail: string) => void;
  /** Whether any master can be reached. */
  readonly hasMaster: () => boolean;
  /** The mount's name, for messages. */
  readonly nameOf: (mountId: MountId) => string;
};

/** A timer that fires later than this shows that the process was not running. */
const timerDelayMsMax = 1000;
/** A silent read is ended a tenth of its timeout early, and at most this much. */
const leadMsMax = 1000;
/** A read from another cluster keeps its slot this long: it may still be connecting, and an abort uses up a NAT port. */
const clusterYieldMsMin = 10_000;

/** A store that timed out is tried once more; after that the reader decides. */
export const silentAttemptsMax = 2;

/** Whether the under store timed out or a budget forbids reading it, so that another worker would fail too. */
export function isStoreSilent(error: HeadpondError): boolean {
  return error.details?.["storeSilent"] === true || isOverBudget(error);
}

/** Created once: its stack trace would cost more than most of the work for a block. */
const isOver = new HeadpondError("cancelled", "the attempt is over");

/** Decides when a read is abandoned. */
export type StallPolicy = {
  /** The reads of this under store. */
  readonly late: StragglerReads;
  /** Called after each `quietMs` without a first byte: whether to abort with `SlotYielded`. */
  readonly yieldsSlot: (silentMs: number) => boolean;
  readonly onFirstBytes: (afterMs: number) => void;
};

/** A stall policy, and the egress budgets. */
export type ReadPolicy = StallPolicy & {
  /** Rejects if a budget forbids reading from this relay, or without one from the under store. */
  readonly admit: (relay?: PriceLocation) => Promise<void>;
};

/**
 * Fills the run to its end, from `run.filledBytes` on: bytes before must come from this origin, too. Throws
 * `version-mismatch` when the content is no longer there; the file is marked stale then.
 */
export async function readOrigin(
  run: Run,
  dependencies: OriginDependencies,
  policy: ReadPolicy,
  signal: AbortSignal,
): Promise<void> {
  const { clock, limits, damage } = dependencies;
  const progress = new RangeProgress(() => run.filledBytes);
  let throttledSinceMs = clock.monotonicMs();
  let restarts = 0;
  const differing = new DifferingBlocks(damage, dependencies.manifests);
  const { path } = run.file.descriptor;
  const asking = dependencies.manifests?.require(run.file, signal);
  if (asking !== undefined) await asking;
  for (let attempts = 0; ;) {
    differing.throwIfRefused(run.current);
    try {
      await readOnce(run, dependencies, policy, restarts < limits.restartsMax, signal);
      return;
    } catch (thrown) {
      if (run.isComplete) return;
      if (signal.aborted) throw signal.reason;
      if (thrown instanceof SlotYielded || run.hasDiskFailed) throw thrown;
      // This says nothing about the path that the file has moved to.
      if (path !== run.file.descriptor.path) throw thrown;
      // The next attempt does not offer that base.
      if (thrown instanceof UnusableBase) continue;
      if (thrown instanceof ReadRestarted) {
        restarts++;
        dependencies.onRestarted(run);
        continue;
      }
      if (thrown instanceof BlockDiffers) {
        await untilAborted(
          differing.note(run.current, () => dependencies.onFailure?.(run, thrown)),
          signal,
        );
        continue;
      }
      const error = toHeadpondError(thrown);
      if (progress.takeAdvance({ hasTimedOut: error.code === "timeout" || isStoreSilent(error) })) {
        attempts = 0;
        throttledSinceMs = clock.monotonicMs();
      }
      if (error.code === "version-mismatch" || error.code === "not-found") {
        run.file.setStale(true);
        throw changedContent(run, error);
      }
      if (error.code === "overloaded") {
        const waitMs = Number(error.details?.["retryAfterMs"] ?? 1000);
        dependencies.shares.of(run.file.descriptor.mountId).throttled(waitMs);
        const waitedMs = clock.monotonicMs() - throttledSinceMs;
        if (waitedMs + waitMs > limits.throttledMsMax) throw error;
        await clock.sleep(waitMs, signal);
        continue;
      }
      dependencies.onFailure?.(run, error);
      attempts += Number(error.details?.["attempts"] ?? 1);
      // Unmarked, a response that can never be used would be requested by every worker until the client times out.
      if (error.code === "unsupported" || (error.code === "corrupt" && !error.retryable))
        throw withOriginFailures(error, 1);
      if (!error.retryable || (isStoreSilent(error) && attempts >= silentAttemptsMax)) throw error;
      // Any other code means that the store could not be opened, which says nothing about the origin.
      const isOfOrigin = error.code === "under-store" || error.code === "timeout";
      if (attempts >= limits.attemptsMax) throw isOfOrigin ? withOriginFailures(error, 1) : error;
      await clock.sleep(exponentialMs(attempts - 1, limits.backoffMs, 4 * limits.backoffMs), signal);
    }
  }
}

async function readOnce(
  run: Run,
  dependencies: OriginDependencies,
  policy: ReadPolicy,
  mayRestart: boolean,
  signal: AbortSignal,
): Promise<void> {
  const { underStore, onBytes, onUnused, shares, limits, readInOrder } = dependencies;
  const { descriptor } = run.file;
  const store = await underStore(descriptor.mountId);
  signal.throwIfAborted();
  run.current.keepLastByteMissing();
  const attempt = new AbortController();
  const onAbort = (): void => attempt.abort(signal.reason);
  signal.addEventListener("abort", onAbort, { once: true });
  // A new connection to another cluster takes the same path, starts slowly and uses up a NAT port.
  const watch = new ReadWatch(run, dependencies, policy, attempt, {
    mayRestart: mayRestart && store.readBlocks === undefined,
    store,
  });
  const share = shares.of(descriptor.mountId);
  const priority = (): Priority => run.priority;
  const { throttled, beforeRequest, limitRate, stepBytes } = share.budget(priority, attempt.signal, run.team);
  /** Call when the bytes are in the ring. */
  const onReceived = (bytes: number): Promise<void> | undefined => {
    if (attempt.signal.aborted) return undefined;
    watch.noteBytes();
    if (isAwaited(run.priority)) share.noteAwaited(bytes);
    if (!watch.isLate) return watch.withoutStallTimer(limitRate(bytes));
    attempt.abort(new ReadRestarted());
    return undefined;
  };
  const receive: NonNullable<ReadOptions["receive"]> = async (source, { endsBody, onBytes: count }) => {
    let countedTo = run.filledBytes;
    const onProgress = (bytes: number): Promise<void> | undefined => {
      countedTo += bytes;
      count(bytes);
      onBytes(run, bytes);
      return onReceived(bytes);
    };
    const order = { checksums: "none", endsBody, stepBytes, signal: attempt.signal, onBytes: onProgress } as const;
    const outcome = await run.receive(source, order).catch((error: unknown) => {
      // The store resumes at the bytes that it has counted, and a thread that died may have received more.
      const mayResume = !run.hasDiskFailed && !attempt.signal.aborted && countedTo === run.filledBytes;
      throw mayResume ? error : new CallerError(error);
    });
    if (outcome === "mismatch") throw new CallerError(new BlockDiffers(run.file, run.current.block));
    if (outcome === "long") throw new CallerError(wrongBytes(run, "more bytes than it announced"));
  };
  const common: Pick<ReadOptions, "etag" | "onUnused" | "budget"> = {
    etag: descriptor.etag,
    onUnused: (bytes) => onUnused?.(run, bytes),
    budget: {
      priority,
      team: run.team,
      throttled,
      beforeRequest: (by) => watch.withoutStallTimer(beforeRequest(by)),
      backoffMs: limits.backoffMs,
    },
  };
  const read = ({ position, length, into, append }: RunPart): Promise<void> => {
    // The blob's owner has counted these bytes, and has kept to the rate limit.
    const inOrder: ReadOptions["inOrder"] =
      readInOrder &&
      ((part) => {
        watch.noteInOrder();
        return readInOrder(descriptor, part, {
          position,
          length,
          signal: attempt.signal,
          onChunk: async (chunk) => {
            attempt.signal.throwIfAborted();
            await append(chunk);
            watch.noteBytes();
          },
          onAdvance: (share) => {
            run.current.approachedShare = share;
            watch.rearm();
          },
        });
      });
    const reading = store.read(descriptor.key, {
      position,
      length,
      signal: attempt.signal,
      onChunk: (chunk) => {
        onBytes(run, chunk.length);
        // A store that ignores its signal must not write into a buffer that has been reused.
        attempt.signal.throwIfAborted();
        return append(chunk)?.then(() => onReceived(chunk.length)) ?? onReceived(chunk.length);
      },
      signpost: () => dependencies.signpost(descriptor),
      relay: async (position, length) => dependencies.relay?.(descriptor, position, length),
      ...(store.traits.streamsRanges === true ? { receive } : { into }),
      ...(inOrder && { inOrder }),
      ...common,
    });
    return untilAborted(reading, attempt.signal);
  };
  try {
    if (store.readBlocks !== undefined) {
      const encoded = await dependencies.beginEncoded(run.file);
      await receiveBlocks(run, store, {
        signal: attempt.signal,
        stepBytes,
        encoded,
        hasDiffered: (block) => dependencies.damage.hasDiffered(run.file.id, block),
        onBytes,
        onReceived,
        admit: (relay) => policy.admit(relay).catch((error: unknown) => Promise.reject(new CallerError(error))),
        onWaiting: () => watch.rearm(),
        onRelayFailed: () => dependencies.onRelayFailed?.(run),
        onRelaySlow: (isLeft, detail) => dependencies.onRelaySlow?.(run, isLeft, detail),
        ...common,
      }).finally(() => encoded?.release());
      if (run.isComplete) return;
      await policy.admit();
    }
    const outcome = await run.readFrom(store.traits.streamsRanges === true, read);
    if (outcome === "short") throw wrongBytes(run, `${run.current.filledBytes} of ${run.current.length} bytes`);
  } finally {
    watch.end();
    attempt.abort(isOver);
    signal.removeEventListener("abort", onAbort);
  }
}

/** Aborts an attempt that stalls, or that is far slower than other reads of its under store. */
class ReadWatch {
  readonly #run: Run;
  readonly #deps: OriginDependencies;
  readonly #stallPolicy: StallPolicy;
  #mayRestart: boolean;
  readonly #attempt: AbortController;
  readonly #store: Pick<UnderStore, "uri" | "traits" | "readBlocks">;
  /** The offset in the run at which `#timed` began. */
  #timedFrom: number;
  #timed: TimedRead;
  #isEmpty: boolean;
  #silentMs = 0;
  /** Until the next check. */
  #checkMs: number;
  #sinceMs: number;
  /** When the timer was set. */
  #armedMs: number;
  #timer: Timer;
  /** One function for all timers, because every chunk sets one. */
  readonly #onTimer = (): void => this.#check();

  constructor(
    run: Run,
    dependencies: OriginDependencies,
    stallPolicy: StallPolicy,
    attempt: AbortController,
    {
      mayRestart,
      store,
    }: { readonly mayRestart: boolean; readonly store: Pick<UnderStore, "uri" | "traits" | "readBlocks"> },
  ) {
    const { clock, limits } = dependencies;
    this.#run = run;
    this.#deps = dependencies;
    this.#stallPolicy = stallPolicy;
    this.#mayRestart = mayRestart;
    this.#attempt = attempt;
    this.#store = store;
    this.#timedFrom = run.filledBytes;
    this.#isEmpty = run.filledBytes === 0;
    this.#timed = stallPolicy.late.begin(clock.monotonicMs());
    this.#sinceMs = clock.monotonicMs();
    this.#armedMs = this.#sinceMs;
    this.#checkMs = Math.min(limits.quietMs, store.traits.silenceMsMax ?? limits.stallTimeoutMs);
    this.#timer = clock.timer(this.#checkMs, this.#onTimer);
  }

  get isLate(): boolean {
    if (this.#run.isOvertaken) this.#mayRestart = false;
    const { blockSizeBytes } = this.#run.file.descriptor;
    const { filledBytes, length } = this.#run;
    const end = Math.min(length, this.#timedFrom - (this.#timedFrom % blockSizeBytes) + blockSizeBytes);
    const share = (filledBytes - this.#timedFrom) / (end - this.#timedFrom);
    const { late } = this.#stallPolicy;
    return this.#mayRestart && share < 1 && late.isLate(this.#timed, share, this.#deps.clock.monotonicMs());
  }

  /** A read that waits for its place in a blob is no straggler. */
  noteInOrder(): void {
    this.#mayRestart = false;
  }

  /** Bytes have arrived. */
  noteBytes(): void {
    const nowMs = this.#deps.clock.monotonicMs();
    const { filledBytes, length, file } = this.#run;
    if (this.#isEmpty) this.#stallPolicy.onFirstBytes(nowMs - this.#sinceMs);
    this.#isEmpty = false;
    // Each block of a run is timed separately, so that runs of any length can be compared.
    const blockStart = filledBytes - (filledBytes % file.descriptor.blockSizeBytes);
    if (blockStart > this.#timedFrom && filledBytes < length) {
      this.#stallPolicy.late.end(this.#timed, this.#timedFrom % file.descriptor.blockSizeBytes === 0, nowMs);
      this.#timed = this.#stallPolicy.late.begin(nowMs);
      this.#timedFrom = blockStart;
    }
    this.rearm();
  }

  /** Time spent in this worker's own rate limiter does not count as a stall. */
  withoutStallTimer(wait: void | Promise<void>): Promise<void> | undefined {
    if (wait === undefined) return undefined;
    const { clock } = this.#deps;
    const { late } = this.#stallPolicy;
    this.#timer.clear();
    late.hold(this.#timed, clock.monotonicMs());
    return wait.finally(() => {
      late.release(this.#timed, clock.monotonicMs());
      this.rearm();
    });
  }

  end(): void {
    const isWhole =
      this.#timedFrom % this.#run.file.descriptor.blockSizeBytes === 0 && this.#run.filledBytes === this.#run.length;
    this.#stallPolicy.late.end(this.#timed, isWhole, this.#deps.clock.monotonicMs());
    this.#timer.clear();
  }

  rearm(): void {
    const { clock, limits } = this.#deps;
    this.#timer.clear();
    this.#silentMs = 0;
    this.#sinceMs = clock.monotonicMs();
    this.#armedMs = this.#sinceMs;
    this.#checkMs = Math.min(limits.quietMs, this.#store.traits.silenceMsMax ?? limits.stallTimeoutMs);
    if (!this.#attempt.signal.aborted) this.#timer = clock.timer(this.#checkMs, this.#onTimer);
  }

  #check(): void {
    const { clock, limits } = this.#deps;
    const { file, filledBytes } = this.#run;
    const { uri, traits } = this.#store;
    const silenceMsMax = traits.silenceMsMax ?? limits.stallTimeoutMs;
    // The store is not to blame while the ring waits for the disk.
    if (this.#run.awaitsResources) return this.rearm();
    // The timers' small delays count, or they would add up until the store's own client retries first, which starts the
    // wait again. A long delay is time in which this process was not scheduled, and no silence.
    const nowMs = clock.monotonicMs();
    const delayMs = nowMs - this.#armedMs - this.#checkMs;
    this.#silentMs += this.#checkMs + (delayMs > 0 && delayMs <= timerDelayMsMax ? delayMs : 0);
    this.#armedMs = nowMs;
    // The store's client has the same timeout, and would retry the request by itself.
    const limitMs = silenceMsMax - (traits.silenceMsMax === undefined ? 0 : Math.min(leadMsMax, silenceMsMax / 10));
    const mayYield = this.#store.readBlocks === undefined || this.#silentMs >= clusterYieldMsMin;
    const silence = (forMs: number): string => `${file.descriptor.path}: ${uri} gave no bytes for ${forMs} ms`;
    if (this.#silentMs >= limits.silenceNamedMs)
      this.#deps.onSilent?.(this.#run, new HeadpondError("under-store", silence(Math.round(this.#silentMs))));
    if (this.#silentMs >= limitMs) {
      const hint = traits.silenceMsMax === undefined ? "" : ": if it is only slow, raise requestTimeout of its mount";
      const message = `${silence(silenceMsMax)}${hint}`;
      this.#attempt.abort(new HeadpondError("under-store", message, { details: { storeSilent: true } }));
    } else if (filledBytes === 0 && mayYield && this.#stallPolicy.yieldsSlot(this.#silentMs))
      this.#attempt.abort(new SlotYielded());
    else if (this.isLate) this.#attempt.abort(new ReadRestarted());
    else {
      this.#checkMs = Math.min(limits.quietMs, limitMs - this.#silentMs);
      this.#timer = clock.timer(this.#checkMs, this.#onTimer);
    }
  }
}

function wrongBytes({ file, current }: Run, what: string): HeadpondError {
  return new HeadpondError(
    "under-store",
    `${file.descriptor.path}: the under store gave ${what} of block ${current.block}`,
  );
}

export function changedContent(run: Pick<Fill, "file" | "block">, cause?: unknown): HeadpondError {
  const { descriptor } = run.file;
  return new HeadpondError(
    "version-mismatch",
    `${descriptor.path} (${descriptor.id}): the under store no longer has this content, and block ${run.block} is not held here: read the file again`,
    { cause, details: { gone: true } },
  );
}
