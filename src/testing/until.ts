/** Polls a condition in real time until it holds. Tests in virtual time use the `until` of their simulated group. */

import { setTimeout as sleep } from "node:timers/promises";

/** `false` and `undefined` mean "not yet". An error ends the wait. */
type Check<T> = () => T | false | undefined | Promise<T | false | undefined>;

/** Returns the check's first result. Without `what`, a timeout's message quotes the source of the check. */
export type Until = <T>(...wait: readonly [what: string, check: Check<T>] | readonly [check: Check<T>]) => Promise<T>;

export type Polling = {
  readonly timeoutMs: number;
  readonly intervalMs: number;
  /** Text to append to a timeout's message, such as the logs of servers. */
  readonly details?: () => string;
};

export function polling({ timeoutMs, intervalMs, details }: Polling): Until {
  return async (...wait) => {
    const [what, check] = wait.length === 2 ? wait : [String(wait[0]), wait[0]];
    for (const endMs = performance.now() + timeoutMs; ; await sleep(intervalMs)) {
      const result = await check();
      if (result !== false && result !== undefined) return result;
      if (performance.now() < endMs) continue;
      const message = `timed out after ${timeoutMs / 1000} s waiting until ${what}`;
      throw new Error(details === undefined ? message : `${message}\n${details()}`);
    }
  };
}
