/**
 * Timeouts for file system calls that may hang (a dead NFS server or disk). A call without progress for `timeoutMs`
 * fails with `unavailable` and is abandoned. While `hungMax` calls hang, new ones are refused, because each occupies
 * one of the few I/O threads.
 */

import { cancellation, HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";

export type WatchedCall = {
  /** From now on the call may have taken effect, whatever its result. */
  mayHaveHappened: boolean;
  /** Restarts the timeout. Throws if the call was abandoned. */
  progress(): void;
};

type CallWatchDependencies = {
  readonly clock: Clock;
  readonly timeoutMs: number;
  readonly hungMax: number;
  /** In messages. */
  readonly store: string;
};

export class CallWatch {
  readonly #deps: CallWatchDependencies;
  #hung = 0;

  constructor(dependencies: CallWatchDependencies) {
    this.#deps = dependencies;
  }

  /** Errors of `body` go through `translate`, which learns whether the call may have happened. */
  async run<T>(
    what: string,
    signal: AbortSignal | undefined,
    body: (call: WatchedCall) => Promise<T>,
    translate: (error: unknown, mayHaveHappened: boolean) => HeadpondError,
  ): Promise<T> {
    const { hungMax, store, clock, timeoutMs } = this.#deps;
    throwIfCancelled(signal);
    if (this.#hung >= hungMax) {
      throw new HeadpondError("unavailable", `${store}: ${what}: ${this.#hung} earlier calls still hang`);
    }
    return new Promise((resolve, reject) => {
      let isOver = false;
      let timer = clock.timer(timeoutMs, () => onTimeout());
      const call: WatchedCall = {
        mayHaveHappened: false,
        progress: () => {
          if (isOver) throw new HeadpondError("cancelled", `${what}: the call was abandoned`);
          timer.clear();
          timer = clock.timer(timeoutMs, () => onTimeout());
        },
      };
      const outcome = (): "unknown" | "none" => (call.mayHaveHappened ? "unknown" : "none");
      const end = (): void => {
        isOver = true;
        timer.clear();
        signal?.removeEventListener("abort", onAbort);
      };
      let isHung = false;
      const onTimeout = (): void => {
        end();
        isHung = true;
        this.#hung++;
        const text = `${store}: ${what}: no progress for ${timeoutMs} ms: the disk or its server hangs`;
        reject(new HeadpondError("unavailable", text, { outcome: outcome() }));
      };
      const onAbort = (): void => {
        end();
        const { code, message, cause } = cancellation(signal as AbortSignal);
        reject(new HeadpondError(code, `${what}: ${message}`, { cause, outcome: outcome() }));
      };
      signal?.addEventListener("abort", onAbort, { once: true });
      body(call).then(
        (result) => {
          if (isHung) this.#hung--;
          end();
          resolve(result);
        },
        (error: unknown) => {
          if (isHung) this.#hung--;
          end();
          reject(translate(error, call.mayHaveHappened));
        },
      );
    });
  }
}
