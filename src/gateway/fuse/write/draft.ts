/**
 * A file that is open for writing, or closed and not yet published. It reads as its published content until the first
 * change copies that into a spool. All handles of its node share it, as they would share a file on a disk.
 *
 * Its row in the mount's state is updated before the spool is, and every change can be applied twice, so the next
 * server continues wherever this one is killed.
 */

import { defined } from "../../../base/defined.ts";
import { toHeadpondError } from "../../../base/errors.ts";
import { Mutex } from "../../../base/mutex.ts";
import type { Clock } from "../../../io/clock.ts";
import { errnoFor } from "../failures.ts";
import type { StateTables, Table } from "../mount-state.ts";
import type { Nodes } from "../nodes.ts";
import type { Content, ContentSource, OpenContent } from "../open-files.ts";
import { type Errno, FuseError, transferBytesMax } from "../protocol.ts";
import { replyHeaderBytes } from "../replies.ts";
import type { Answer, CallContext } from "../session.ts";
import { contentOf, type Entry, type Opened } from "../tree.ts";
import { withAuthors } from "./authors.ts";
import { type Base, type Condition, commitConditionOf, versionOf } from "./conditions.ts";
import type { EarlyUpload, EarlyUploadParts } from "./early-upload.ts";
import type { Published, Upload } from "./namespace-writer.ts";
import { Spool, type SpoolDirectory } from "./spool.ts";

export type DraftRow = {
  /** Where its bytes are. `empty` needs no file. */
  readonly bytes: Opened | "spool" | "empty";
  /** The state of its path when it began, or was last published. Absent in the spools of early releases. */
  readonly base?: Base;
  /** It was opened with O_TRUNC since then, or written through such a handle, so nothing of `base` is meant to stay. */
  readonly replaces?: boolean;
  /** No program here has set its mode or owner since then, so a publish keeps those that its path has. */
  readonly keepsAccess?: boolean;
  /** The cache may share the spool's file, so the next change must copy it first. */
  readonly isLinked?: boolean;
  /** It differs from the published content. */
  readonly isDirty: boolean;
  /** It was created here, and no attempt has been made to publish it. */
  readonly isNew: boolean;
  /** It was created with O_EXCL, and is not published yet. */
  readonly isExclusive: boolean;
  /** A program has set its time since the last change. */
  readonly isTimeSet: boolean;
  /** The processes that have created or changed it since it was published. Their close publishes it (authors.ts). */
  readonly authors: readonly string[];
  /** A change or a publish has failed. It is never published, unless it is truncated to nothing first. */
  readonly failure?: { readonly errno: Errno; readonly message: string } | undefined;
};

export type DraftParts = {
  readonly state: StateTables;
  readonly nodes: Nodes;
  readonly rows: Table<number, DraftRow>;
  readonly contents: ContentSource;
  readonly spools: SpoolDirectory;
  readonly clock: Clock;
  /** Undefined if the mount makes no early uploads. */
  readonly makeEarlyUpload: (
    node: number,
    parts: Pick<EarlyUploadParts, "spool" | "link" | "target">,
  ) => EarlyUpload | undefined;
};

/** A row with nothing to publish. */
export const settled = {
  isDirty: false,
  isNew: false,
  isExclusive: false,
  replaces: false,
  keepsAccess: true,
  authors: [],
};

export class Draft {
  readonly node: number;
  /** Open handles, and those of them that can write. */
  handleCount = 0;
  writerCount = 0;
  /** The kernel looks its name up before every open. Until the first lookup, it may still have the name cached. */
  isLookedUp = false;
  /** Changes of its bytes that this server has begun. */
  changeCount = 0;
  readonly #parts: DraftParts;
  /** Orders changes and publishes. Reads do not wait for it. */
  readonly #mutex = new Mutex();
  #row: DraftRow;
  #spool: Spool | undefined;
  /** Set if the spool began empty. */
  #early: EarlyUpload | undefined;
  #published: Content | undefined;
  #changedMs: number | undefined;

  constructor(parts: DraftParts, node: number, row: DraftRow) {
    this.#parts = parts;
    this.node = node;
    const { bytes, base = typeof bytes === "object" ? versionOf(bytes) : undefined } = row;
    this.#row = base === undefined ? row : { ...row, base };
  }

  get row(): DraftRow {
    return this.#row;
  }

