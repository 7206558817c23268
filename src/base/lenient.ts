/** Calls whose failure needs no explanation: the caller has a default, or a better message of its own. */

/** The result of `work`, or undefined if it throws. For promises, see `ignoring` in errors.ts. */
export function orUndefined<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch {
    return undefined;
  }
}

/** Undefined if `text` is not JSON. The parser's message would quote it, and it may be secret. */
export function parseJson(text: string): unknown {
  return orUndefined(() => JSON.parse(text) as unknown);
}
