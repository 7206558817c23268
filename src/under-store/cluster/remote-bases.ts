/**
 * Names the caller's base files in the remote cluster's terms: by version id, and with the ticket that proves the right
 * to read them. A base that cannot be resolved quickly is left out, which costs only the saving.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { BlocksRead } from "../under-store.ts";
import type { Permit } from "./relayed-reads.ts";

export type RemoteBase = Permit & { readonly id: FileVersionId };

export type RemoteBasesParts = {
  readonly clock: Clock;
  readonly resolve: (key: string, etag: string) => Promise<RemoteBase>;
};

const basesMax = 1024;
/** How long a result, also a failure, is reused. Well below the lifetime of a ticket. */
const reuseMs = 30_000;
const resolveTimeoutMs = 3000;

export class RemoteBases {
  readonly #parts: RemoteBasesParts;
  readonly #known: BoundedMap<string, Promise<RemoteBase | undefined>>;

  constructor(parts: RemoteBasesParts) {
    this.#parts = parts;
    const expiry = { afterMs: reuseMs, nowMs: () => parts.clock.monotonicMs() };
    this.#known = new BoundedMap({ entriesMax: basesMax, expiry });
  }

  /** In the same positions. Never rejects. */
  of(bases: NonNullable<BlocksRead["bases"]>): Promise<(RemoteBase | undefined)[]> {
    return Promise.all(bases.map(async (base) => base && (await this.#one(base.key, base.etag))));
  }

  #one(key: string, etag: string): Promise<RemoteBase | undefined> {
    const { clock, resolve } = this.#parts;
    return this.#known.getOrInsertComputed(`${key}\n${etag}`, () => {
      const late = Promise.withResolvers<undefined>();
      const timer = clock.timer(resolveTimeoutMs, () => late.resolve(undefined));
      return Promise.race([resolve(key, etag).catch(() => undefined), late.promise]).finally(() => timer.clear());
    });
  }
}
