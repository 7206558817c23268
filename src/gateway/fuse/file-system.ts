/**
 * The operations of a read-only mount, on a `Tree`. Names and attributes are cached by the kernel for a short time, and missing
 * names not at all. Opens are close-to-open consistent: each asks the tree, and an open file keeps its content. Pure.
 */

import { isHeadpondError } from "../../base/errors.ts";
import { baseName, joinPath, nameBytesMax, type Path, parentPath, pathBytesMax } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { Directories } from "./directories.ts";
import type { FuseMetrics } from "./metrics.ts";
import type { MountRecord, StateTables, Table } from "./mount-state.ts";
import { type Node, Nodes } from "./nodes.ts";
import { type ContentSource, OpenFiles } from "./open-files.ts";
import { FuseError, type Request, rootNodeId } from "./protocol.ts";
import {
  attributesReply,
  bytesReply,
  DirectoryReply,
  emptyReply,
  entryReply,
  type NodeEntry,
  openDirectoryReply,
  openReply,
  spaceReply,
} from "./replies.ts";
import type { Answer, CallContext, Handlers, Operations } from "./session.ts";
import { contentOf, type Entry, type Opened, type Tree } from "./tree.ts";

export type FileSystemParts = {
  readonly state: StateTables;
  readonly tree: Tree;
  readonly contents: ContentSource;
  readonly clock: Clock;
  readonly metrics: Pick<FuseMetrics, "opened">;
  readonly options: Pick<MountRecord["options"], "uid" | "gid" | "cacheMs">;
  readonly space: () => { readonly totalBytes: number; readonly freeBytes: number };
  /** Makes the kernel look a name up again. Best effort. */
  readonly expire: (parent: number, name: string) => void;
  readonly pageEntries?: number;
};

export const fileSystemLimits = {
  /** With more nodes, a listing no longer makes the kernel remember its entries. */
  listedNodesMax: 500_000,
  /** Files that were recently found replaced at an open. Their names are not cached. */
  changingFilesMax: 10_000,
  changingMs: 10 * 60_000,
} as const;

const foreverMs = 365 * 24 * 3_600_000;
/** `.` and `..` come before a directory's entries. */
const dotNames = [".", ".."];

export class FileSystem implements Operations {
  readonly nodes: Nodes;
  readonly files: OpenFiles;
  readonly directories: Directories;
  readonly #parts: FileSystemParts;
  /** Files that an open found replaced, with the wall time until which their names are not cached. Oldest first. */
  readonly #changing: Table<Path, number>;

