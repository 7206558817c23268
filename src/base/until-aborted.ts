/** Makes waiting for a promise abortable, without cancelling the work behind it. */

/** Rejects with the reason of the first signal that fires. Cheaper than `AbortSignal.any`. */
export async function untilAborted<T>(promise: Promise<T>, ...given: readonly (AbortSignal | undefined)[]): Promise<T> {
  const signals = given.filter((signal) => signal !== undefined);
  if (signals.length === 0) return promise;
  // The promise is abandoned, so its rejection must not be unhandled.
  if (signals.some(({ aborted }) => aborted)) promise.catch(() => {});
  for (const signal of signals) signal.throwIfAborted();
  const { promise: aborted, reject } = Promise.withResolvers<never>();
  const onAbort = ({ target }: Event): void => reject((target as AbortSignal).reason as Error);
  for (const signal of signals) signal.addEventListener("abort", onAbort, { once: true });
  try {
    return await Promise.race([promise, aborted]);
  } finally {
    for (const signal of signals) signal.removeEventListener("abort", onAbort);
  }
}
