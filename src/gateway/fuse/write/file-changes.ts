/**
 * The operations of a writable mount on open files. A file is published at fsync, at a close by a process that has
 * changed it, and otherwise after its last writer's RELEASE. Other closes publish nothing: a shell makes one before the
 * first byte, and a forked child in the middle. Pure.
 */

import type { Path } from "../../../base/path.ts";
import { untilAborted } from "../../../base/until-aborted.ts";
import type { Clock } from "../../../io/clock.ts";
import type { FileSystem } from "../file-system.ts";
import type { FuseMetrics } from "../metrics.ts";
import type { StateTables, Table } from "../mount-state.ts";
import { type AttributeChanges, FuseError, type Request } from "../protocol.ts";
import { attributesReply, createReply, emptyReply, type OpenMode, openReply, writeReply } from "../replies.ts";
import type { Answer, CallContext, Handlers } from "../session.ts";
import { contentOf, derivedIno, type Opened } from "../tree.ts";
import { type Draft, type DraftRow, unpublishedContent } from "./draft.ts";
import type { Drafts } from "./drafts.ts";
import { ownerOfNew } from "./name-changes.ts";
import type { NamespaceWriter } from "./namespace-writer.ts";

export type FileChangesParts = {
  readonly state: StateTables;
  readonly reads: FileSystem;
  readonly drafts: Drafts;
  readonly writer: NamespaceWriter;
  readonly clock: Clock;
  readonly metrics: Pick<FuseMetrics, "opened" | "writtenBytes">;
  /** Whether handles that write can bypass the page cache. */
  readonly directWrites: boolean;
};

type Caller = { readonly unique: bigint; readonly node: number; readonly pid: number };

const unchanged = { isDirty: false, isNew: false, isExclusive: false, isTimeSet: false, authors: [] };
/** Paths whose writer has been told to repeat its open, and has not yet done so. */
const awaitedMax = 1024;
const awaitedMs = 10_000;

export class FileChanges {
  readonly #parts: FileChangesParts;
  /**
   * Until this wall time, readers of a path open its draft, so that the repeated open finds no node that is in use for
   * reading only. Oldest first.
   */
  readonly #awaited: Table<Path, number>;

