/**
 * Commits an object write. If the response is lost, a unique marker in the object's metadata shows whether this write
 * took effect. So retries are safe, and an exclusive write never conflicts with its own earlier attempt. ETags cannot
 * do this, because two writers may write the same bytes.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { RequestGate } from "../requests/gate.ts";
import { maybePublished } from "../staging.ts";
import type { WriteOptions } from "../under-store.ts";
import type { Attempts } from "./requests.ts";

export type ObjectCommit<T> = Pick<WriteOptions, "ifAbsent" | "signal"> & {
  readonly gate: RequestGate;
  readonly operation: string;
  readonly key: string;
  /** Throws `already-exists` if the precondition fails, whichever write created the object. */
  readonly send: (attempts: Attempts, attemptNumber: number) => Promise<T>;
  /** The current object; undefined if absent or unreadable. Runs in the gate slot of `send`: must not take another. */
  readonly find: () => Promise<{ readonly isOurs: boolean; readonly object: T } | undefined>;
};

/** Throws `already-exists`, or `unknown-outcome` if the write may or may not have taken effect. */
export async function commitObject<T>(commit: ObjectCommit<T>): Promise<T> {
  const { gate, operation, key, ifAbsent = false, signal, send, find } = commit;
  const attempts: Attempts = { mayHaveHappened: false };
  let wasSent = false;
  try {
    return await gate.run(operation, signal, async (attemptNumber) => {
      try {
        wasSent = true;
        return await send(attempts, attemptNumber);
      } catch (error) {
        if (!attempts.mayHaveHappened || signal?.aborted) throw error;
        const isUnclear = isHeadpondError(error, "already-exists", "not-found") || isTemporary(error);
        const found = isUnclear ? await find().catch(() => undefined) : undefined;
        if (found?.isOurs) return found.object;
        if (found !== undefined && ifAbsent) throw alreadyExists(key);
        if (isHeadpondError(error, "already-exists")) {
          throw new HeadpondError("under-store", `${key} already exists, but its metadata could not be read`, {
            cause: error,
          });
        }
        throw error;
      }
    });
  } catch (error) {
    if (signal?.aborted && wasSent) {
      throw new HeadpondError("cancelled", `writing ${key} was cancelled after the request was sent`, {
        cause: error,
        outcome: "unknown",
      });
    }
    if (!attempts.mayHaveHappened || isHeadpondError(error, "already-exists")) throw error;
    throw maybePublished(key, error);
  }
}

export function alreadyExists(key: string): HeadpondError {
  return new HeadpondError("already-exists", `${key} already exists in the store`);
}

function isTemporary(error: unknown): boolean {
  return isHeadpondError(error, "under-store", "timeout") && error.retryable;
}
