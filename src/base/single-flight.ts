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
