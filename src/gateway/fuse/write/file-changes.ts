/**
 * The operations of a writable mount on open files. A file is published at fsync, at a synchronous write, at a close by
 * a process that has created or changed it (authors.ts), and otherwise after its last writer's RELEASE. Pure.
 */

import { isHeadpondError } from "../../../base/errors.ts";
import type { Path } from "../../../base/path.ts";
import { untilAborted } from "../../../base/until-aborted.ts";
import type { Clock } from "../../../io/clock.ts";
import type { FileSystem } from "../file-system.ts";
import type { FuseMetrics } from "../metrics.ts";
import type { StateTables, Table } from "../mount-state.ts";
import { type AttributeChanges, FuseError, type Request } from "../protocol.ts";
import { attributesReply, createReply, emptyReply, type OpenMode, openReply, writeReply } from "../replies.ts";
import type { Answer, CallContext, Handlers } from "../session.ts";
import { contentOf, derivedIno, type Opened, type Tree } from "../tree.ts";
import { authorsOfChange, authorsOfOpen, closePublishes, type Processes } from "./authors.ts";
import { type Base, versionOf } from "./conditions.ts";
import { type Draft, type DraftRow, settled, unpublishedContent } from "./draft.ts";
import type { DraftHandle, Drafts } from "./drafts.ts";
import { ownerOfNew } from "./name-changes.ts";
import { type NamespaceWriter, unlessAbsent } from "./namespace-writer.ts";

export type FileChangesParts = {
  readonly state: StateTables;
  readonly reads: FileSystem;
  readonly tree: Pick<Tree, "open">;
  readonly drafts: Drafts;
  readonly keeper: Processes;
  readonly writer: NamespaceWriter;
  readonly clock: Clock;
  readonly metrics: Pick<FuseMetrics, "opened" | "writtenBytes">;
  /** Whether handles that write can bypass the page cache. */
  readonly directWrites: boolean;
};

type Caller = { readonly unique: bigint; readonly node: number; readonly pid: number; readonly truncates?: boolean };

/** `append` leaves the existing bytes alone. */
type Use = "read" | "append" | "write";

