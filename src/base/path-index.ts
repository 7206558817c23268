/** Items at paths, found by what lies above or below a path. A lookup costs the path's depth and the size of its result. */

import { type Path, parentPath } from "./path.ts";

/** A node exists while an item is at or below its path. */
type Node<Item> = { items?: Set<Item>; children?: Set<Path> };

export class PathIndex<Item> {
  readonly #nodes = new Map<Path, Node<Item>>();

  get isEmpty(): boolean {
    return this.#nodes.size === 0;
  }

  add(path: Path, item: Item): void {
    const node = this.#node(path);
    node.items ??= new Set();
    node.items.add(item);
  }

  delete(path: Path, item: Item): void {
    this.#nodes.get(path)?.items?.delete(item);
    for (let at: Path | undefined = path; at !== undefined;) {
      const node = this.#nodes.get(at);
      if (node === undefined || (node.items?.size ?? 0) + (node.children?.size ?? 0) > 0) return;
      this.#nodes.delete(at);
      const parent = parentPath(at);
      if (parent !== undefined) this.#nodes.get(parent)?.children?.delete(at);
      at = parent;
    }
  }

  at(path: Path): Item[] {
    return [...(this.#nodes.get(path)?.items ?? [])];
  }

  /** At the path and at its ancestors, the outermost first. */
  above(path: Path): Item[] {
    const parent = parentPath(path);
    const outer = parent === undefined || this.isEmpty ? [] : this.above(parent);
    for (const item of this.#nodes.get(path)?.items ?? []) outer.push(item);
    return outer;
  }

  /** At the path and at its descendants. */
  within(path: Path): Item[] {
    const found: Item[] = [];
    for (const open = [path]; open.length > 0;) {
      const node = this.#nodes.get(open.pop() as Path);
      for (const item of node?.items ?? []) found.push(item);
      for (const child of node?.children ?? []) open.push(child);
    }
    return found;
  }

  /** The distinct items at, above and below the path. */
  near(path: Path): Item[] {
    return [...new Set([...this.above(path), ...this.within(path)])];
  }

  /** Whether `near` finds anything. */
  touches(path: Path): boolean {
    return this.#nodes.has(path) || this.outermost(path) !== undefined;
  }

  /** The shortest path at or above this one that has an item. */
  outermost(path: Path): Path | undefined {
    let found: Path | undefined;
    for (let at: Path | undefined = path; at !== undefined && !this.isEmpty; at = parentPath(at))
      if ((this.#nodes.get(at)?.items?.size ?? 0) > 0) found = at;
    return found;
  }

  /** The direct children of a path that have items at or below them. */
  childrenOf(path: Path): Path[] {
    return [...(this.#nodes.get(path)?.children ?? [])];
  }

  #node(path: Path): Node<Item> {
    const known = this.#nodes.get(path);
    if (known !== undefined) return known;
    const node: Node<Item> = {};
    this.#nodes.set(path, node);
    const above = parentPath(path);
    if (above === undefined) return node;
    const parent = this.#node(above);
    parent.children ??= new Set();
    parent.children.add(path);
    return node;
  }

  /** Whether `within` finds an item that passes the test. Stops at the first. */
  someWithin(path: Path, test: (item: Item) => boolean): boolean {
    const node = this.#nodes.get(path);
    for (const item of node?.items ?? []) if (test(item)) return true;
    for (const child of node?.children ?? []) if (this.someWithin(child, test)) return true;
    return false;
  }

  /** Like `at`, without a copy. */
  eachAt(path: Path): Iterable<Item> {
    return this.#nodes.get(path)?.items ?? [];
  }
}

/** A map whose keys can also be found by the paths above and below them. */
export class PathMap<Value> {
  readonly #values = new Map<Path, Value>();
  readonly #index = new PathIndex<Path>();

  get paths(): Omit<PathIndex<Path>, "add" | "delete"> {
    return this.#index;
  }

  get size(): number {
    return this.#values.size;
  }

  get(path: Path): Value | undefined {
    return this.#values.get(path);
  }

  /** Undefined removes the entry. */
  set(path: Path, value: Value | undefined): void {
    if (value === undefined) {
      if (this.#values.delete(path)) this.#index.delete(path, path);
      return;
    }
    if (!this.#values.has(path)) this.#index.add(path, path);
    this.#values.set(path, value);
  }

  /** The values at the path and at its ancestors. */
  above(path: Path): Value[] {
    return this.#index.above(path).map((each) => this.#values.get(each) as Value);
  }

  /** The values at the path and at its descendants. */
  within(path: Path): Value[] {
    return this.#index.within(path).map((each) => this.#values.get(each) as Value);
  }

  keys(): MapIterator<Path> {
    return this.#values.keys();
  }

  values(): MapIterator<Value> {
    return this.#values.values();
  }
}
