/**
 * The nodes that the kernel knows. A file's node stands for one content, so the kernel's cached pages and size are
 * never wrong: new content gets a new node. A node lives until the kernel has forgotten all of its lookups. Pure.
 */

import { type Path, rootPath } from "../../base/path.ts";
import type { StateTables, Table } from "./mount-state.ts";
import { FuseError, rootNodeId } from "./protocol.ts";
import type { Entry, Opened } from "./tree.ts";

export type Node = {
  readonly path: Path;
  readonly entry: Entry;
  /** Set if the kernel never caches the node's name. Each open has then just looked it up, and takes this content. */
  readonly opened?: Opened;
};

export class Nodes {
  readonly #state: StateTables;
  readonly #nodes: Table<number, Node>;
  readonly #lookups: Table<number, number>;
  /** The newest node of each path. */
  readonly #byPath = new Map<Path, number>();

  /** `root` is used until the root has been looked up. */
  constructor(state: StateTables, root: Entry) {
    this.#state = state;
    this.#nodes = state.table("nodes");
    this.#lookups = state.table("lookups");
    if (!this.#nodes.rows.has(rootNodeId)) this.#nodes.set(rootNodeId, { path: rootPath, entry: root });
    for (const [id, { path }] of this.#nodes.rows) {
      // An earlier server was killed between the two tables.
      if (id !== rootNodeId && !this.#lookups.rows.has(id)) this.#nodes.delete(id);
      else this.#byPath.set(path, id);
    }
  }

  get size(): number {
    return this.#nodes.rows.size;
  }

  find(id: number): Node | undefined {
    return this.#nodes.rows.get(id);
  }

  get(id: number): Node {
    const node = this.#nodes.rows.get(id);
    if (node === undefined) throw new FuseError("ESTALE", `node ${id} is not known`);
    return node;
  }

  idOf(path: Path): number | undefined {
    return this.#byPath.get(path);
  }

  /** Counts one lookup, and returns the node's id. */
  remember(node: Node): number {
    const known = this.#byPath.get(node.path);
    const old = known === undefined ? undefined : this.#nodes.rows.get(known);
    const isSame = known !== undefined && old !== undefined && isSameNode(old, node);
    const id = isSame ? known : this.#state.nextId();
    if (!isSame || !hasSameAttributes(old.entry, node.entry)) this.#nodes.set(id, node);
    this.#lookups.set(id, (this.#lookups.rows.get(id) ?? 0) + 1);
    this.#byPath.set(node.path, id);
    return id;
  }

  /** The next lookup of the node's path gets a new node. */
  retire(id: number): void {
    const path = this.#nodes.rows.get(id)?.path;
    if (path !== undefined && this.#byPath.get(path) === id) this.#byPath.delete(path);
  }

  forget(id: number, count: number): void {
    const node = this.#nodes.rows.get(id);
    if (node === undefined || id === rootNodeId) return;
    const left = (this.#lookups.rows.get(id) ?? 0) - count;
    if (left > 0) return this.#lookups.set(id, left);
    this.#lookups.delete(id);
    this.#nodes.delete(id);
    if (this.#byPath.get(node.path) === id) this.#byPath.delete(node.path);
  }
}

/** A directory keeps its node when it is removed and made again, so working directories and bind mounts survive. */
function isSameNode(a: Node, b: Node): boolean {
  const isSameWay = (a.opened === undefined) === (b.opened === undefined);
  return a.entry.kind === b.entry.kind && a.entry.content === b.entry.content && isSameWay;
}

function hasSameAttributes(a: Entry, b: Entry): boolean {
  return a.mode === b.mode && a.ino === b.ino && a.sizeBytes === b.sizeBytes && a.modifiedMs === b.modifiedMs;
}
