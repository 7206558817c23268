/** Serializes the changes to `files/` of one cache directory, so that a slow or hung drive holds up only its own. */

import { Mutex } from "../../base/mutex.ts";
import type { Clock } from "../../io/clock.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";

/** How long work that covers all drives waits for one of them. */
const briefWaitMs = 2000;

export class DriveQueue {
  readonly #directory: CacheDirectory;
  readonly #clock: Clock;
  readonly #onCaughtUp: () => void;
  readonly #tasks = new Mutex();
  /** Lets one task at a time into `#tasks`. */
  readonly #background = new Mutex();
  #overdueCount = 0;
  #hasEnded = false;

  /** `onCaughtUp`: tasks that `runBriefly` has left out or left behind may be asked for again. */
  constructor(directory: CacheDirectory, clock: Clock, onCaughtUp: () => void) {
    this.#directory = directory;
    this.#clock = clock;
    this.#onCaughtUp = onCaughtUp;
  }

  /** The drive has failed since this queue was made. */
  get hasEnded(): boolean {
    return this.#hasEnded;
  }

  /** A task takes long, usually in a sync, and further exports wait for it. */
  get isBehind(): boolean {
    return this.#overdueCount > 0;
  }

  /** Resolves with undefined as soon as the directory is not usable. A drive that only hangs runs the task later. */
  run<T>(task: () => Promise<T>): Promise<T | undefined> {
    return this.#directory.whileUsable(this.#enqueue(task));
  }

  /** For work that no start waits for. However much of it is queued, other tasks wait for only one of these. */
  runLater<T>(task: () => Promise<T>): Promise<T | undefined> {
    return this.#directory.whileUsable(this.#background.run(() => this.#enqueue(task)));
  }

  /** The drive has failed. It may refuse this last task, or never answer. */
  end(task: () => Promise<void>): void {
    this.#hasEnded = true;
    this.#tasks.run(task).catch(() => {});
  }

  /** Also resolves with undefined if the drive is behind. The task then ends later, or is left out. */
  runBriefly<T>(task: () => Promise<T>): Promise<T | undefined> {
    if (this.isBehind || !this.#directory.isUsable) return Promise.resolve(undefined);
    const { promise, resolve, reject } = Promise.withResolvers<T | undefined>();
    let isOverdue = false;
    const timer = this.#clock.timer(briefWaitMs, () => {
      isOverdue = true;
      this.#overdueCount++;
      resolve(undefined);
    });
    const end = (): void => {
      timer.clear();
      if (isOverdue && --this.#overdueCount === 0) this.#onCaughtUp();
    };
    this.run(task).finally(end).then(resolve, reject);
    return promise;
  }

  async drained(): Promise<void> {
    while (!this.#background.isIdle || !this.#tasks.isIdle)
      await Promise.all([this.#background.drained(), this.#tasks.drained()]);
  }

  #enqueue<T>(task: () => Promise<T>): Promise<T | undefined> {
    return this.#tasks.run(() => (this.#hasEnded || this.#directory.state === "failed" ? undefined : task()));
  }
}
