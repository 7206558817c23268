/**
 * Coalesces concurrent opens of an object. Engines read one file with thousands of range requests. Requests that arrive
 * during an `open` share the next one, so no result is older than its request, and at most one `open` per path is in
 * flight.
 *
 * A request with a matching `If-Match` wants that exact content, and for a short time gets it without an `open`.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { Path } from "../../base/path.ts";
import type { HeadpondFile } from "../../client/file.ts";
import type { Clock } from "../../io/clock.ts";
import type { GatewayClient } from "../gateway-client.ts";
import { objectEtag } from "./object-facts.ts";

/** How long a download can continue with its original content, even if the path has changed since. */
const rememberedMs = 10_000;
const rememberedMax = 10_000;

type PendingOpen = {
  readonly result: Promise<HeadpondFile>;
  /** Resolves when the next `open` may start. */
  readonly settled: Promise<void>;
  next: Promise<HeadpondFile> | undefined;
};
type Known = { readonly etag: string; readonly file: HeadpondFile };

export class ObjectOpener {
  readonly #client: GatewayClient;
  readonly #timeoutMs: number;
  readonly #pending = new Map<Path, PendingOpen>();
  readonly #known: BoundedMap<Path, Known>;

  constructor(parts: { readonly client: GatewayClient; readonly clock: Clock; readonly timeoutMs: number }) {
    this.#client = parts.client;
    const expiry = { afterMs: rememberedMs, nowMs: () => parts.clock.monotonicMs() };
    this.#known = new BoundedMap({ entriesMax: rememberedMax, expiry });
    this.#timeoutMs = parts.timeoutMs;
  }

  /** `ifMatch` is the request's header. Throws the errors of the client's `open`. */
  async open(path: Path, ifMatch: string | undefined): Promise<HeadpondFile> {
    const known = ifMatch === undefined ? undefined : this.#known.get(path);
    if (known !== undefined && known.etag === ifMatch) return known.file;
    const pending = this.#pending.get(path);
    if (pending === undefined) return this.#start(path);
    pending.next ??= pending.settled.then(() => this.#start(path));
    return pending.next;
  }

  /** Drops the cached file, whose content is no longer available. */
  forget(path: Path): void {
    this.#known.delete(path);
  }

  #start(path: Path): Promise<HeadpondFile> {
    const result = this.#client.open(path, { timeoutMs: this.#timeoutMs });
    const settled = result.then(
      (file) => this.#known.set(path, { etag: objectEtag(file.descriptor.etag), file }),
      () => {},
    );
    const pending: PendingOpen = { result, settled, next: undefined };
    this.#pending.set(path, pending);
    void pending.settled.then(() => {
      // Otherwise the next `open` replaces this entry.
      if (pending.next === undefined) this.#pending.delete(path);
    });
    return result;
  }
}
