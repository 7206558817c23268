/**
 * Lets a download in parts finish the content that it began with. Clients name that content with `If-Match` on each
 * range, and get it until ten seconds after the object was replaced. Contents are remembered per access key, path and
 * ETag, so other readers do not end a download, and no caller gets a content that it has not opened itself.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { Clock } from "../../io/clock.ts";
import type { StoredObject } from "./object-facts.ts";
import type { OpenObject } from "./object-lookup.ts";

const graceMs = 10_000;
/** A download that pauses for longer gets only the current content. */
const pauseMsMax = 15 * 60_000;
const contentsMax = 10_000;
/** Lookups under one read lease renew their entry in the map only this often. */
const refreshMs = 100;

type Remembered = {
  readonly name: DownloadName;
  /** When it was put in the map. */
  readonly storedMs: number;
  readonly object: OpenObject;
  /** When a lookup last found this content. */
  currentMs: number;
  /** Set when a lookup first finds another content. */
  replacedMs: number | undefined;
};

/** The access key and the path. */
export type DownloadName = `${string}\n${string}`;

export class Downloads {
  readonly #clock: Clock;
  readonly #contents: BoundedMap<string, Remembered>;
  #latest = new WeakMap<StoredObject, Remembered>();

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
    this.#remember(name, object, currentMs);
    if (known === undefined || object.etag === wanted) return object;
    // A renamed file keeps an older modification time, which then says nothing about the replacement.
    const modifiedMs = currentMs - Math.max(0, this.#clock.wallMs() - object.stored.modifiedMs);
    known.replacedMs ??= modifiedMs > known.currentMs ? modifiedMs : currentMs;
    return this.#isInGrace(known) ? known.object : object;
  }

  /** Drops a content that is no longer available. */
  forget(name: DownloadName, etag: string): void {
    this.#contents.delete(`${name}\n${etag}`);
    this.#latest = new WeakMap();
  }

  #remember(name: DownloadName, object: OpenObject, currentMs: number): void {
    const latest = this.#latest.get(object.stored);
    if (latest?.name === name && latest.replacedMs === undefined && currentMs < latest.storedMs + refreshMs) {
      latest.currentMs = Math.max(latest.currentMs, currentMs);
      return;
    }
    const remembered = { name, object, currentMs, storedMs: currentMs, replacedMs: undefined };
    this.#contents.set(`${name}\n${object.etag}`, remembered);
    this.#latest.set(object.stored, remembered);
  }

  #isInGrace({ currentMs, replacedMs = currentMs }: Remembered): boolean {
    return this.#clock.monotonicMs() < replacedMs + graceMs;
  }
}
