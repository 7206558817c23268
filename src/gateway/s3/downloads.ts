/**
 * Lets a download in parts finish the content that it began with. Clients name that content with `If-Match` on each
 * range, and get it until ten seconds after the object was replaced. Contents are remembered per access key, path and
 * ETag, so other readers do not end a download, and no caller gets a content that it has not opened itself.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { Clock } from "../../io/clock.ts";
import type { OpenObject } from "./object-lookup.ts";

const graceMs = 10_000;
/** A download that pauses for longer gets only the current content. */
const pauseMsMax = 15 * 60_000;
const contentsMax = 10_000;

type Remembered = {
  readonly object: OpenObject;
  /** When a lookup last found this content. */
  readonly currentMs: number;
  /** Set when a lookup first finds another content. */
  replacedMs: number | undefined;
};

/** The access key and the path. */
export type DownloadName = `${string}\n${string}`;

export class Downloads {
  readonly #clock: Clock;
  readonly #contents: BoundedMap<string, Remembered>;

  constructor(clock: Clock) {
    this.#clock = clock;
    const expiry = { afterMs: pauseMsMax, nowMs: () => clock.monotonicMs() };
    this.#contents = new BoundedMap({ entriesMax: contentsMax, expiry });
  }

  /** `wanted` is the `If-Match` of a ranged request. `lookUp` opens the current content. */
  async open(name: DownloadName, wanted: string | undefined, lookUp: () => Promise<OpenObject>): Promise<OpenObject> {
    const known = wanted === undefined ? undefined : this.#contents.get(`${name}\n${wanted}`);
    // The object cannot have been replaced before the last lookup, so there is no need for another one yet.
    if (known !== undefined && this.#isInGrace(known)) return known.object;
    const currentMs = this.#clock.monotonicMs();
    const object = await lookUp();
    this.#contents.set(`${name}\n${object.etag}`, { object, currentMs, replacedMs: undefined });
    if (known === undefined || object.etag === wanted) return object;
    // A renamed file keeps an older modification time, which then says nothing about the replacement.
    const modifiedMs = currentMs - Math.max(0, this.#clock.wallMs() - object.stored.modifiedMs);
    known.replacedMs ??= modifiedMs > known.currentMs ? modifiedMs : currentMs;
    return this.#isInGrace(known) ? known.object : object;
  }

  /** Drops a content that is no longer available. */
  forget(name: DownloadName, etag: string): void {
    this.#contents.delete(`${name}\n${etag}`);
  }

  #isInGrace({ currentMs, replacedMs = currentMs }: Remembered): boolean {
    return this.#clock.monotonicMs() < replacedMs + graceMs;
  }
}
