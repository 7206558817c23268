/**
 * The reading operations of a mount, on a `Tree`. Names and attributes are cached by the kernel for a short time, and
 * missing names not at all. Opens are close-to-open consistent: each asks the tree, and an open file keeps its content,
 * or follows it if it only grows (growing-files.ts).
 * `write/writable-file-system.ts` adds the changes. Pure.
 */

import { compareCodePoints } from "../../base/compare.ts";
import { ignoring } from "../../base/errors.ts";
import { baseName, isWithin, joinPath, nameBytesMax, type Path, parentPath, pathBytesMax } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { Directories } from "./directories.ts";
import { GrowingFiles } from "./growing-files.ts";
import type { FuseMetrics } from "./metrics.ts";
import type { MountRecord, StateTables, Table } from "./mount-state.ts";
import type { Node, Nodes } from "./nodes.ts";
import { type Content, type ContentSource, type OpenContent, OpenFiles } from "./open-files.ts";
import { FuseError, type Request } from "./protocol.ts";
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
import { contentOf, type Entry, type NamedEntry, type Opened, type Tree } from "./tree.ts";

/** The unpublished changes of a writable mount, which take precedence over its tree. */
export type LocalChanges = {
  /** Monotonic time at which the mount last changed the tree. */
  readonly changedMs: number;
  /** The node of the file that is being written at this path. */
  nodeAt(path: Path): number | undefined;
  /** The current attributes of a file that is being written. */
  entryOf(node: number): Entry | undefined;
  /** The content that readers of a file open for writing see, unless it has unpublished bytes. */
  openContentOf(node: number): OpenContent | undefined;
  /** The files that are being written in this directory. */
  entriesIn(directory: Path): readonly NamedEntry[];
  /** The files that are open for writing and still read as their published content, by node. */
  contents(): readonly (readonly [node: number, content: Pick<Content, "preserve">])[];
  /** Runs `read` again if the mount has changed its path meanwhile. */
  read<T>(pathOf: () => Path, read: (path: Path) => Promise<T>): Promise<T>;
};