  get sizeBytes(): number {
    const { bytes } = this.#row;
    return typeof bytes === "object"
      ? contentOf(bytes).sizeBytes
      : bytes === "empty"
        ? 0
        : (this.#spool?.sizeBytes ?? 0);
  }

  get entry(): Entry {
    const { entry } = this.#parts.nodes.get(this.node);
    const modifiedMs = this.#row.isDirty && !this.#row.isTimeSet ? this.#changedMs : undefined;
    return { ...entry, sizeBytes: this.sizeBytes, modifiedMs: modifiedMs ?? entry.modifiedMs };
  }

  /** Whether it has changes that can still be published. */
  get isPending(): boolean {
    const { isDirty, failure } = this.#row;
    return isDirty && failure === undefined && this.#parts.nodes.get(this.node).detached !== "removed";
  }

  /**
   * A file that was only created or truncated holds nothing that could be lost. It yields to a later write elsewhere, as
   * it would on a disk, where its open would have come first.
   */
  get condition(): Condition {
    const { base, replaces = false, isExclusive } = this.#row;
    if (isExclusive) return "exclusive";
    const isEmpty = this.sizeBytes === 0;
    if (base === undefined || (replaces && !isEmpty)) return "any";
    return { base, yields: isEmpty && (replaces || base === "absent") };
  }

  /** Whether this mount shows the draft at its path, regardless of what other writers publish there. */
  get takesPrecedence(): boolean {
    const { condition } = this;
    return typeof condition === "string" || (this.isPending && !condition.yields);
  }

  /** Lets its readers follow another writer. Its base stays, since its own writers have not seen those bytes. */
  get openContent(): OpenContent | undefined {
    const mayGrow = (): boolean =>
      this.handleCount > this.writerCount && !this.takesPrecedence && this.#row.failure === undefined;
    if (!mayGrow()) return undefined;
    const { bytes, base } = this.#row;
    const { sizeBytes, changeCount } = this;
    const grow: OpenContent["grow"] = (opened, then) =>
      this.exclusively(async () => {
        if (!mayGrow() || changeCount !== this.changeCount) return;
        this.#parts.state.atomically(() => {
          this.update({ ...settled, bytes: opened });
          then();
        });
        await this.#release()?.remove();
      });
    const opened = typeof bytes === "object" ? bytes : undefined;
    const older = typeof base === "object" ? base.content : undefined;
    return { owner: this, sizeBytes, opened, older, read: (...range) => this.read(...range), grow };
  }

  /** Opens the spool that an earlier server has left. */
  async resume(): Promise<void> {
    if (this.#row.bytes !== "spool") return;
    try {
      ({ spool: this.#spool, modifiedMs: this.#changedMs } = await Spool.resume(this.#parts.spools, `${this.node}`));
    } catch (error) {
      this.fail(error);
    }
  }

  update(changes: Partial<DraftRow>): void {
    const row = { ...this.#row, ...changes };
    this.#parts.rows.set(this.node, row);
    this.#row = row;
  }

  fail(error: unknown): void {
    this.#early?.abandon();
    if (this.#row.failure !== undefined) return;
    this.update({ failure: { errno: errnoFor(error), message: toHeadpondError(error).message } });
  }

  throwIfFailed(): void {
    const { failure } = this.#row;
    if (failure !== undefined) throw new FuseError(failure.errno, failure.message);
  }

  /**
   * Runs `task` after all earlier ones. If the call is aborted before that, it rejects at once, and `task` never runs.
   */
  exclusively<T>(task: () => Promise<T>, call?: Pick<CallContext, "signal">): Promise<T> {
    if (call === undefined || this.#mutex.isIdle) return this.#mutex.run(task);
    const { signal } = call;
    return new Promise((resolve, reject) => {
      const giveUp = (): void => reject(signal.reason as Error);
      if (signal.aborted) return giveUp();
      signal.addEventListener("abort", giveUp, { once: true });
      void this.#mutex.run(async () => {
        signal.removeEventListener("abort", giveUp);
        if (!signal.aborted) await task().then(resolve, reject);
      });
    });
  }

  async read(position: number, lengthBytes: number, call: CallContext): Promise<Answer> {
    const { bytes } = this.#row;
    if (typeof bytes === "object") return this.#content(bytes).read(position, lengthBytes, call);
    if (bytes === "spool" && this.#spool === undefined) this.throwIfFailed();
    const reply = Buffer.allocUnsafe(replyHeaderBytes + Math.max(0, Math.min(lengthBytes, this.sizeBytes - position)));
    const count = (await this.#spool?.read(reply.subarray(replyHeaderBytes), position)) ?? 0;
    return { reply: reply.subarray(0, replyHeaderBytes + count) };
  }

  /** `replaces` says whether the handle may replace what others have published (`DraftHandle.truncated`). */
  write(
    {
      bytes,
      position,
      replaces,
    }: { readonly bytes: Uint8Array; readonly position: number; readonly replaces: boolean },
    authors: readonly string[],
    call: CallContext,
  ): Promise<void> {
    return this.#change(call, async () => {
      // An appender does not inherit that right from an idle handle that has emptied the file.
      if (replaces !== (this.#row.replaces ?? false) && (replaces || this.sizeBytes === 0)) this.update({ replaces });
      const spool = await this.#edit(this.sizeBytes, authors, call);
      if (position !== spool.sizeBytes) this.#early?.abandon();
      await spool.write(bytes, position);
      this.#early?.noteGrowth();
    });
  }

  /** For O_TRUNC. `baseNow` is asked if changes that are discarded here have hidden those of other writers. */
  replace(authors: readonly string[], baseNow: () => Promise<Base>, call: CallContext): Promise<void> {
    return this.exclusively(async () => {
      const isHidden = this.takesPrecedence && !this.#row.isExclusive;
      await this.#clear(authors, { replaces: true, ...(isHidden && { base: await baseNow() }) });
    }, call);
  }

  resize(sizeBytes: number, authors: readonly string[], call: CallContext): Promise<void> {
    if (sizeBytes === 0) return this.exclusively(() => this.#clear(authors), call);
    return this.#change(call, async () => {
      const spool = await this.#edit(Math.min(sizeBytes, this.sizeBytes), authors, call);
      if (sizeBytes !== spool.sizeBytes) this.#early?.abandon();
      await spool.resize(sizeBytes);
    });
  }

  allocate(
    range: { position: number; lengthBytes: number; keepsSize: boolean; zeroes: boolean },
    authors: readonly string[],
    call: CallContext,
  ): Promise<void> {
    const allocate = async (): Promise<void> => {
      const spool = await this.#edit(this.sizeBytes, authors, call);
      const end = range.position + range.lengthBytes;
      const zeroedEnd = range.zeroes ? Math.min(end, spool.sizeBytes) : 0;
      const extendsFile = !range.keepsSize && end > spool.sizeBytes;
      if (extendsFile || range.zeroes) this.#early?.abandon();
      if (extendsFile) await spool.resize(end);
      else if (!range.zeroes) await spool.reserve(end);
      const zeros = Buffer.alloc(Math.max(0, Math.min(transferBytesMax, zeroedEnd - range.position)));
      for (let at = range.position; at < zeroedEnd; at += zeros.length)
        await spool.write(zeros.subarray(0, zeroedEnd - at), at);
    };
    // A refused reservation leaves the bytes as they were, and programs continue without it.
    return this.#change(call, allocate, { failsDraft: range.zeroes });
  }

  /** See `Content.preserve`. */
  async preserve(signal: AbortSignal): Promise<void> {
    // A draft that has ended meanwhile must not open its content again.
    if (this.handleCount > 0 && typeof this.#row.bytes === "object")
      await this.#content(this.#row.bytes).preserve(signal);
  }

  /** The close of one of these will publish it. */
  addAuthors(authors: readonly string[]): void {
    const all = withAuthors(this.#row.authors, authors);
    if (all !== this.#row.authors) this.update({ authors: all });
  }

  /** What to publish. Valid within `exclusively`. */
  upload(): Upload {
    const { sizeBytes, mode, uid, gid, modifiedMs } = this.entry;
    const attributes = {
      mode,
      ...defined({ uid, gid }),
      modifiedMs,
    };
    const spool = sizeBytes === 0 ? undefined : this.#spool;
    const bodyFile = spool && {
      pieces: () => spool.pieces(),
      link: (path: string) => this.#link(spool, path),
    };
    return { key: this.node, sizeBytes, bodyFile, early: this.#early, attributes, condition: this.condition };
  }

  markPublished({ entry, base }: Published): void {
    const { state, nodes } = this.#parts;
    const { ino } = this.entry;
    state.atomically(() => {
      nodes.update(this.node, { ...(entry ?? this.entry), ino });
      this.update({ ...settled, ...defined({ base }) });
      if (base === undefined) this.leavePath();
    });
  }

  /** Its path has other content now, which gets a new node. Its handles keep what they have. */
  leavePath(): void {
    const { nodes } = this.#parts;
    const { path } = nodes.get(this.node);
    if (nodes.idOf(path) === this.node) nodes.detach(path, "replaced");
  }

  /** Waits for the running task, and releases what this process holds. The spool stays for the next server. */
  async stop(): Promise<void> {
    this.#early?.abandon();
    await this.#mutex.drained();
    await this.#early?.stop();
    await this.#release()?.close();
  }

  /** Call within `exclusively`, after its row has been deleted. */
  async discard(): Promise<void> {
    await this.#release()?.remove();
  }

  #release(): Spool | undefined {
    const spool = this.#spool;
    this.#published?.close();
    this.#early?.abandon();
    this.#published = this.#spool = this.#early = undefined;
    return spool;
  }

  /** Called during a publish. */
  async #link(spool: Spool, path: string): Promise<void> {
    if (spool !== this.#spool) throw new FuseError("ESTALE");
    const { isLinked = false } = this.#row;
    this.update({ isLinked: true });
    try {
      await spool.link(path);
    } catch (error) {
      if (spool === this.#spool) this.update({ isLinked });
      throw error;
    }
  }

  #target(): ReturnType<EarlyUploadParts["target"]> {
    const { path, detached } = this.#parts.nodes.get(this.node);
    return detached === "removed" ? undefined : { path, ...commitConditionOf(this.condition) };
  }

  #change(call: CallContext, change: () => Promise<void>, { failsDraft = true } = {}): Promise<void> {
    return this.exclusively(async () => {
      this.throwIfFailed();
      try {
        await change();
      } catch (error) {
        // A writer that is killed, or a server that stops, has made no change.
        if (failsDraft && !call.signal.aborted) this.fail(error);
        throw error;
      }
    }, call);
  }

  async #clear(authors: readonly string[], changes?: Partial<DraftRow>): Promise<void> {
    this.#markChanged(authors, { ...changes, bytes: "empty", failure: undefined });
    await this.#release()?.remove();
  }

  /** Returns the spool, after copying the first `keptBytes` of the published content into it if it is new. */
  async #edit(keptBytes: number, authors: readonly string[], call: CallContext): Promise<Spool> {
    const { bytes } = this.#row;
    if (this.#spool !== undefined) {
      const { isLinked = false } = this.#row;
      if (isLinked) await this.#spool.detach(call.signal);
      this.#markChanged(authors, isLinked ? { isLinked: false } : undefined);
      return this.#spool;
    }
    const spool = await Spool.create(this.#parts.spools, `${this.node}`);
    try {
      await spool.reserve(keptBytes);
      for (let at = 0; at < keptBytes && typeof bytes === "object"; at += transferBytesMax) {
        call.signal.throwIfAborted();
        const { reply, after } = await this.#content(bytes).read(at, Math.min(transferBytesMax, keptBytes - at), call);
        await spool.write(reply.subarray(replyHeaderBytes), at).finally(() => after?.(true));
      }
      this.#markChanged(authors, { bytes: "spool", isLinked: false });
    } catch (error) {
      await spool.remove();
      throw error;
    }
    this.#release();
    if (keptBytes === 0) {
      const link = (path: string): Promise<void> => this.#link(spool, path);
      this.#early = this.#parts.makeEarlyUpload(this.node, { spool, link, target: () => this.#target() });
    }
    return (this.#spool = spool);
  }

  #markChanged(authors: readonly string[], changes?: Partial<DraftRow>): void {
    const { state, nodes, clock } = this.#parts;
    const modifiedMs = (this.#changedMs = clock.wallMs());
    this.changeCount++;
    if (changes !== undefined || !this.#row.isDirty || this.#row.isTimeSet) {
      state.atomically(() => {
        // The kernel's pages of this node no longer match any published content.
        nodes.update(this.node, { content: unpublishedContent(this.node), modifiedMs });
        this.update({ ...changes, isDirty: true, isTimeSet: false });
      });
    }
    this.addAuthors(authors);
  }

  #content(opened: Opened): Content {
    // No node: the read side must not renew this one, or fill its pages.
    return (this.#published ??= this.#parts.contents.open(opened, this.#parts.nodes.get(this.node).path, 0));
  }
}

/** A content id that no other node and no published file has. */
export function unpublishedContent(id: number): string {
  return `draft ${id}`;
}
