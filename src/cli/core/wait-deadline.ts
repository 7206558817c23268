/**
 * The deadline of a command that waits for background work, such as a job or a drain. With `--timeout`, the wait ends
 * when the work has made no progress for that long, whether the work is stuck or the masters are silent. Without it,
 * only each request has a timeout. The work itself continues.
 */

import { HeadpondError } from "../../base/errors.ts";
import { formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";

export type WaitContext = {
  readonly clock: Clock;
  readonly signal: AbortSignal;
  readonly flags: { readonly timeout?: string };
  readonly timeoutMs: number;
};

/** `onProgress` takes numbers that describe the work. Any change restarts the timeout. */
type Wait<T> = (signal: AbortSignal, onProgress: (...state: readonly number[]) => void) => Promise<T>;

/** Runs `wait`, which must end when its signal fires. Throws `timeout`, with a message that names `what` and the `remedy`. */
export async function waitWithDeadline<T>(
  { clock, signal, flags, timeoutMs }: WaitContext,
  { what, remedy }: { readonly what: string; readonly remedy: string },
  wait: Wait<T>,
): Promise<T> {
  if (flags.timeout === undefined) return wait(signal, () => {});
  const late = new AbortController();
  const message = `${what}: no progress for ${formatDuration(timeoutMs)} (--timeout): ${remedy}`;
  const onLate = (): void => late.abort(new HeadpondError("timeout", message));
  let timer = clock.timer(timeoutMs, onLate);
  let last = "";
  try {
    return await wait(AbortSignal.any([signal, late.signal]), (...state) => {
      if (state.join() === last) return;
      last = state.join();
      timer.clear();
      timer = clock.timer(timeoutMs, onLate);
    });
  } catch (error) {
    late.signal.throwIfAborted();
    throw error;
  } finally {
    timer.clear();
  }
}
