/**
 * Coalesces concurrent opens of an object. Engines read one file with thousands of range requests. Requests that arrive
 * during an `open` share the next one, so no result is older than its request, and at most one `open` per path is in
 * flight.
 */

import type { Path } from "../../base/path.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { type OpenObject, openObject } from "./object-lookup.ts";

/** An `open` in flight, and the requests that wait for the next one. */
type PendingOpen = { next: PromiseWithResolvers<OpenObject> | undefined };

export class ObjectOpener {
  readonly #client: GatewayClient;
  readonly #options: { readonly timeoutMs: number };
  readonly #pending = new Map<Path, PendingOpen>();

  constructor(parts: { readonly client: GatewayClient; readonly timeoutMs: number }) {
    this.#client = parts.client;
    this.#options = { timeoutMs: parts.timeoutMs };
  }

  /** Throws the errors of the client's `open`. */
  open(path: Path): Promise<OpenObject> {
    const pending = this.#pending.get(path);
    if (pending === undefined) return this.#start(path);
    pending.next ??= Promise.withResolvers();
    return pending.next.promise;
  }

  #start(path: Path): Promise<OpenObject> {
    const pending: PendingOpen = { next: undefined };
    this.#pending.set(path, pending);
    const result = openObject(this.#client, path, this.#options);
    const startNext = (): void => {
      if (pending.next === undefined) this.#pending.delete(path);
      else pending.next.resolve(this.#start(path));
    };
    result.then(startNext, startNext);
    return result;
  }
}
