/** An asynchronous mutex: tasks run one at a time, in the order of submission. A failed task does not block later ones. */

export class Mutex {
  /** Settles when the last submitted task has; never rejects. */
  #last: Promise<unknown> = Promise.resolve();
  /** Tasks that are running or waiting. */
  #count = 0;

  get isIdle(): boolean {
    return this.#count === 0;
  }

  /** Runs `task` after all earlier ones, and never synchronously. Not reentrant: a task that awaits another `run` deadlocks. */
  run<T>(task: () => T | Promise<T>): Promise<T> {
    this.#count++;
    const result = this.#last.then(task).finally(() => {
      this.#count--;
    });
    this.#last = result.catch(() => {});
    return result;
  }

  /** Resolves when no task is running or waiting. */
  async drained(): Promise<void> {
    while (this.#count > 0) await this.#last;
  }
}

/** A mutex per key, which exists only while it has tasks. */
export class KeyedMutex<Key> {
  readonly #mutexes = new Map<Key, Mutex>();

  run<T>(key: Key, task: () => T | Promise<T>): Promise<T> {
    const mutex = this.#mutexes.getOrInsertComputed(key, () => new Mutex());
    const release = (): void => {
      if (mutex.isIdle && this.#mutexes.get(key) === mutex) this.#mutexes.delete(key);
    };
    const result = mutex.run(task);
    result.then(release, release);
    return result;
  }
}