export type FileSystemParts = {
  readonly state: StateTables;
  readonly nodes: Nodes;
  readonly tree: Tree;
  /** Absent in a read-only mount. */
  readonly changes?: LocalChanges;
  readonly contents: ContentSource;
  readonly clock: Clock;
  readonly metrics: Pick<FuseMetrics, "opened">;
  readonly options: Pick<MountRecord["options"], "uid" | "gid" | "forcesUid" | "forcesGid" | "cacheMs"> & {
    readonly live?: boolean;
  };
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
const noChanges: LocalChanges = {
  changedMs: Number.NEGATIVE_INFINITY,
  nodeAt: () => undefined,
  entryOf: () => undefined,
  openContentOf: () => undefined,
  entriesIn: () => [],
  contents: () => [],
  read: (pathOf, read) => read(pathOf()),
};

export class FileSystem implements Operations {
  readonly nodes: Nodes;
  readonly files: OpenFiles;
  readonly directories: Directories;
  readonly #parts: FileSystemParts;
  readonly #changes: LocalChanges;
  readonly #growing: GrowingFiles;
  /** Files that an open found replaced, with the wall time until which their names are not cached. Oldest first. */
  readonly #changing: Table<Path, number>;

  readonly handlers = {
    lookup: (request, call) => this.#lookup(request, call),
    getattr: ({ node }, call) => {
      const reply = (): Buffer => attributesReply(this.entryOf(node));
      if (this.nodes.get(node).entry.isImmutable === true) return reply();
      const open = this.files.openContentOf(node) ?? this.#changes.openContentOf(node);
      return (open && this.#growing.follow(node, open, call.signal)?.then(reply)) ?? reply();
    },
    readlink: async ({ node }, call) => {
      const read = (path: Path) => call.retrying(() => this.#parts.tree.readLink(path, call.signal));
      return bytesReply(Buffer.from(await this.#changes.read(() => this.nodes.get(node).path, read)));
    },
    statfs: () => spaceReply(this.#parts.space()),
    open: async (request, call) => {
      if (request.isForWriting) throw new FuseError("EROFS");
      return this.reopen(request, call) ?? this.open(request, await this.contentNow(request.node, call));
    },
    read: ({ handle, position, lengthBytes }, call) => this.files.content(handle).read(position, lengthBytes, call),
    flush: () => emptyReply(),
    fsync: () => emptyReply(),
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
  } satisfies Partial<Handlers>;

  constructor(parts: FileSystemParts) {
    const { state, clock } = parts;
    this.#parts = parts;
    this.#changes = parts.changes ?? noChanges;
    this.nodes = parts.nodes;
    this.files = new OpenFiles(state, parts.contents);
    this.directories = new Directories(state, clock, parts.pageEntries);
    this.#changing = state.table("changing");
    this.#growing = new GrowingFiles({ ...parts, intervalMs: parts.options.cacheMs / 2 });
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

  /**
   * Caches the open files whose content a change at this path has taken away. Other workers keep such content only for
   * a short time, and the store not at all. Never rejects.
   */
  async preserveReplaced(path: Path, isRemoved: boolean, signal: AbortSignal): Promise<void> {
    for (const [id, content] of [...this.files.contents(), ...this.#changes.contents()]) {
      const node = this.nodes.find(id);
      if (node === undefined || node.entry.isImmutable === true) continue;
      if (isRemoved ? !isWithin(node.path, path) : node.path !== path) continue;
      // The change may be the one that made this content.
      const now = await this.#parts.tree.lookup(node.path, signal).catch(() => undefined);
      if (!signal.aborted && now?.content !== node.entry.content) void content.preserve(signal);
    }
  }

  /** The reply of an earlier server that has opened the file for this request. */
  reopen({ unique }: Request<"open">, call: CallContext): Answer | undefined {
    const earlier = call.isReplay ? this.files.madeBy(unique) : undefined;
    return earlier && { reply: openReply(earlier) };
  }

  async open({ unique, node: id }: Request<"open">, opened: Opened): Promise<Answer> {
    const pages = this.nodes.pagesOf(id);
    const isOpen = this.files.isOpen(id);
    if (isOpen && pages === "suspect") {
      // Handles of one node share their pages, so this one needs a new node.
      this.nodes.retire(id);
      throw new FuseError("ESTALE");
    }
    const dropsPages = !isOpen && pages !== undefined;
    if (dropsPages) this.nodes.setPages(id, undefined);
    const mayGrow = this.#growing.expectsGrowth(this.nodes.get(id).entry, this.#parts.options.live === true);
    const mode = { ...(await this.files.open(unique, id, this.nodes.get(id).path, opened, mayGrow)), dropsPages };
    this.#parts.metrics.opened(mode.backingId === undefined ? "cached" : "passthrough");
    return { reply: openReply(mode), after: (isDelivered) => isDelivered || this.files.close(mode.handle) };
  }

  /**
   * If the node's content was replaced, ESTALE makes the kernel look the name up again and repeat the open. It does so
   * only once, so that lookup fixes the content (`Node.opened`). A writer takes that even if the file has been removed since:
   * its call may have O_CREAT, which the kernel does not pass on, and then must not fail with ENOENT.
   */
  async contentNow(id: number, call: CallContext, isWriter = false): Promise<Opened> {
    const open = (path: Path) => call.retrying(() => this.#parts.tree.open(path, call.signal));
    const now = await this.#changes.read(() => this.nodes.get(id).path, open).catch(orReplaced);
    const { path, entry, opened } = this.nodes.get(id);
    if (now !== undefined && contentOf(now).content === entry.content) return now;
    if ((now !== undefined || isWriter) && opened !== undefined) return opened;
    this.#markChanging(path);
    throw new FuseError(opened === undefined ? "ESTALE" : "ENOENT");
  }

  childPath(parent: number, name: string): Path {
    const path = joinPath(this.nodes.get(parent).path, name);
    if (Buffer.byteLength(name) > nameBytesMax || Buffer.byteLength(path) > pathBytesMax) {
      throw new FuseError("ENAMETOOLONG");
    }
    return path;
  }

  /** `ageMs` is the time since the tree was asked. */
  entryOf(id: number, node: Node = this.nodes.get(id), ageMs = 0): NodeEntry {
    const { options, changes } = this.#parts;
    const written = changes?.entryOf(id);
    const entry = written ?? node.entry;
    const { kind, ino, sizeBytes, mode, modifiedMs } = entry;
    // A user other than root could not read the private files of others through the user's own read-only mount.
    const showsOwners = changes !== undefined || options.uid === 0;
    const uid = showsOwners && !options.forcesUid ? (entry.uid ?? options.uid) : options.uid;
    const gid = showsOwners && !options.forcesGid ? (entry.gid ?? options.gid) : options.gid;
    const attributes = { kind, ino, sizeBytes, mode, modifiedMs, uid, gid, isRemoved: node.detached === "removed" };
    const isCached = node.opened === undefined && written === undefined;
    return { node: id, attributes, validMs: entry.isImmutable ? foreverMs : isCached ? options.cacheMs - ageMs : 0 };
  }

  async #lookup({ node: parent, name }: Request<"lookup">, call: CallContext): Promise<Answer> {
    const { tree } = this.#parts;
    const find = async (path: Path): Promise<Node | number> => {
      const written = this.#changes.nodeAt(path);
      if (written !== undefined) return written;
      const entry = await tree.lookup(path, call.signal);
      if (entry.kind !== "file" || !this.#isChanging(path)) return { path, entry };
      const opened = await tree.open(path, call.signal);
      return { path, entry: { ...entry, ...contentOf(opened) }, opened };
    };
    const pathOf = (): Path => this.childPath(parent, name);
    const found = await this.#changes.read(pathOf, (path) => call.retrying(() => find(path)));
    const node = this.#changes.nodeAt(pathOf()) ?? found;
    const id = typeof node === "number" ? this.nodes.retain(node) : this.nodes.remember(node);
    return { reply: entryReply(this.entryOf(id)), after: this.#undoing([id]) };
  }

  #list(id: number, after: string | undefined, limit: number, call: CallContext): Promise<readonly NamedEntry[]> {
    const list = async (path: Path): Promise<readonly NamedEntry[]> => {
      // Taken first: a file that is published during the request may be in neither afterwards.
      const written = this.#changes.entriesIn(path).filter(({ name }) => compareCodePoints(name, after ?? "") > 0);
      const page = await call.retrying(() => this.#parts.tree.list(path, after, limit, call.signal));
      if (written.length === 0) return page;
      const byName = new Map([...written, ...page].map((each) => [each.name, each]));
      return [...byName.values()].sort((a, b) => compareCodePoints(a.name, b.name)).slice(0, limit);
    };
    return this.#changes.read(() => this.nodes.get(id).path, list);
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
      reply.add(name, ++next, this.entryOf(0, this.nodes.find(parent ?? 0) ?? directory));
    }
    const ids: number[] = [];
    const { clock, options } = this.#parts;
    await this.directories.read(
      { handle, position: next - dotNames.length, isReplay: call.isReplay },
      (after, limit) => this.#list(request.node, after, limit, call),
      ({ name, entry }, ageMs) => {
        if (!reply.fits(name)) return false;
        const node = { path: joinPath(this.nodes.get(request.node).path, name), entry };
        const ageMsMax = Math.min(options.cacheMs, clock.monotonicMs() - this.#changes.changedMs);
        const isFresh = entry.isImmutable === true || ageMs < ageMsMax;
        const isSettled = !this.#isChanging(node.path) && this.#changes.nodeAt(node.path) === undefined;
        const isCached = isFresh && isSettled && this.nodes.size < fileSystemLimits.listedNodesMax;
        const id = isCached ? this.nodes.remember(node) : 0;
        ids.push(id);
        reply.add(name, ++next, this.entryOf(id, this.nodes.find(id) ?? node, ageMs));
        return true;
      },
    );
    return { reply: reply.finish(), after: this.#undoing(ids) };
  }

  #undoing(lookups: readonly number[]): NonNullable<Answer["after"]> {
    return (isDelivered) => {
      if (!isDelivered) for (const id of lookups) this.nodes.forget(id, 1);
    };
  }
}

/** Undefined if the path no longer names a file. */
const orReplaced = ignoring("not-found", "is-a-directory", "not-a-directory");
