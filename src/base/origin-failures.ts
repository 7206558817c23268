/**
 * The retry policy for origin errors above a single worker. A worker that has used up its attempts at a block marks
 * the error with `details.originFailures`. Peers and clients add these up, and stop when two workers have failed: the
 * second rules out a fault of the first worker's own, and more would only burden a failing origin.
 */

import { HeadpondError } from "./errors.ts";

/** Workers that try a failing origin for one block. */
const originFailuresMax = 2;

/** How many workers have used up their attempts at the origin, according to this error. */
export function originFailuresOf({ details }: HeadpondError): number {
  const count = details?.["originFailures"];
  return typeof count === "number" ? count : 0;
}

export function withOriginFailures(error: HeadpondError, originFailures: number): HeadpondError {
  const { code, message, retryable, details } = error;
  return new HeadpondError(code, message, { cause: error, retryable, details: { ...details, originFailures } });
}

/** Counts the origin failures of one fetch or read. */
export class OriginFailures {
  #count = 0;

  /** Counts a failed attempt. Throws the error, with the total, if no further worker may be tried. */
  note(error: HeadpondError): void {
    this.#count += originFailuresOf(error);
    if (this.#count >= originFailuresMax) throw withOriginFailures(error, this.#count);
  }

  /** Call after progress: the next failure concerns another block. */
  reset(): void {
    this.#count = 0;
  }
}
