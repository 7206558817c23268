/**
 * The deadline of a command that waits for a transfer, or for background work such as a job or a drain. With `--timeout`, the wait ends
 * when the work has made no progress for that long, whether the work is stuck or the masters are silent. Without it,
 * only each request has a timeout. Background work continues.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { formatDuration } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";

export type WaitContext = {
  readonly clock: Clock;
  readonly signal: AbortSignal;
  readonly flags: { readonly timeout?: string };
  readonly timeoutMs: number;
};

/** Stops the timeout while the command waits for its own input or output, and restarts it afterwards. */
export type Pause = <T>(local: Promise<T>) => Promise<T>;

/** `onProgress` takes numbers that describe the work. Any change restarts the timeout. */
type Wait<T> = (signal: AbortSignal, onProgress: (...state: readonly number[]) => void, pause: Pause) => Promise<T>;

/** Runs `wait`, which must end when its signal fires. Throws `timeout`, with a message that names `what` and the `remedy`. */
export async function waitWithDeadline<T>(
  { clock, signal, flags, timeoutMs }: WaitContext,
  { what, remedy }: { readonly what: string; readonly remedy: string },
  wait: Wait<T>,
): Promise<T> {
  if (flags.timeout === undefined)
    return wait(
      signal,
      () => {},
      (local) => local,
    );
  const late = new AbortController();
  const message = `${what}: no progress for ${formatDuration(timeoutMs)} (--timeout): ${remedy}`;
  const onLate = (): void => late.abort(new HeadpondError("timeout", message));
  let timer = clock.timer(timeoutMs, onLate);
  let last = "";
  let isOver = false;
  const restart = (): void => {
    timer.clear();
    if (!isOver) timer = clock.timer(timeoutMs, onLate);
  };
  const onProgress = (...state: readonly number[]): void => {
    if (state.join() !== last) restart();
    last = state.join();
  };
  const pause: Pause = (local) => {
    timer.clear();
    return local.finally(restart);
  };
  try {
    return await wait(AbortSignal.any([signal, late.signal]), onProgress, pause);
  } catch (error) {
    if (!isHeadpondError(error, "unknown-outcome")) late.signal.throwIfAborted();
    throw error;
  } finally {
    isOver = true;
    timer.clear();
  }
}

/** `waitWithDeadline` for the transfer of one file. Each `pause` counts as progress. */
export function transferWithDeadline<T>(
  context: WaitContext,
  path: string,
  transfer: (signal: AbortSignal, pause: Pause) => Promise<T>,
): Promise<T> {
  const subject = { what: `transfer of ${path}`, remedy: "`headpond doctor` checks the workers and under stores" };
  return waitWithDeadline(context, subject, (signal, _onProgress, pause) => transfer(signal, pause));
}

/** Passes each chunk that `open` yields to `take`. Only the waits for chunks count against the deadline. */
export function readWithDeadline(
  context: WaitContext,
  path: string,
  open: (signal: AbortSignal) => AsyncIterable<Uint8Array>,
  take: (chunk: Uint8Array) => Promise<unknown> | undefined,
): Promise<void> {
  return transferWithDeadline(context, path, async (signal, pause) => {
    for await (const chunk of open(signal)) await pause(Promise.resolve(take(chunk)));
  });
}
