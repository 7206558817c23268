/** A timeout as an `AbortSignal`, on a `Clock`. */

import { HeadpondError } from "../base/errors.ts";
import type { Clock } from "./clock.ts";

type TimeoutOptions = {
  /** Also fires the returned signal, with its own reason. */
  readonly signal?: AbortSignal | undefined;
  /** Of the `timeout` error. */
  readonly message?: string;
};

/** Fires with a `timeout` error after `timeoutMs`. Declare it with `using`, which clears the timer. */
export function timeoutSignal(
  clock: Pick<Clock, "timer">,
  timeoutMs: number,
  { signal, message = `no answer within ${timeoutMs} ms` }: TimeoutOptions = {},
): Disposable & { readonly signal: AbortSignal } {
  const late = new AbortController();
  const timer = clock.timer(timeoutMs, () => late.abort(new HeadpondError("timeout", message)));
  return {
    signal: signal === undefined ? late.signal : AbortSignal.any([signal, late.signal]),
    [Symbol.dispose]: () => timer.clear(),
  };
}
