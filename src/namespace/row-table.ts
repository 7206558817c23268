/**
 * Small rows of the state beside inodes: mounts, intents, jobs, TTL deadlines and so on, ordered by key, each kind under a prefix
 * byte. As with inodes, changes live in memory until a flush has written them. Values are bytes; hashes are counted at
 * the change, since these rows change seldom.
 */

import { assert } from "../base/assert.ts";
import { appendTo } from "../base/maps.ts";
import { type Digest, hashHigh, hashLow, hashRow } from "./hash.ts";
import { contentNamePrefix, contentPrefix, keptVersionPrefix } from "./keys.ts";
import { type Batch, rowsTable, type Store } from "./store/store.ts";

/** Bytes as latin1 text, so that a Map can hold them and their order is that of the bytes. */
type KeyText = string;

/**
 * Rows that changed. Some kinds are asked for by their first number while very many others wait for their flush: of those, changed keys
 * are found by it (`groupBytes`).
 */
class Changes {
  readonly rows = new Map<KeyText, Buffer | undefined>();
  readonly #groups = new Map<string, KeyText[]>();

  set(text: KeyText, value: Buffer | undefined): void {
    if (groupedKinds.has(text.charAt(0)) && !this.rows.has(text)) {
      const name = text.slice(0, groupBytes);
      appendTo(this.#groups, name, text);
    }
    this.rows.set(text, value);
  }

  /** Keys among which are all that begin with `prefix`. */
  near(prefix: string): Iterable<KeyText> {
    const isGrouped = prefix.length >= groupBytes && groupedKinds.has(prefix.charAt(0));
    return isGrouped ? (this.#groups.get(prefix.slice(0, groupBytes)) ?? []) : this.rows.keys();
  }
}

const groupedKinds: ReadonlySet<string> = new Set(
  [contentPrefix, contentNamePrefix, keptVersionPrefix].map((prefix) => prefix.toString("latin1")),
);
/** The kind, and the first number or the first bytes of a digest. */
const groupBytes = 7;

export class RowTable {
  readonly #store: Store;
  readonly #digest: Digest;
  #changes = new Changes();
  #frozen = new Changes();

  constructor(options: { readonly store: Store; readonly digest: Digest }) {
    this.#store = options.store;
    this.#digest = options.digest;
  }

  get dirtyCount(): number {
    return this.#changes.rows.size;
  }

  get(key: Buffer): Buffer | undefined {
    const text = key.toString("latin1");
    if (this.#changes.rows.has(text)) return this.#changes.rows.get(text);
    if (this.#frozen.rows.has(text)) return this.#frozen.rows.get(text);
    const value = this.#store.get(rowsTable, key);
    return value === undefined ? undefined : Buffer.from(value);
  }

  /** `undefined` removes the row. */
  set(key: Buffer, value: Buffer | undefined): void {
    this.replace(key, this.get(key), value);
  }

  /** Like `set`, for a caller that has just read the current value `old`. */
  replace(key: Buffer, old: Buffer | undefined, value: Buffer | undefined): void {
    if (old !== undefined) {
      hashRow(key, old);
      this.#digest.subtract(hashLow, hashHigh);
    }
    if (value !== undefined) {
      hashRow(key, value);
      this.#digest.add(hashLow, hashHigh);
    } else if (old === undefined) {
      return;
    }
    this.#changes.set(key.toString("latin1"), value);
  }

  /** Up to `limit` rows whose keys begin with `prefix`, from `from` (itself included) on. */
  list(prefix: Buffer, limit: number, from: Buffer = prefix): { key: Buffer; value: Buffer }[] {
    const prefixText = prefix.toString("latin1");
    const fromText = from.toString("latin1");
    const changed: KeyText[] = [];
    for (const text of this.#frozen.near(prefixText)) {
      if (text.startsWith(prefixText) && text >= fromText && !this.#changes.rows.has(text)) changed.push(text);
    }
    for (const text of this.#changes.near(prefixText)) {
      if (text.startsWith(prefixText) && text >= fromText) changed.push(text);
    }
    changed.sort();
    const result: { key: Buffer; value: Buffer }[] = [];
    let next = 0;
    const takeChanged = (text: KeyText): void => {
      const value = this.#changes.rows.has(text) ? this.#changes.rows.get(text) : this.#frozen.rows.get(text);
      if (value !== undefined) result.push({ key: Buffer.from(text, "latin1"), value });
    };
    this.#store.scan(rowsTable, from, (key, value) => {
      const text = key.toString("latin1");
      if (!text.startsWith(prefixText)) return false;
      for (; next < changed.length && (changed[next] as KeyText) <= text && result.length < limit; next++) {
        takeChanged(changed[next] as KeyText);
        if (changed[next] === text) {
          next++;
          return result.length < limit;
        }
      }
      if (result.length < limit) result.push({ key: Buffer.from(key), value: Buffer.from(value) });
      return result.length < limit;
    });
    for (; next < changed.length && result.length < limit; next++) takeChanged(changed[next] as KeyText);
    return result;
  }

  freeze(): void {
    assert(this.#frozen.rows.size === 0, "a flush is under way");
    this.#frozen = this.#changes;
    this.#changes = new Changes();
  }

  encode(batch: Batch): void {
    for (const [text, value] of this.#frozen.rows) batch.put(rowsTable, Buffer.from(text, "latin1"), value);
  }

  thaw(): void {
    this.#frozen = new Changes();
  }
}
