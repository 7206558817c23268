/** Lets concurrent callers with the same key share one run of a task. Keeps no result: the next call starts a new run. */

export class SingleFlight<Key, Value> {
  readonly #running = new Map<Key, Promise<Value>>();

  get size(): number {
    return this.#running.size;
  }

  /** Joins the run for `key`, or starts `task` synchronously. The run has ended before any caller continues. */
  run(key: Key, task: () => Promise<Value>): Promise<Value> {
    let running = this.#running.get(key);
    if (running === undefined) {
      running = task().finally(() => this.#running.delete(key));
      this.#running.set(key, running);
    }
    return running;
  }

  /**
   * Like `run`, but the result comes from a run that starts after this call, and so reflects every earlier change.
   * If a run that is already under way fails, so does this call, instead of waiting for a second failure.
   */
  async runAfterCurrent(key: Key, task: () => Promise<Value>): Promise<Value> {
    const current = this.#running.get(key);
    if (current !== undefined) await current;
    return this.run(key, task);
  }

  /** The run for `key`, if there is one. */
  get(key: Key): Promise<Value> | undefined {
    return this.#running.get(key);
  }

  has(key: Key): boolean {
    return this.#running.has(key);
  }

  values(): Iterable<Promise<Value>> {
    return this.#running.values();
  }
}
