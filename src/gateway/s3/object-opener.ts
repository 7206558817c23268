/**
 * Coalesces concurrent opens of an object. Engines read one file with thousands of range requests. Requests that arrive
 * during an `open` share the next one, so no result is older than its request, and at most one `open` per path is in
 * flight.
 */

import type { Path } from "../../base/path.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { type OpenObject, openObject } from "./object-lookup.ts";

type PendingOpen = {
  readonly result: Promise<OpenObject>;
  /** Resolves when the next `open` may start. */
  readonly settled: Promise<unknown>;
  next: Promise<OpenObject> | undefined;
};

export class ObjectOpener {
  readonly #client: GatewayClient;
  readonly #timeoutMs: number;
  readonly #pending = new Map<Path, PendingOpen>();

  constructor(parts: { readonly client: GatewayClient; readonly timeoutMs: number }) {
    this.#client = parts.client;
    this.#timeoutMs = parts.timeoutMs;
  }

  /** Throws the errors of the client's `open`. */
  open(path: Path): Promise<OpenObject> {
    const pending = this.#pending.get(path);
    if (pending === undefined) return this.#start(path);
    pending.next ??= pending.settled.then(() => this.#start(path));
    return pending.next;
  }

  #start(path: Path): Promise<OpenObject> {
    const result = openObject(this.#client, path, { timeoutMs: this.#timeoutMs });
    const pending: PendingOpen = { result, settled: result.catch(() => {}), next: undefined };
    this.#pending.set(path, pending);
    void pending.settled.then(() => {
      // Otherwise the next `open` replaces this entry.
      if (pending.next === undefined) this.#pending.delete(path);
    });
    return result;
  }
}
