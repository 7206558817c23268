/** Helpers that turn the options of a call into the fields of its request. */

import type { CallOptions } from "../master-calls.ts";

/** Options of every call that changes the namespace. */
export type ChangeOptions = CallOptions & {
  /** Cluster-wide idempotency key. A retry with the same key, from any process, returns the first result. */
  readonly requestId?: string;
};

type Defined<T> = { [Key in keyof T]?: Exclude<T[Key], undefined> };

/** Drops `undefined` fields, which the wire format cannot represent. */
export function defined<T extends Record<string, unknown>>(fields: T): Defined<T> {
  const result: Record<string, unknown> = {};
  for (const name in fields) {
    const value = fields[name];
    if (value !== undefined) result[name] = value;
  }
  return result as Defined<T>;
}

export function requested(options: ChangeOptions): { requestId?: string } {
  return options.requestId === undefined ? {} : { requestId: options.requestId };
}
