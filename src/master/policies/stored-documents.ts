/**
 * Small documents of one kind, kept as settings of the state under a common prefix. Only the leader changes them, one change after the other,
 * so what a change was made from is what there was; each is one journaled command.
 */

import { HeadpondError } from "../../base/errors.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Documents } from "../../namespace/documents.ts";
import type { Proposer } from "../state/proposer.ts";

/** Of the state's settings. */
const keyBytesMax = 255;
/** Where there is no room they are counted no more often. */
const countAgainMs = 1000;

export type StoredDocumentsParts = {
  readonly documents: () => Pick<Documents, "setting" | "settings">;
  readonly proposer: Pick<Proposer, "proposeWhenUnderstood" | "nowMs">;
};

export class StoredDocuments<T extends object> {
  readonly #parts: StoredDocumentsParts;
  readonly #prefix: string;
  readonly #countMax: number;
  readonly #parsed = new Map<string, { readonly text: string; readonly document: T }>();
  /** So many more there may be, for all that is known: to count thousands takes time. */
  #room = 0;
  #countedMs = Number.NEGATIVE_INFINITY;
  /** Never rejects. */
  #turn: Promise<unknown> = Promise.resolve();

  constructor(parts: StoredDocumentsParts, prefix: string, countMax: number) {
    this.#parts = parts;
    this.#prefix = prefix;
    this.#countMax = countMax;
  }

  /** Whether there may be no more of them. */
  get isFull(): boolean {
    const { nowMs } = this;
    if (this.#room <= 0 && Math.abs(nowMs - this.#countedMs) >= countAgainMs) {
      this.#room = this.#countMax - this.all().length;
      this.#countedMs = nowMs;
    }
    return this.#room <= 0;
  }

  /** Another leader may have made some. */
  forget(): void {
    this.#room = 0;
    this.#countedMs = Number.NEGATIVE_INFINITY;
  }

  get nowMs(): number {
    return this.#parts.proposer.nowMs();
  }

  get(name: string): T | undefined {
    const key = this.#keyOf(name);
    const text = this.#parts.documents().setting(key);
    return text === undefined ? undefined : this.#parse(key, text);
  }

  /** In the order of their names; those whose names begin with `begin`. */
  all(begin = ""): T[] {
    return this.#parts
      .documents()
      .settings(this.#prefix + begin, this.#countMax)
      .map(({ key, value }) => this.#parse(key, value));
  }

  /** `step` makes the next document of the present one: the same one changes nothing, undefined removes it. Durable when it resolves. */
  change(name: string, step: (now: T | undefined) => T | undefined): Promise<T | undefined> {
    const done = this.#turn.then(async () => {
      const now = this.get(name);
      const following = step(now);
      if (following === now) return now;
      if (now === undefined && this.isFull) {
        const kind = this.#prefix.replace(/\/$/, "");
        throw new HeadpondError("overloaded", `there are ${this.#countMax} of ${kind} already: remove some`);
      }
      const value = following === undefined ? null : JSON.stringify(following);
      const { proposer } = this.#parts;
      await proposer.proposeWhenUnderstood({
        kind: "set-setting",
        key: this.#keyOf(name),
        value,
        timeMs: proposer.nowMs(),
      });
      if (now === undefined) this.#room--;
      else if (following === undefined) this.#room++;
      return following;
    });
    this.#turn = done.catch(() => {});
    return done;
  }

  /** Long names are known by their digests. */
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
    if (this.#parsed.size >= this.#countMax) this.#parsed.clear();
    this.#parsed.set(key, { text, document });
    return document;
  }
}
