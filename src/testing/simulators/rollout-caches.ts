/** The workers of one simulated cluster. Each caches a few versions, and loads what the core demands. */

export class SimulatedCaches {
  readonly #loadTicks: number;
  readonly #capacity: number;
  #joined = 0;
  /** Per worker and version: the ticks of its load that are done. */
  readonly workers = new Map<string, Map<number, number>>();
  /** All workers are down, and return with their caches. */
  areDown = false;
  /** The versions that did not fit, and those that could not be read, in the last tick. */
  lacking = new Set<number>();
  failing = new Set<number>();
  /** Counts the ticks in which a byte has arrived. */
  progress = 0;

  /** `capacity`: versions per cache. */
  constructor(loadTicks: number, capacity: number) {
    this.#loadTicks = loadTicks;
    this.#capacity = capacity;
    this.addWorker();
  }

  get live(): string[] {
    return this.areDown ? [] : [...this.workers.keys()];
  }

  addWorker(): void {
    this.workers.set(`w${++this.#joined}`, new Map());
  }

  readyOn(version: number): string[] {
    return this.live.filter((id) => this.workers.get(id)?.get(version) === this.#loadTicks);
  }

  /** Also on a worker that is down. */
  hasOnDisk(version: number): boolean {
    for (const cache of this.workers.values()) if (cache.get(version) === this.#loadTicks) return true;
    return false;
  }

  free(version: number): void {
    for (const cache of this.workers.values()) cache.delete(version);
  }

  /** One tick of loads, most important first. Some workers are slow. A load that is no longer wanted loses its progress. */
  load(wanted: readonly number[], held: ReadonlySet<number>, isAtOrigin: (version: number) => boolean): void {
    this.lacking = new Set();
    this.failing = new Set();
    if (this.areDown) return;
    for (const [id, cache] of this.workers) {
      for (const [version, done] of cache)
        if (done < this.#loadTicks && !wanted.includes(version)) cache.delete(version);
      for (const version of wanted) {
        if (cache.get(version) === this.#loadTicks) continue;
        if (!isAtOrigin(version) && this.readyOn(version).length === 0) this.failing.add(version);
        else if (!cache.has(version) && !this.#makeRoom(cache, held, wanted)) this.lacking.add(version);
        else {
          cache.set(version, Math.min(this.#loadTicks, (cache.get(version) ?? 0) + (/[369]$/.test(id) ? 0.5 : 1)));
          this.progress++;
        }
      }
    }
  }

  #makeRoom(cache: Map<number, number>, held: ReadonlySet<number>, wanted: readonly number[]): boolean {
    if (cache.size < this.#capacity) return true;
    const evictable = [...cache.keys()].find((version) => !held.has(version) && !wanted.includes(version));
    return evictable !== undefined && cache.delete(evictable);
  }
}
