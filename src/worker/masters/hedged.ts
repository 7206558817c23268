/** Hedged requests: tries the next requester when the previous one fails or is slow to respond. */

import { assert } from "../../base/assert.ts";
import { type HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { Clock, Timer } from "../../io/clock.ts";

/** Rejects with the first definitive error, or else the last one. Needs at least one requester; they may overlap. */
export function hedged<T>(
  requesters: readonly (() => Promise<T>)[],
  options: { readonly clock: Clock; readonly afterMs: number },
): Promise<T> {
  assert(requesters.length > 0, "there is a requester");
  return new Promise((resolve, reject) => {
    let asked = 0;
    let failed = 0;
    let timer: Timer | undefined;
    const fail = (thrown: unknown): void => {
      const error: HeadpondError = toHeadpondError(thrown);
      failed++;
      if (!error.retryable || failed === requesters.length) {
        timer?.clear();
        reject(error);
        return;
      }
      if (failed === asked) next();
    };
    const next = (): void => {
      timer?.clear();
      const requester = requesters[asked];
      if (requester === undefined) return;
      asked++;
      if (asked < requesters.length) timer = options.clock.timer(options.afterMs, next);
      requester().then((answer) => {
        timer?.clear();
        resolve(answer);
      }, fail);
    };
    next();
  });
}