  readonly handlers = {
    create: (request, call) => this.#create(request, call),
    open: (request, call) => this.#open(request, call),
    read: (request, call) => {
      const { drafts, reads } = this.#parts;
      if (drafts.handle(request.handle) === undefined) return reads.handlers.read(request, call);
      return drafts.get(request.node).read(request.position, request.lengthBytes, call);
    },
    write: async (request, call) => {
      const { node, bytes, position } = request;
      await this.#parts.drafts.get(node).write(bytes, position, this.#authorsOf(request), call);
      this.#parts.metrics.writtenBytes(bytes.length);
      return writeReply(bytes.length);
    },
    fallocate: async (request, call) => {
      await this.#parts.drafts.get(request.node).allocate(request, this.#authorsOf(request), call);
      return emptyReply();
    },
    setattr: async (request, call) => {
      const { node, sizeBytes, changes } = request;
      if (sizeBytes !== undefined) await this.#truncate(request, sizeBytes, call);
      // A truncation sets the time by itself.
      const { modifiedMs: _, ...others } = changes;
      await untilAborted(this.#setAttributes(request, sizeBytes === undefined ? changes : others), call.signal);
      return attributesReply(this.#parts.reads.entryOf(node));
    },
    flush: ({ handle, node, owner, pid }, call) => {
      const { drafts } = this.#parts;
      if (drafts.handle(handle)?.isWriter !== true) return emptyReply();
      const { authors, failure } = drafts.get(node).row;
      const isAuthor = authors.includes(`owner ${owner}`) || authors.includes(`thread ${pid}`);
      return isAuthor || failure !== undefined ? this.#publish(drafts.get(node), call) : emptyReply();
    },
    fsync: ({ node }, call) => {
      const draft = this.#parts.drafts.find(node);
      return draft === undefined ? emptyReply() : this.#publish(draft, call);
    },
    release: (request) => {
      this.#parts.drafts.close(request.handle);
      return this.#parts.reads.handlers.release(request);
    },
  } satisfies Partial<Handlers>;

  constructor(parts: FileChangesParts) {
    this.#parts = parts;
    this.#awaited = parts.state.table("awaited");
  }

  async #create(request: Request<"create">, call: CallContext): Promise<Buffer> {
    const { state, reads, drafts, clock } = this.#parts;
    const { unique, node: parent, name, mode, isExclusive, pid } = request;
    const make = (): number => {
      const [path, serial] = [reads.childPath(parent, name), state.nextId()];
      const identity = {
        kind: "file",
        ino: derivedIno(`${serial} ${path}`),
        content: unpublishedContent(serial),
      } as const;
      const entry = { ...identity, ...ownerOfNew(reads, request), sizeBytes: 0, mode, modifiedMs: clock.wallMs() };
      const node = reads.nodes.remember({ path, entry });
      const first: DraftRow = { ...unchanged, bytes: "empty", isDirty: true, isNew: true, isExclusive };
      try {
        return drafts.open({ node, pid, isWriter: true, request: String(unique) }, first);
      } catch (error) {
        reads.nodes.forget(node, 1);
        throw error;
      }
    };
    let handle = call.isReplay ? drafts.madeBy(unique) : undefined;
    if (handle === undefined) {
      await this.#admit(reads.childPath(parent, name), call);
      handle = state.atomically(make);
    }
    return createReply(reads.entryOf(drafts.handle(handle)?.node ?? 0), this.#opened(handle));
  }

  async #open(request: Request<"open">, call: CallContext): Promise<Buffer | Answer> {
    const { reads, drafts } = this.#parts;
    const earlier = reads.reopen(request, call);
    if (earlier !== undefined) return earlier;
    const handle = await this.#openDraft(request, request.isForWriting, call, (opened) => reads.open(request, opened));
    if (typeof handle !== "number") return handle;
    try {
      if (request.truncates) await drafts.get(request.node).resize(0, [], call);
    } catch (error) {
      if (!call.isStopping) drafts.close(handle);
      throw error;
    }
    return { reply: openReply(this.#opened(handle)), after: (isDelivered) => isDelivered || drafts.close(handle) };
  }

  /** Returns a handle of the node's draft. A reader that needs no draft gets the result of `openPublished` instead. */
  async #openDraft<T>(
    { unique, node, pid }: Caller,
    isWriter: boolean,
    call: CallContext,
    openPublished: (opened: Opened) => Promise<T>,
  ): Promise<number | T> {
    const { reads, drafts } = this.#parts;
    const earlier = call.isReplay ? drafts.madeBy(unique) : undefined;
    if (earlier !== undefined) return earlier;
    if (isWriter) await this.#admit(reads.nodes.get(node).path, call);
    const opened = this.#hasCurrentDraft(node)
      ? undefined
      : await reads.contentNow(node, call).catch((error: unknown) => {
          if (this.#hasCurrentDraft(node)) return undefined;
          if (isWriter) this.#awaitWriter(reads.nodes.get(node).path);
          throw error;
        });
    const { path, detached } = reads.nodes.get(node);
    const handle = { node, pid, isWriter, request: String(unique) };
    const isInUse = reads.files.isOpen(node);
    const isAwaited = this.#parts.clock.wallMs() < (this.#awaited.rows.get(path) ?? 0);
    // An empty file may be a lock, so its readers and writers must share one node.
    const isShared = opened === undefined || contentOf(opened).sizeBytes === 0 || isAwaited;
    if (!isWriter && opened !== undefined && drafts.find(node) === undefined && (isInUse || !isShared))
      return openPublished(opened);
    if (isWriter && (isInUse || (detached !== undefined && opened !== undefined))) {
      // The readers keep their content and their node. ESTALE makes the kernel look the name up again.
      this.#awaitWriter(path);
      throw new FuseError("ESTALE");
    }
    if (isWriter) this.#awaited.delete(path);
    // Without content to start from, the draft may have ended since it was checked.
    if (opened === undefined && drafts.find(node) === undefined)
      return this.#openDraft({ unique, node, pid }, isWriter, call, openPublished);
    return drafts.open(handle, { ...unchanged, bytes: opened ?? "empty" });
  }

  #hasCurrentDraft(node: number): boolean {
    const { reads, drafts } = this.#parts;
    const { path, detached } = reads.nodes.get(node);
    return drafts.nodeAt(path) === node || (detached === "removed" && drafts.find(node) !== undefined);
  }

  #awaitWriter(path: Path): void {
    const { nodes, files } = this.#parts.reads;
    const named = nodes.idOf(path);
    if (named !== undefined && files.isOpen(named)) nodes.retire(named);
    this.#awaited.set(path, this.#parts.clock.wallMs() + awaitedMs);
    const [oldest = path] = this.#awaited.rows.keys();
    if (this.#awaited.rows.size > awaitedMax) this.#awaited.delete(oldest);
  }

  #admit(path: Path, call: CallContext): Promise<void> {
    return call.retrying(() => {
      this.#parts.drafts.requireRoom();
      return this.#parts.writer.checkWritable(path, call.signal);
    });
  }

  #opened(handle: number): OpenMode {
    const { drafts, metrics, directWrites } = this.#parts;
    const isWriter = drafts.handle(handle)?.isWriter === true;
    metrics.opened(isWriter ? "write" : "cached");
    return { handle, backingId: undefined, ...(isWriter && { writes: directWrites ? "direct" : "cached" }) };
  }

