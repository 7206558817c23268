/** Helpers that turn the options of a call into the fields of its request. */

import type { CallOptions } from "../master-calls.ts";

/** Options of every call that changes the namespace. */
export type ChangeOptions = CallOptions & {
  /** Cluster-wide idempotency key. A retry with the same key, from any process, returns the first result. */
  readonly requestId?: string;
};

export function requested(options: ChangeOptions): { requestId?: string } {
  return options.requestId === undefined ? {} : { requestId: options.requestId };
}
