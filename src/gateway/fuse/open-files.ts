/**
 * Files that are open for reading. The kernel requires all handles of a node to be read in one way, so the first open
 * decides: passthrough if the file is complete on this machine, else the page cache. Later opens of a file that has
 * become complete meanwhile share those cached pages, until the last handle is closed. A new node would give them
 * passthrough, but an overlay on the mount would then fail with ESTALE for that file.
 */

import type { Path } from "../../base/path.ts";
import type { StateTables, Table } from "./mount-state.ts";
import { FuseError } from "./protocol.ts";
import type { OpenMode } from "./replies.ts";
import type { Answer, CallContext } from "./session.ts";
import { contentOf, type Opened } from "./tree.ts";

/** The bytes of an open file. */
export interface Content {
  /** The reply to READ: exactly the requested bytes, or those up to the end of the file. */
  read(position: number, lengthBytes: number, call: CallContext): Answer | Promise<Answer>;
  /** Registers the complete file for passthrough, if that is possible. Never rejects. */
  openBacking(): Promise<number | undefined>;
  /** Caches the whole file until it is closed, if it fits, because its object is about to change. Never rejects. */
  preserve(signal: AbortSignal): Promise<void>;
  close(): void;
}

export interface ContentSource {
  open(opened: Opened, path: Path, node: number): Content;
  /** Rejects if it must be repeated. */
  closeBacking(id: number): Promise<void>;
}

/** The content that the readers of a node currently see. */
export type OpenContent = Pick<Content, "read"> & {
  /** The same object for as long as the node is open. */
  readonly owner: object;
  readonly sizeBytes: number;
  /** Undefined unless it is exactly a published content. */
  readonly opened: Opened | undefined;
  /** The id of a published content that is older than it, although it may be longer. */
  readonly older?: string | undefined;
  /** Replaces it, unless it has changed meanwhile. `then` runs in the same step. */
  grow(opened: Opened, then: () => void): void | Promise<void>;
};

type Handle = {
  readonly node: number;
  readonly path: Path;
  readonly opened: Opened;
  readonly backingId?: number;
  /** The OPEN that made it. */
  readonly request: string;
};

type OpenNode = {
  opened: Opened;
  content: Content;
  readonly backingId: Promise<number | undefined>;
  /** The handles that read through the page cache. */
  readonly cached: Set<number>;
  /** Handles and opens in progress. */
  users: number;
};

export class OpenFiles {
  readonly #state: StateTables;
  readonly #source: ContentSource;
  readonly #handles: Table<number, Handle>;
  /** Registered backing files. Those that are unused wait for a keeper to close them. */
  readonly #backings: Table<number, "used" | "unused">;
  readonly #nodes = new Map<number, OpenNode>();
  readonly #closing = new Set<number>();
  #isStopped = false;

