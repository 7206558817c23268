/**
 * The request that makes an object appear. If its answer is lost, the object itself tells by the mark of its write whether this one took effect:
 * trying again is safe, and nobody is told that it lost against itself. ETags would not do: two writers may write the same bytes.
 */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { RequestGate } from "../requests/gate.ts";
import type { WriteOptions } from "../under-store.ts";
import type { Attempts } from "./requests.ts";

export type ObjectCommit<T> = Pick<WriteOptions, "ifAbsent" | "signal"> & {
  readonly gate: RequestGate;
  readonly operation: string;
  readonly key: string;
  /** Throws `already-exists` when the condition does not hold, whoever's object it is. */
  readonly send: (attempts: Attempts, turn: number) => Promise<T>;
  /** What is there now: `undefined` if it is absent or cannot be had. Called within the turn of `send`: must not wait for another. */
  readonly find: () => Promise<{ readonly isOurs: boolean; readonly object: T } | undefined>;
};

/** Throws `already-exists`, and `unknown-outcome` when nobody can tell whether it happened. */
export async function commitObject<T>(commit: ObjectCommit<T>): Promise<T> {
  const { gate, operation, key, ifAbsent = false, signal, send, find } = commit;
  const attempts: Attempts = { mayHaveHappened: false };
  let wasSent = false;
  try {
    return await gate.run(operation, signal, async (turn) => {
      try {
        wasSent = true;
        return await send(attempts, turn);
      } catch (error) {
        if (!attempts.mayHaveHappened || signal?.aborted) throw error;
        const isUnclear = isHeadpondError(error, "already-exists", "not-found") || isTemporary(error);
        const found = isUnclear ? await find().catch(() => undefined) : undefined;
        if (found?.isOurs) return found.object;
        if (found !== undefined && ifAbsent) throw alreadyExists(key);
        if (isHeadpondError(error, "already-exists")) {
          throw new HeadpondError("under-store", `${key} was there, and cannot be looked at`, { cause: error });
        }
        throw error;
      }
    });
  } catch (error) {
    if (signal?.aborted && wasSent) {
      throw new HeadpondError("cancelled", `writing ${key} was cancelled on its way`, {
        cause: error,
        outcome: "unknown",
      });
    }
    if (!attempts.mayHaveHappened || !isHeadpondError(error) || error.code === "already-exists") throw error;
    const message = `it is not known whether ${key} was written: ${error.message}`;
    throw new HeadpondError("unknown-outcome", message, { cause: error });
  }
}

export function alreadyExists(key: string): HeadpondError {
  return new HeadpondError("already-exists", `${key} already exists in the store`);
}

function isTemporary(error: unknown): boolean {
  return isHeadpondError(error, "under-store", "timeout") && error.retryable;
}