const unchanged = { ...settled, isTimeSet: false };
/** Paths whose writer has been asked to repeat its open, and has not yet done so. */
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
    lookup: async (request, call) => {
      const { reads, drafts } = this.#parts;
      const draft = drafts.at(reads.childPath(request.node, request.name));
      if (draft !== undefined) {
        await this.#revalidate(draft, call);
        draft.isLookedUp = true;
      }
      return reads.handlers.lookup(request, call);
    },
    create: (request, call) => this.#create(request, call),
    open: (request, call) => this.#open(request, call),
    read: (request, call) => {
      const { drafts, reads } = this.#parts;
      if (drafts.handle(request.handle) === undefined) return reads.handlers.read(request, call);
      return drafts.get(request.node).read(request.position, request.lengthBytes, call);
    },
    write: async (request, call) => {
      const { node, handle, bytes, position } = request;
      const { drafts } = this.#parts;
      const draft = drafts.get(node);
      await draft.write({ bytes, position, replaces: drafts.noteWrite(handle) }, authorsOfChange(request), call);
      this.#parts.metrics.writtenBytes(bytes.length);
      if (request.isSynchronous) await this.#publish(draft, call, handle);
      return writeReply(bytes.length);
    },
    fallocate: async (request, call) => {
      await this.#parts.drafts.get(request.node).allocate(request, authorsOfChange(request), call);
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
    flush: async (request, call) => {
      const { reads, drafts, keeper } = this.#parts;
      if (drafts.handle(request.handle)?.isWriter !== true) return emptyReply();
      const draft = drafts.get(request.node);
      const { path } = reads.nodes.get(request.node);
      if (await closePublishes(draft, path, request, keeper)) await this.#publish(draft, call, request.handle);
      return emptyReply();
    },
    fsync: async (request, call) => {
      const results = await Promise.allSettled(
        this.#syncedBy(request).map((draft) => this.#publish(draft, call, request.handle)),
      );
      for (const result of results) if (result.status === "rejected") throw result.reason;
      return emptyReply();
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
    const { unique, node: parent, name, mode, isExclusive, truncates, pid } = request;
    const make = (): number => {
      const path = reads.childPath(parent, name);
      const serial = state.nextId();
      const identity = {
        kind: "file",
        ino: derivedIno(`${serial} ${path}`),
        content: unpublishedContent(serial),
      } as const;
      const entry = { ...identity, ...ownerOfNew(reads, request), sizeBytes: 0, mode, modifiedMs: clock.wallMs() };
      const node = reads.nodes.remember({ path, entry });
      const created = { isDirty: true, isNew: true, isExclusive, replaces: truncates, authors: authorsOfOpen(request) };
      const first: DraftRow = { ...unchanged, ...created, bytes: "empty", base: "absent" };
      try {
        const handle = drafts.open(
          { node, pid, isWriter: true, request: String(unique), ...truncatedBy(request) },
          first,
        );
        drafts.get(node).isLookedUp = true;
        return handle;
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
    // The reply to a reader is not kept, so an earlier server may have delivered it, and its handle must stay open.
    const made = call.isReplay && !request.isForWriting ? drafts.madeBy(request.unique) : undefined;
    if (made !== undefined) return openReply(this.#opened(made));
    const use = !request.isForWriting ? "read" : request.appends ? "append" : "write";
    const handle = await this.#openDraft(request, use, call, (opened) => reads.open(request, opened));
    if (typeof handle !== "number") return handle;
    try {
      const baseNow = (): Promise<Base> => this.#baseAt(reads.nodes.get(request.node).path, call);
      if (request.truncates) await drafts.get(request.node).replace(authorsOfOpen(request), baseNow, call);
    } catch (error) {
      if (!call.isStopping) drafts.close(handle);
      throw error;
    }
    return { reply: openReply(this.#opened(handle)), after: (isDelivered) => isDelivered || drafts.close(handle) };
  }

  /** Returns a handle of the node's draft. A reader that needs no draft gets the result of `openPublished` instead. */
  async #openDraft<T>(
    caller: Caller,
    use: Use,
    call: CallContext,
    openPublished: (opened: Opened) => Promise<T>,
  ): Promise<number | T> {
    const { state, reads, drafts } = this.#parts;
    const { unique, node, pid } = caller;
    const isWriter = use !== "read";
    const earlier = call.isReplay ? drafts.madeBy(unique) : undefined;
    if (earlier !== undefined) return earlier;
    if (isWriter) await this.#admit(reads.nodes.get(node).path, call);
    const found = drafts.find(node);
    if (found?.isLookedUp === false) await this.#revalidate(found, call);
    const opened = this.#hasCurrentDraft(node)
      ? undefined
      : await reads.contentNow(node, call, isWriter).catch((error: unknown) => {
          if (this.#hasCurrentDraft(node)) return undefined;
          if (isWriter) this.#awaitWriter(reads.nodes.get(node).path);
          throw error;
        });
    const { path, detached, opened: fixed } = reads.nodes.get(node);
    const draft = drafts.find(node);
    const isAwaited = this.#parts.clock.wallMs() < (this.#awaited.rows.get(path) ?? 0);
    // An empty file may be a lock, so its readers and writers must share one node.
    const isShared = opened === undefined || contentOf(opened).sizeBytes === 0 || isAwaited;
    const isInUse = reads.files.isOpen(node);
    if (!isWriter && opened !== undefined && draft === undefined && (isInUse || !isShared))
      return openPublished(opened);
    // Without content to start from, the draft may have ended since it was checked.
    if (opened === undefined && draft === undefined) return this.#openDraft(caller, use, call, openPublished);
    // Readers can follow an appender. From any other writer they keep their content, and so their node.
    const joined =
      use === "append" && reads.nodes.pagesOf(node) !== "suspect" ? reads.files.cachedHandlesOf(node) : undefined;
    const isRead = isInUse ? joined === undefined : use === "write" && !isShared && this.#isOnlyRead(node);
    if (isWriter && (isRead || (detached !== undefined && opened !== undefined))) {
      // ESTALE makes the kernel look the name up again.
      this.#awaitWriter(path);
      throw new FuseError("ESTALE");
    }
    if (isWriter) this.#awaited.delete(path);
    return state.atomically(() => {
      const first: DraftRow = { ...unchanged, bytes: opened ?? "empty" };
      const handle = drafts.open({ node, pid, isWriter, request: String(unique), ...truncatedBy(caller) }, first);
      drafts.get(node).isLookedUp ||= fixed !== undefined;
      for (const { id, request } of joined ?? []) {
        drafts.adopt(id, { node, pid: 0, isWriter: false, request });
        reads.files.close(id);
      }
      return handle;
    });
  }

  #isOnlyRead(node: number): boolean {
    const draft = this.#parts.drafts.find(node);
    return draft !== undefined && draft.handleCount > 0 && draft.sizeBytes > 0 && !this.#hasCurrentDraft(node);
  }

  #revalidate(draft: Draft, call: CallContext): Promise<void> {
    return this.#parts.drafts.revalidate(draft, (path) => this.#baseAt(path, call));
  }

  /** The version that an open would find at the path. */
  async #baseAt(path: Path, call: CallContext): Promise<Base> {
    try {
      return versionOf(await call.retrying(() => this.#parts.tree.open(path, call.signal)));
    } catch (error) {
      if (isHeadpondError(error, "is-a-directory")) return "other";
      return unlessAbsent(error) ?? "absent";
    }
  }

  /** The sync of a directory does not publish half of a file that is still being written there. */
  #syncedBy({ node, scope }: Request<"fsync">): Draft[] {
    const { reads, drafts } = this.#parts;
    if (scope === "file") return [drafts.find(node) ?? []].flat();
    const pending = drafts.within(reads.nodes.get(node).path).filter(({ isPending }) => isPending);
    return scope === "mount" ? pending : pending.filter(({ writerCount }) => writerCount === 0);
  }

  #hasCurrentDraft(node: number): boolean {
    const { reads, drafts } = this.#parts;
    const { path, detached } = reads.nodes.get(node);
    return drafts.nodeAt(path) === node || (detached === "removed" && drafts.find(node) !== undefined);
  }

  #awaitWriter(path: Path): void {
    const { nodes, files } = this.#parts.reads;
    const named = nodes.idOf(path);
    if (named !== undefined && (files.isOpen(named) || this.#isOnlyRead(named))) nodes.retire(named);
    this.#awaited.set(path, this.#parts.clock.wallMs() + awaitedMs);
    const [oldest = path] = this.#awaited.rows.keys();
    if (this.#awaited.rows.size > awaitedMax) this.#awaited.delete(oldest);
  }

  #admit(path: Path, call: CallContext): Promise<void> {
    return call.retrying(() => {
      this.#parts.drafts.requireCapacity();
      return this.#parts.writer.checkWritable(path, call.signal);
    });
  }

  #opened(handle: number): OpenMode {
    const { drafts, metrics, directWrites } = this.#parts;
    const isWriter = drafts.handle(handle)?.isWriter === true;
    metrics.opened(isWriter ? "write" : "cached");
    return { handle, backingId: undefined, ...(isWriter && { writes: directWrites ? "direct" : "cached" }) };
  }

  /** An upload continues if its caller is killed. */
  #publish(draft: Draft, call: CallContext, handle?: number): Promise<void> {
    if (handle !== undefined) this.#parts.drafts.notePublish(handle);
    return untilAborted(this.#parts.drafts.publish(draft), call.signal);
  }

  /** Without a handle, it opens, truncates and publishes the file. */
  async #truncate(request: Request<"setattr">, sizeBytes: number, call: CallContext): Promise<void> {
    const { drafts } = this.#parts;
    if (request.handle !== undefined) return drafts.get(request.node).resize(sizeBytes, authorsOfChange(request), call);
    const handle = await this.#openDraft<never>(request, "write", call, () => Promise.reject(new FuseError("EBADF")));
    try {
      const draft = drafts.get(request.node);
      await draft.resize(sizeBytes, [], call);
      await this.#publish(draft, call);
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
        if (isLocal && (changes.mode ?? changes.uid ?? changes.gid) !== undefined)
          draft?.update({ keepsAccess: false });
        if (isLocal) draft?.addAuthors(authorsOfOpen({ pid }));
      });
    };
    await drafts.locks.change("entry", () => [reads.nodes.get(node).path], change);
  }
}

function truncatedBy({ truncates = false }: Caller): Pick<DraftHandle, "truncated"> {
  return truncates ? { truncated: "idle" } : {};
}
