/**
 * Decides when a relay is too slow to stay with. No I/O.
 *
 * Home chooses relays by price, and each byte from home costs more. So a worker tries home only after the relay's link
 * has been slow for a while, with one short read, and leaves only for a much faster home. A relay that waits for its own
 * source sends in bursts, with pauses. That does not count: reading from home would only take bandwidth from the relay.
 */

export const relaySpeedLimits = {
  /** The time over which a relay is measured. */
  windowMs: 15_000,
  /** Reports of received bytes that are further apart than this have a pause between them. */
  pauseMs: 400,
  /** A relay that gives one worker more than this is never left. */
  slowBytesPerSecond: 10_000_000,
  /** How many times faster home must be. */
  fasterFactor: 4,
  /** The longest trial of home. It ends earlier when it has received enough. */
  trialMs: 3000,
  /** A trial that runs out of blocks before this many bytes says nothing. */
  trialBytesMin: 1_000_000,
  /** How long a decision lasts. The relay is then measured again. */
  decidedMs: 300_000,
} as const;

/** Deltas carry many plain bytes in few wire bytes, and a slow link completes few frames, so the larger count is used. */
export class ByteMeter {
  #wireBytes = 0;
  #plainBytes = 0;
  /** Monotonic times of the first and the last report. */
  firstMs: number | undefined;
  lastMs = 0;
  /** The time without pauses. */
  flowingMs = 0;

  get bytes(): number {
    return Math.max(this.#wireBytes, this.#plainBytes);
  }

  add(wireBytes: number, plainBytes: number, nowMs: number): void {
    if (this.firstMs !== undefined && nowMs - this.lastMs <= relaySpeedLimits.pauseMs)
      this.flowingMs += nowMs - this.lastMs;
    this.firstMs ??= nowMs;
    this.lastMs = nowMs;
    this.#wireBytes += wireBytes;
    this.#plainBytes += plainBytes;
  }
}

/** `left`: home is much faster. `barred`: home refuses or fails. `kept`: home is not much faster. */
export type RelayDecision = "left" | "barred" | "kept";

/** The speed of one relay, for all reads of one worker. */
export class RelaySpeed {
  #window = new ByteMeter();
  #decided: { readonly decision: RelayDecision; readonly untilMs: number } | undefined;
  #slowAtMs = Number.NEGATIVE_INFINITY;
  #claimedMs = Number.NEGATIVE_INFINITY;
  #isOnTrial = false;
  /** Of the last window in which it was slow. */
  bytesPerSecond = 0;

  /** Counts bytes from the relay. */
  received(wireBytes: number, plainBytes: number, nowMs: number): void {
    const { windowMs, slowBytesPerSecond } = relaySpeedLimits;
    if (nowMs - this.#window.lastMs > windowMs / 2) this.#window = new ByteMeter();
    this.#window.add(wireBytes, plainBytes, nowMs);
    const { bytes, flowingMs, firstMs = nowMs } = this.#window;
    if (nowMs - firstMs < windowMs) return;
    this.#window = new ByteMeter();
    const bytesPerSecond = (1000 * bytes) / Math.max(1, flowingMs);
    const isSlow = flowingMs >= (nowMs - firstMs) / 2 && bytesPerSecond < slowBytesPerSecond;
    this.#slowAtMs = isSlow ? nowMs : Number.NEGATIVE_INFINITY;
    if (isSlow) this.bytesPerSecond = bytesPerSecond;
  }

  decision(nowMs: number): RelayDecision | undefined {
    return this.#decided !== undefined && nowMs < this.#decided.untilMs ? this.#decided.decision : undefined;
  }

  isSlow(nowMs: number): boolean {
    return nowMs - this.#slowAtMs < 2 * relaySpeedLimits.windowMs;
  }

  /** True for one of the running requests, which should then make way for `beginTrial`. */
  claimTrial(nowMs: number): boolean {
    if (!this.#isTrialDue(nowMs) || nowMs - this.#claimedMs < relaySpeedLimits.trialMs) return false;
    this.#claimedMs = nowMs;
    return true;
  }

  /** If a trial of home is due, the caller gets it, and must end it. Returns the bytes after which it may stop. */
  beginTrial(nowMs: number): number | undefined {
    if (!this.#isTrialDue(nowMs)) return undefined;
    this.#isOnTrial = true;
    const { fasterFactor, trialMs, trialBytesMin } = relaySpeedLimits;
    return Math.max(trialBytesMin, (fasterFactor * this.bytesPerSecond * trialMs) / 1000);
  }

  /** `tookMs` runs from the request to the end. Returns undefined if the next read has to try again. */
  endTrial(
    result: { readonly bytes: number; readonly tookMs: number } | undefined,
    nowMs: number,
  ): RelayDecision | undefined {
    const { fasterFactor, trialMs, trialBytesMin } = relaySpeedLimits;
    this.#isOnTrial = false;
    if (result === undefined) return undefined;
    const { bytes, tookMs } = result;
    const isFaster = (1000 * bytes) / Math.max(1, tookMs) >= fasterFactor * this.bytesPerSecond;
    if (tookMs < trialMs && bytes < trialBytesMin) return undefined;
    return this.decide(isFaster ? "left" : "kept", nowMs);
  }

  decide(decision: RelayDecision, nowMs: number): RelayDecision {
    this.#decided = { decision, untilMs: nowMs + relaySpeedLimits.decidedMs };
    return decision;
  }

  #isTrialDue(nowMs: number): boolean {
    return !this.#isOnTrial && this.isSlow(nowMs) && this.decision(nowMs) === undefined;
  }
}
