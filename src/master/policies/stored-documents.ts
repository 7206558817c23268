/**
 * A collection of small documents, stored as settings under a common prefix. Only the leader changes them, serially, so
 * each read-modify-write is atomic. Each change is one journaled command.
 */

import { HeadpondError } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Documents } from "../../namespace/documents.ts";
import type { ChangedSettings } from "../state/changed-settings.ts";
import type { Proposer } from "../state/proposer.ts";
import type { Terms } from "../state/term.ts";

/** The limit for setting keys. */
const keyBytesMax = 255;
/** Minimum interval between recounts while the collection is full. */
const countAgainMs = 1000;

export type StoredDocumentsParts = {
  readonly terms: Terms;
  readonly documents: () => Pick<Documents, "setting" | "settings">;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  /** With it, a document that was read is not read again until it changes. */
  readonly changedSettings?: Pick<ChangedSettings, "listen">;
};

export type FollowedDocumentsParts = StoredDocumentsParts & {
  readonly changedSettings: Pick<ChangedSettings, "listen">;
};

class TermState {
  /** Cached number of free entries, because counting thousands is slow. */
  freeEntries = 0;
  countedMs = Number.NEGATIVE_INFINITY;
}

export class StoredDocuments<T extends object> {
  readonly #parts: StoredDocumentsParts;
  readonly #prefix: string;
  readonly #countMax: number;
  readonly #parsed = new Map<string, { readonly text: string; readonly document: T }>();
  /** The keys whose entries in `#parsed` are known to be up to date, and the whole list if that is. */
  readonly #current = new Set<string>();
  #all: readonly T[] | undefined;
  #followedCount: (() => number) | undefined;
  readonly #mutex = new Mutex();
  readonly #state: () => TermState;

  constructor(parts: StoredDocumentsParts, prefix: string, countMax: number) {
    this.#state = parts.terms.local(() => new TermState());
    this.#parts = parts;
    this.#prefix = prefix;
    this.#countMax = countMax;
    parts.changedSettings?.listen(prefix, (key) => {
      if (key === undefined) this.#current.clear();
      else this.#current.delete(key);
      this.#all = undefined;
    });
  }

  get isFull(): boolean {
    const { nowMs } = this;
    if (this.#state().freeEntries <= 0 && Math.abs(nowMs - this.#state().countedMs) >= countAgainMs) {
      this.#state().freeEntries = this.#countMax - (this.#followedCount?.() ?? this.all().length);
      this.#state().countedMs = nowMs;
    }
    return this.#state().freeEntries <= 0;
  }

  fullError(): HeadpondError {
    const kind = this.#prefix.replace(/\/$/, "");
    return new HeadpondError(
      "overloaded",
      `cannot store more than ${this.#countMax} entries of kind ${kind}: remove some`,
    );
  }

  get nowMs(): number {
    return this.#parts.proposer.nowMs();
  }

  get(name: string): T | undefined {
    const key = this.#keyOf(name);
    if (this.#current.has(key)) return this.#parsed.get(key)?.document;
    const text = this.#parts.documents().setting(key);
    const document = text === undefined ? undefined : this.#parse(key, text);
    if (document !== undefined && this.#parts.changedSettings !== undefined) this.#current.add(key);
    return document;
  }

  /** The documents whose names start with `begin`, in name order. */
  all(begin = ""): T[] {
    if (begin === "" && this.#all !== undefined) return [...this.#all];
    const found = this.#parts
      .documents()
      .settings(this.#prefix + begin, this.#countMax)
      .map(({ key, value }) => this.#parse(key, value));
    if (begin === "" && this.#parts.changedSettings !== undefined) this.#all = [...found];
    return found;
  }

  /**
   * For an index of the collection, on any master. The returned function calls `onChange` for each document that has
   * changed since its last call, and the first time for all of them.
   */
  follow(
    changes: Pick<ChangedSettings, "listen">,
    onChange: (before: T | undefined, after: T | undefined) => void,
  ): () => void {
    const known = new Map<string, T>();
    /** Undefined: any may have changed. */
    let changed: Set<string> | undefined;
    changes.listen(this.#prefix, (key) => {
      changed = key === undefined || (changed?.size ?? 0) > this.#countMax ? undefined : changed?.add(key);
    });
    const update = (key: string, text: string | undefined): void => {
      const [before, after] = [known.get(key), text === undefined ? undefined : this.#parse(key, text)];
      if (after === undefined) known.delete(key);
      else known.set(key, after);
      if (before !== after) onChange(before, after);
    };
    const refresh = (): void => {
      if (changed?.size === 0) return;
      const [documents, keys] = [this.#parts.documents(), changed];
      changed = new Set();
      if (keys !== undefined) {
        for (const key of keys) update(key, documents.setting(key));
        return;
      }
      const all = new Map(documents.settings(this.#prefix, this.#countMax).map(({ key, value }) => [key, value]));
      for (const key of new Set([...known.keys(), ...all.keys()])) update(key, all.get(key));
    };
    this.#followedCount = () => {
      refresh();
      return known.size;
    };
    return refresh;
  }

  /** `step` returns the new document, the same one for no change, or undefined to remove it. Durable on resolve. */
  change(name: string, step: (now: T | undefined) => T | undefined): Promise<T | undefined> {
    return this.#mutex.run(async () => {
      const now = this.get(name);
      const following = step(now);
      if (following === now) return now;
      if (now === undefined && this.isFull) throw this.fullError();
      const value = following === undefined ? null : JSON.stringify(following);
      const { proposer } = this.#parts;
      await proposer.propose({
        kind: "set-setting",
        key: this.#keyOf(name),
        value,
        timeMs: proposer.nowMs(),
      });
      if (following === undefined) for (const each of [this.#parsed, this.#current]) each.delete(this.#keyOf(name));
      if (now === undefined) this.#state().freeEntries--;
      else if (following === undefined) this.#state().freeEntries++;
      return following;
    });
  }

  /** Long names are replaced by their digests. */
  #keyOf(name: string): string {
    const key = this.#prefix + name;
    return key.length <= keyBytesMax / 3 || Buffer.byteLength(key) <= keyBytesMax
      ? key
      : `${this.#prefix}~${digestHex("sha256", name)}`;
  }

  #parse(key: string, text: string): T {
    const known = this.#parsed.get(key);
    if (known?.text === text) return known.document;
    const document = JSON.parse(text) as T;
    if (this.#parsed.size >= this.#countMax) for (const each of [this.#parsed, this.#current]) each.clear();
    this.#parsed.set(key, { text, document });
    return document;
  }
}
