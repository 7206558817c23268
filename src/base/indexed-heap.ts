/** A binary min-heap whose items can be removed in O(log n). An item's order must not change while it is in the heap. */

export class IndexedHeap<T> {
  readonly #isBefore: (a: T, b: T) => boolean;
  readonly #items: T[] = [];
  readonly #positions = new Map<T, number>();

  constructor(isBefore: (a: T, b: T) => boolean) {
    this.#isBefore = isBefore;
  }

  get first(): T | undefined {
    return this.#items[0];
  }

  /** The item must not be in the heap. */
  add(item: T): void {
    this.#settle(item, this.#items.push(item) - 1);
  }

  /** Returns whether the item was in the heap. */
  delete(item: T): boolean {
    const position = this.#positions.get(item);
    if (position === undefined) return false;
    this.#positions.delete(item);
    const last = this.#items.pop() as T;
    if (last !== item) this.#settle(last, position);
    return true;
  }

  /** Moves the gap at `from` up or down until `item` fits into it. */
  #settle(item: T, from: number): void {
    const items = this.#items;
    let gap = from;
    const fillFrom = (position: number): void => {
      this.#put(items[position] as T, gap);
      gap = position;
    };
    while (gap > 0 && this.#isBefore(item, items[(gap - 1) >> 1] as T)) fillFrom((gap - 1) >> 1);
    for (let child = 2 * gap + 1; child < items.length; child = 2 * gap + 1) {
      if (child + 1 < items.length && this.#isBefore(items[child + 1] as T, items[child] as T)) child++;
      if (!this.#isBefore(items[child] as T, item)) break;
      fillFrom(child);
    }
    this.#put(item, gap);
  }

  #put(item: T, position: number): void {
    this.#items[position] = item;
    this.#positions.set(item, position);
  }
}
