/**
 * Tracks the throughput of other regions and of the origin; pure. A source that delivers nothing, or far less than the
 * others, is skipped for a while.
 */

/** Blocks needed before a source's throughput counts as known. */
const blocksMin = 2;
/** A source is slow below this fraction of the best other's per-connection throughput; link sharing explains less. */
const slowShare = 0.1;
/** Weight of the latest block in the moving average. */
const lastShare = 0.3;

type Pace = { bytesPerMs: number; blocks: number };

export class SourcePace {
  readonly #paces = new Map<string, Pace>();
  readonly #passedUntilMs = new Map<string, number>();

  /** Records a block's throughput, measured from its first byte. */
  record(source: string, bytesPerMs: number): void {
    const pace = this.#paces.get(source);
    if (pace === undefined) this.#paces.set(source, { bytesPerMs, blocks: 1 });
    else {
      pace.bytesPerMs += lastShare * (bytesPerMs - pace.bytesPerMs);
      pace.blocks++;
    }
  }

  /** Whether a block arriving at this rate should be fetched from one of the others instead. */
  isSlow(source: string, bytesPerMs: number, others: readonly string[]): boolean {
    return others.some((other) => {
      const pace = other === source ? undefined : this.#paces.get(other);
      return pace !== undefined && pace.blocks >= blocksMin && bytesPerMs < slowShare * pace.bytesPerMs;
    });
  }

  passOver(source: string, untilMs: number): void {
    this.#passedUntilMs.set(source, untilMs);
    // Its throughput may differ on the next try.
    this.#paces.delete(source);
  }

  /** The sources that are currently skipped. */
  passedOver(nowMs: number): readonly string[] {
    return [...this.#passedUntilMs.keys()].filter((source) => this.isPassedOver(source, nowMs));
  }

  isPassedOver(source: string, nowMs: number): boolean {
    return (this.#passedUntilMs.get(source) ?? 0) > nowMs;
  }
}