  /** An upload goes on if its caller is killed. */
  async #publish(draft: Draft, call: CallContext): Promise<Buffer> {
    await untilAborted(this.#parts.drafts.publish(draft), call.signal);
    return emptyReply();
  }

  /** Without a handle, it opens, truncates and publishes the file. */
  async #truncate(request: Request<"setattr">, sizeBytes: number, call: CallContext): Promise<void> {
    const { drafts } = this.#parts;
    if (request.handle !== undefined) return drafts.get(request.node).resize(sizeBytes, this.#authorsOf(request), call);
    const handle = await this.#openDraft<never>(request, true, call, () => Promise.reject(new FuseError("EBADF")));
    try {
      const draft = drafts.get(request.node);
      await draft.resize(sizeBytes, [], call);
      // Another writer is in the middle of the file, and will publish it.
      if (draft.writerCount === 1) await this.#publish(draft, call);
    } finally {
      if (!call.isStopping) drafts.close(handle);
    }
  }

  /** The attributes of an unpublished file are published with it. */
  async #setAttributes({ node, pid }: Caller, changes: AttributeChanges): Promise<void> {
    const { state, reads, drafts, writer } = this.#parts;
    if (Object.keys(changes).length === 0) return;
    const change = async (path: Path): Promise<void> => {
      const isLocal = drafts.find(node)?.row.isDirty === true || reads.nodes.get(node).detached === "removed";
      if (!isLocal) await writer.setAttributes(path, changes);
      const draft = drafts.find(node);
      state.atomically(() => {
        reads.nodes.update(node, changes);
        if (changes.modifiedMs !== undefined) draft?.update({ isTimeSet: true });
        if (isLocal) draft?.addAuthors([`thread ${pid}`]);
      });
    };
    await drafts.locks.change("entry", () => [reads.nodes.get(node).path], change);
  }

  /** A write through the page cache names no owner. Its thread, and the one that opened the file, stand in for it. */
  #authorsOf(request: { pid: number; handle: number | undefined; owner?: bigint | undefined }): string[] {
    if (request.owner !== undefined) return [`owner ${request.owner}`];
    return [`thread ${request.pid}`, `thread ${this.#parts.drafts.handle(request.handle ?? 0)?.pid}`];
  }
}
