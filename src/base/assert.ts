/** Assertions. A failed one is a bug in Headpond, and the process should exit. */

export class AssertionError extends Error {
  override readonly name = "AssertionError";
}

/** On hot paths pass `message` as a function: building the string costs more than most checks. */
export function assert(condition: unknown, message: string | (() => string)): asserts condition {
  if (!condition) throw new AssertionError(typeof message === "string" ? message : message());
}

/** Asserts that the value is neither undefined nor null. */
export function present<T>(value: T | undefined | null, message: string): T {
  if (value === undefined || value === null) throw new AssertionError(message);
  return value;
}

/** For the end of an exhaustive switch. */
export function unreachable(value: never): never {
  throw new AssertionError(`unreachable: ${JSON.stringify(value)}`);
}
