/**
 * The nodes that the kernel knows. A file's node stands for one content, so the kernel's cached pages and size are
 * never wrong: content that was not written through this node gets a new one. A node lives until the kernel has forgotten all of its lookups. Pure.
 */

import { isWithin, type Path, rootPath } from "../../base/path.ts";
import type { StateTables, Table } from "./mount-state.ts";
import { FuseError, rootNodeId } from "./protocol.ts";
import type { Entry, Opened } from "./tree.ts";

export type Node = {
  readonly path: Path;
  readonly entry: Entry;
  /** Set if the kernel never caches the node's name. Each open has then just looked it up, and takes this content. */
  readonly opened?: Opened;
  readonly isRetired?: true;
  /** Its path names another node now: after a removal or rename through this mount, or because it has new content. */
  readonly detached?: "removed" | "replaced";
};

/**
 * The kernel may have pages of the node that were read before the file matched its digest. `suspect`: a copy of the
 * file has failed its digest since.
 */
export type PageState = "unverified" | "suspect";

export class Nodes {
  readonly #state: StateTables;
  readonly #nodes: Table<number, Node>;
  readonly #lookups: Table<number, number>;
  readonly #pages: Table<number, PageState>;
  /** The node that each path names. */
  readonly #byPath = new Map<Path, number>();

  /** `nowMs` is the root's time until it has been looked up. */
  constructor(state: StateTables, nowMs: number) {
    const root: Entry = { kind: "directory", ino: rootNodeId, sizeBytes: 0, mode: 0o755, modifiedMs: nowMs };
    this.#state = state;
    this.#nodes = state.table("nodes");
    this.#lookups = state.table("lookups");
    this.#pages = state.table("pages");
    if (!this.#nodes.rows.has(rootNodeId)) this.#nodes.set(rootNodeId, { path: rootPath, entry: root });
    for (const [id, { path, detached }] of this.#nodes.rows) {
      // An earlier server was killed between the two tables.
      if (id !== rootNodeId && !this.#lookups.rows.has(id)) this.#nodes.delete(id);
      else if (detached === undefined) this.#byPath.set(path, id);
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
    if (!isSame) {
      this.detach(node.path, "replaced");
      this.#nodes.set(id, node);
    } else if (!hasSameAttributes(old.entry, node.entry)) {
      // A file that was created here keeps its provisional inode number, which programs may have stored.
      this.#nodes.set(
        id,
        node.entry.kind === "file" ? { ...node, entry: { ...node.entry, ino: old.entry.ino } } : node,
      );
    }
    this.#byPath.set(node.path, id);
    return this.retain(id);
  }

  /** Counts one more lookup of a known node. */
  retain(id: number): number {
    this.#lookups.set(id, (this.#lookups.rows.get(id) ?? 0) + 1);
    return id;
  }

  /** The next lookup of the node's path gets a new node. */
  retire(id: number): void {
    const node = this.#nodes.rows.get(id);
    if (node !== undefined) this.#nodes.set(id, { ...node, isRetired: true });
  }

  pagesOf(id: number): PageState | undefined {
    return this.#pages.rows.get(id);
  }

  setPages(id: number, pages: PageState | undefined): void {
    if (pages === undefined) this.#pages.delete(id);
    else if (this.#nodes.rows.has(id) && this.pagesOf(id) !== pages) this.#pages.set(id, pages);
  }

  /** Does nothing if the kernel has forgotten the node. */
  update(id: number, changes: Partial<Entry>): void {
    const node = this.#nodes.rows.get(id);
    if (node === undefined) return;
    const { opened: _, ...withoutOpened } = node;
    const entry = { ...node.entry, ...changes };
    this.#nodes.set(id, entry.content === node.entry.content ? { ...node, entry } : { ...withoutOpened, entry });
  }

  detach(path: Path, why: NonNullable<Node["detached"]>): void {
    const id = this.#byPath.get(path);
    if (id === undefined) return;
    this.#nodes.set(id, { ...this.get(id), detached: why });
    this.#byPath.delete(path);
  }

  /** For a node that has been replaced, and so is not found by its path. */
  markRemoved(id: number): void {
    this.#nodes.set(id, { ...this.get(id), detached: "removed" });
  }

  /** Follows a rename, with all nodes below a directory. A replaced one may still follow its path, or write to it. */
  move(from: Path, to: Path): void {
    const isDirectory = this.find(this.#byPath.get(from) ?? 0)?.entry.kind === "directory";
    const paths = isDirectory ? [...this.#byPath.keys()].filter((path) => isWithin(path, from)) : [from];
    const replaced = (isDirectory ? [...this.#nodes.rows] : []).filter(
      ([, { path, detached }]) => detached === "replaced" && path !== from && isWithin(path, from),
    );
    const movedOf = (path: Path): Path => `${to}${path.slice(from.length)}` as Path;
    this.#state.atomically(() => {
      for (const [id, node] of replaced) this.#nodes.set(id, { ...node, path: movedOf(node.path) });
      for (const path of paths) {
        const id = this.#byPath.get(path);
        const moved = movedOf(path);
        this.detach(moved, "removed");
        if (id === undefined) continue;
        this.#nodes.set(id, { ...this.get(id), path: moved });
        this.#byPath.delete(path);
        this.#byPath.set(moved, id);
      }
    });
  }

  forget(id: number, count: number): void {
    const node = this.#nodes.rows.get(id);
    if (node === undefined || id === rootNodeId) return;
    const left = (this.#lookups.rows.get(id) ?? 0) - count;
    if (left > 0) return this.#lookups.set(id, left);
    this.#pages.delete(id);
    this.#lookups.delete(id);
    this.#nodes.delete(id);
    if (this.#byPath.get(node.path) === id) this.#byPath.delete(node.path);
  }
}

/** A directory keeps its node when it is removed and made again, so working directories and bind mounts survive. */
function isSameNode(a: Node, b: Node): boolean {
  const isSameWay = (a.opened === undefined) === (b.opened === undefined);
  return a.isRetired !== true && a.entry.kind === b.entry.kind && a.entry.content === b.entry.content && isSameWay;
}

function hasSameAttributes(a: Entry, b: Entry): boolean {
  const isSameOwner = a.uid === b.uid && a.gid === b.gid && a.mode === b.mode;
  return isSameOwner && a.ino === b.ino && a.sizeBytes === b.sizeBytes && a.modifiedMs === b.modifiedMs;
}
