/**
 * A bounded queue between a non-blocking producer and a `for await` consumer, e.g. for worker orders or watch events.
 * If the consumer falls more than `limit` items behind, the queue fails with `overloaded`. A slow consumer therefore
 * uses bounded memory and learns that it missed items.
 */

import { HeadpondError } from "../../base/errors.ts";

export class PushQueue<T> implements AsyncIterable<T> {
  readonly #limit: number;
  readonly #name: string;
  #items: T[] = [];
  /** Read position in `#items`, which is cleared once it is fully read. */
  #at = 0;
  #end: { readonly error: Error | undefined } | undefined;
  #wake: (() => void) | undefined;

  /** `name` appears in the overflow error, e.g. `orders to worker w1`. */
  constructor({ name, limit }: { readonly name: string; readonly limit: number }) {
    this.#name = name;
    this.#limit = limit;
  }

  get length(): number {
    return this.#items.length - this.#at;
  }

  /** Returns false, and drops the item, if the queue has ended or just overflowed. */
  push(item: T): boolean {
    if (this.#end !== undefined) return false;
    if (this.length >= this.#limit) {
      this.end(new HeadpondError("overloaded", `${this.#name}: the reader is more than ${this.#limit} items behind`));
      return false;
    }
    this.#items.push(item);
    this.#wakeUp();
    return true;
  }

  /** The consumer gets the queued items, then the end or `error`. */
  end(error?: Error): void {
    if (this.#end !== undefined) return;
    this.#end = { error };
    this.#wakeUp();
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<T> {
    for (;;) {
      while (this.#at < this.#items.length) {
        const item = this.#items[this.#at] as T;
        this.#at++;
        if (this.#at === this.#items.length) {
          this.#items = [];
          this.#at = 0;
        }
        yield item;
      }
      if (this.#end !== undefined) {
        if (this.#end.error !== undefined) throw this.#end.error;
        return;
      }
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
  }

  #wakeUp(): void {
    const wake = this.#wake;
    this.#wake = undefined;
    wake?.();
  }
}
