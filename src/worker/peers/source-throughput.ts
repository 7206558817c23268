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

type Throughput = { bytesPerMs: number; blocks: number };

export class SourceThroughput {
  readonly #bySource = new Map<string, Throughput>();
  readonly #passedUntilMs = new Map<string, number>();

  /** Records a block's throughput, measured from its first byte. */
  record(source: string, bytesPerMs: number): void {
    const throughput = this.#bySource.get(source);
    if (throughput === undefined) this.#bySource.set(source, { bytesPerMs, blocks: 1 });
    else {
      throughput.bytesPerMs += lastShare * (bytesPerMs - throughput.bytesPerMs);
      throughput.blocks++;
    }
  }

  /** Whether a block arriving at this rate should be fetched from one of the others instead. */
  isSlow(source: string, bytesPerMs: number, others: readonly string[]): boolean {
    return others.some((other) => {
      const throughput = other === source ? undefined : this.#bySource.get(other);
      return (
        throughput !== undefined && throughput.blocks >= blocksMin && bytesPerMs < slowShare * throughput.bytesPerMs
      );
    });
  }

  skip(source: string, untilMs: number): void {
    this.#passedUntilMs.set(source, untilMs);
    // Its throughput may differ on the next try.
    this.#bySource.delete(source);
  }

  /** The sources that are currently skipped. */
  passedOver(nowMs: number): readonly string[] {
    return [...this.#passedUntilMs.keys()].filter((source) => this.isSkipped(source, nowMs));
  }

  isSkipped(source: string, nowMs: number): boolean {
    return (this.#passedUntilMs.get(source) ?? 0) > nowMs;
  }
}