  readonly handlers: Handlers = {
    lookup: (request, call) => this.#lookup(request, call),
    getattr: ({ node }) => attributesReply(this.#entryOf(node, this.nodes.get(node))),
    readlink: async ({ node }, call) => {
      const { path } = this.nodes.get(node);
      return bytesReply(Buffer.from(await call.retrying(() => this.#parts.tree.readLink(path, call.signal))));
    },
    statfs: () => spaceReply(this.#parts.space()),
    open: (request, call) => this.#open(request, call),
    read: ({ handle, position, lengthBytes }, call) => this.files.content(handle).read(position, lengthBytes, call),
    flush: () => emptyReply(),
    release: ({ handle }) => {
      this.files.close(handle);
      return emptyReply();
    },
    opendir: () => openDirectoryReply(this.directories.open()),
    readdirplus: (request, call) => this.#readDirectory(request, call),
    releasedir: ({ handle }) => {
      this.directories.close(handle);
      return emptyReply();
    },
  };

  constructor(parts: FileSystemParts) {
    const { state, clock } = parts;
    this.#parts = parts;
    const root: Entry = { kind: "directory", ino: rootNodeId, sizeBytes: 0, mode: 0o755, modifiedMs: clock.wallMs() };
    this.nodes = new Nodes(state, root);
    this.files = new OpenFiles(state, parts.contents);
    this.directories = new Directories(state, clock, parts.pageEntries);
    this.#changing = state.table("changing");
  }

  forget(node: number, count: number): void {
    this.nodes.forget(node, count);
  }

  pathOf(node: number): string | undefined {
    return this.nodes.find(node)?.path;
  }

  /** The path was changed elsewhere. */
  noteChange(path: Path, isRemoved: boolean): void {
    const node = this.nodes.find(this.nodes.idOf(path) ?? 0);
    const parent = parentPath(path);
    const parentId = parent === undefined ? undefined : this.nodes.idOf(parent);
    // Before Linux 6.2, expiring a directory detaches what is mounted on it.
    if (node === undefined || parentId === undefined || (node.entry.kind === "directory" && !isRemoved)) return;
    this.#parts.expire(parentId, baseName(path));
  }

  /** Gives a file a new node with the same inode number, so that later opens can be read in another way. */
  renew(node: number): void {
    const path = this.nodes.find(node)?.path;
    if (path === undefined || this.nodes.idOf(path) !== node) return;
    this.noteChange(path, false);
    this.nodes.retire(node);
  }

  async #lookup({ node: parent, name }: Request<"lookup">, call: CallContext): Promise<Answer> {
    const path = this.#childPath(parent, name);
    const { tree } = this.#parts;
    const node = await call.retrying(async (): Promise<Node> => {
      const entry = await tree.lookup(path, call.signal);
      if (entry.kind !== "file" || !this.#isChanging(path)) return { path, entry };
      const opened = await tree.open(path, call.signal);
      return { path, entry: { ...entry, ...contentOf(opened) }, opened };
    });
    const id = this.nodes.remember(node);
    return { reply: entryReply(this.#entryOf(id, node)), after: this.#undoing([id]) };
  }

  async #open({ unique, node: id, isForWriting }: Request<"open">, call: CallContext): Promise<Answer> {
    if (isForWriting) throw new FuseError("EROFS");
    const earlier = call.isReplay ? this.files.madeBy(unique) : undefined;
    if (earlier !== undefined) return { reply: openReply(earlier) };
    const node = this.nodes.get(id);
    const mode = await this.files.open(unique, id, node.path, await this.#contentNow(node, call));
    this.#parts.metrics.opened(mode.backingId === undefined ? "cached" : "passthrough");
    return { reply: openReply(mode), after: (isDelivered) => isDelivered || this.files.close(mode.handle) };
  }

  /**
   * If the node's content was replaced, ESTALE makes the kernel look the name up again and repeat the open. It does so
   * only once, so that lookup fixes the content (`Node.opened`).
   */
  async #contentNow({ path, entry, opened }: Node, call: CallContext): Promise<Opened> {
    const now = await call.retrying(() => this.#parts.tree.open(path, call.signal)).catch(orReplaced);
    if (now !== undefined && contentOf(now).content === entry.content) return now;
    if (now !== undefined && opened !== undefined) return opened;
    this.#markChanging(path);
    throw new FuseError(now === undefined && opened !== undefined ? "ENOENT" : "ESTALE");
  }

  #isChanging(path: Path): boolean {
    const untilMs = this.#changing.rows.get(path);
    return untilMs !== undefined && this.#parts.clock.wallMs() < untilMs;
  }

  #markChanging(path: Path): void {
    const { changingFilesMax, changingMs } = fileSystemLimits;
    this.#changing.delete(path);
    this.#changing.set(path, this.#parts.clock.wallMs() + changingMs);
    const [oldest = path] = this.#changing.rows.keys();
    if (this.#changing.rows.size > changingFilesMax) this.#changing.delete(oldest);
  }

  async #readDirectory(request: Request<"readdirplus">, call: CallContext): Promise<Answer> {
    const { handle, lengthBytes } = request;
    const directory = this.nodes.get(request.node);
    const reply = new DirectoryReply(lengthBytes);
    let next = request.position;
    for (const name of dotNames.slice(next)) {
      const parent = name === ".." ? this.nodes.idOf(parentPath(directory.path) ?? directory.path) : undefined;
      reply.add(name, ++next, this.#entryOf(0, this.nodes.find(parent ?? 0) ?? directory));
    }
    const ids: number[] = [];
    await this.directories.read(
      { handle, position: next - dotNames.length, isReplay: call.isReplay },
      (after, limit) => call.retrying(() => this.#parts.tree.list(directory.path, after, limit, call.signal)),
      ({ name, entry }, ageMs) => {
        if (!reply.fits(name)) return false;
        const node = { path: joinPath(directory.path, name), entry };
        const isFresh = entry.isImmutable === true || ageMs < this.#parts.options.cacheMs;
        const isCached = isFresh && this.nodes.size < fileSystemLimits.listedNodesMax && !this.#isChanging(node.path);
        const id = isCached ? this.nodes.remember(node) : 0;
        ids.push(id);
        reply.add(name, ++next, this.#entryOf(id, node, ageMs));
        return true;
      },
    );
    return { reply: reply.finish(), after: this.#undoing(ids) };
  }

  #childPath(parent: number, name: string): Path {
    const path = joinPath(this.nodes.get(parent).path, name);
    if (Buffer.byteLength(name) > nameBytesMax || Buffer.byteLength(path) > pathBytesMax) {
      throw new FuseError("ENAMETOOLONG");
    }
    return path;
  }

  #entryOf(node: number, { entry, opened }: Node, ageMs = 0): NodeEntry {
    const { cacheMs, uid, gid } = this.#parts.options;
    const { kind, ino, sizeBytes, mode, modifiedMs } = entry;
    const attributes = { kind, ino, sizeBytes, mode, modifiedMs, uid, gid };
    return { node, attributes, validMs: entry.isImmutable ? foreverMs : opened === undefined ? cacheMs - ageMs : 0 };
  }

  #undoing(lookups: readonly number[]): NonNullable<Answer["after"]> {
    return (isDelivered) => {
      if (!isDelivered) for (const id of lookups) this.nodes.forget(id, 1);
    };
  }
}

/** Undefined if the path no longer names a file. */
function orReplaced(error: unknown): undefined {
  if (isHeadpondError(error, "not-found", "is-a-directory", "not-a-directory")) return undefined;
  throw error;
}