  constructor(state: StateTables, source: ContentSource) {
    this.#state = state;
    this.#source = source;
    this.#handles = state.table("files");
    this.#backings = state.table("backings");
    const used = new Set<number | undefined>();
    for (const [handle, { node, path, opened, backingId }] of this.#handles.rows) {
      const open = this.#use(node, opened, path, async () => backingId);
      if (backingId === undefined) open.cached.add(handle);
      used.add(backingId);
    }
    for (const id of this.#backings.rows.keys()) if (!used.has(id)) this.#backings.set(id, "unused");
  }

  get counts(): { readonly passthrough: number; readonly cached: number } {
    const passthrough = [...this.#handles.rows.values()].filter(({ backingId }) => backingId !== undefined).length;
    return { passthrough, cached: this.#handles.rows.size - passthrough };
  }

  /** The content of each open node. */
  contents(): (readonly [node: number, content: Content])[] {
    return Array.from(this.#nodes, ([node, { content }]) => [node, content]);
  }

  isOpen(node: number): boolean {
    return this.#nodes.has(node);
  }

  /** All handles of a node, each with its OPEN. Undefined if the kernel reads it unseen, or an open is in progress. */
  cachedHandlesOf(node: number): { readonly id: number; readonly request: string }[] | undefined {
    const open = this.#nodes.get(node);
    if (open === undefined || open.cached.size < open.users) return undefined;
    return Array.from(open.cached, (id) => ({ id, request: this.#handles.rows.get(id)?.request ?? "" }));
  }

  /** Undefined unless the node is open, and read through the page cache. */
  openContentOf(node: number): OpenContent | undefined {
    const open = this.#nodes.get(node);
    if (open === undefined || open.cached.size === 0) return undefined;
    const { opened, content } = open;
    const grow: OpenContent["grow"] = (longer, then) => {
      const handles = [...this.#handles.rows].filter(([id]) => open.cached.has(id));
      const path = handles[0]?.[1].path;
      if (this.#isStopped || path === undefined) return;
      this.#state.atomically(() => {
        for (const [id, handle] of handles) this.#handles.set(id, { ...handle, opened: longer });
        then();
      });
      Object.assign(open, { opened: longer, content: this.#source.open(longer, path, node) });
      content.close();
    };
    return { owner: open, opened, sizeBytes: contentOf(opened).sizeBytes, read: content.read.bind(content), grow };
  }

  /** The handle that an earlier server made for this request, if any. */
  madeBy(request: bigint): OpenMode | undefined {
    const found = [...this.#handles.rows].find(([, handle]) => handle.request === String(request));
    return found === undefined ? undefined : { handle: found[0], backingId: found[1].backingId };
  }

  /** A file that `mayGrow` is read through the page cache. */
  async open(request: bigint, node: number, path: Path, opened: Opened, mayGrow = false): Promise<OpenMode> {
    const open = this.#use(node, opened, path, async (content) => {
      const id = mayGrow ? undefined : await content.openBacking();
      if (id !== undefined) this.#backings.set(id, "used");
      return id;
    });
    try {
      const backingId = await open.backingId;
      const handle = this.#state.nextId();
      const fields = { node, path, opened: open.opened, request: String(request) };
      this.#handles.set(handle, backingId === undefined ? fields : { ...fields, backingId });
      if (backingId === undefined) open.cached.add(handle);
      return { handle, backingId };
    } catch (error) {
      this.#release(node, undefined);
      throw error;
    }
  }

  content(handle: number): Content {
    const open = this.#nodes.get(this.#handles.rows.get(handle)?.node ?? 0);
    if (open === undefined) throw new FuseError("EBADF", `handle ${handle} is not open`);
    return open.content;
  }

  close(handle: number): void {
    const closed = this.#handles.rows.get(handle);
    if (closed === undefined) return;
    this.#handles.delete(handle);
    this.#nodes.get(closed.node)?.cached.delete(handle);
    this.#release(closed.node, closed.backingId);
  }

  /** Call when a keeper has attached. */
  closeUnusedBackings(): void {
    for (const [id, use] of this.#backings.rows) if (use === "unused") void this.#closeBacking(id);
  }

  /** Releases what this process holds. The handles stay open for the next server. */
  stop(): void {
    this.#isStopped = true;
    for (const { content } of this.#nodes.values()) content.close();
  }

  #use(node: number, opened: Opened, path: Path, decide: (content: Content) => OpenNode["backingId"]): OpenNode {
    let open = this.#nodes.get(node);
    if (open === undefined) {
      const content = this.#source.open(opened, path, node);
      open = { opened, content, backingId: decide(content), cached: new Set(), users: 0 };
      this.#nodes.set(node, open);
    }
    open.users++;
    return open;
  }

  #release(node: number, backingId: number | undefined): void {
    const open = this.#nodes.get(node);
    if (open === undefined || --open.users > 0) return;
    this.#nodes.delete(node);
    open.content.close();
    if (backingId === undefined) return;
    this.#backings.set(backingId, "unused");
    void this.#closeBacking(backingId);
  }

  async #closeBacking(id: number): Promise<void> {
    if (this.#closing.has(id)) return;
    this.#closing.add(id);
    try {
      await this.#source.closeBacking(id);
      if (!this.#isStopped) this.#backings.delete(id);
    } catch {
      // The next keeper closes it.
    }
    this.#closing.delete(id);
  }
}
