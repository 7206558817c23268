/**
 * The namespace: the deterministic state machine that the journal drives (`apply`, `digest`, `writeCheckpoint`, `reset`) and the
 * master reads. The same log gives the same state, results and digest on every master, whenever each flushes or restarts.
 *
 * Applying is synchronous and in memory; the store follows in the background (flusher.ts). What is applied but not
 * flushed when the process dies is applied again from the log, so `applied` at start is that of the last flush.
 */

import { HeadpondError } from "../base/errors.ts";
import type { FileDescriptor, FileStatus, MountInfo } from "../base/file.ts";
import {
  type FileVersionId,
  fileVersionId,
  type InodeId,
  type MountId,
  parseFileVersionId,
  type SessionId,
} from "../base/ids.ts";
import { baseName, isWithin, joinPath, lastSlash, type Path, parentPath, rootPath } from "../base/path.ts";
import { quote } from "../base/quote.ts";
import { MiB } from "../base/units.ts";
import { type ApplyObserver, applyPayload } from "./apply/apply.ts";
import type { ArchiveBacklog } from "./archive-backlog.ts";
import type { CommandResult, RevisionFile } from "./command.ts";
import { type ContentName, namedContents, namesOf } from "./content-names.ts";
import { idOf, type KnownContent, type Repository } from "./contents.ts";
import { describeAtPath, describeFiles, describeKept, describeUnarchived, descriptorOf, statusOf } from "./describe.ts";
import { Documents, type Revision } from "./documents.ts";
import { hasSettings, wasCreated } from "./explicit-directories.ts";
import { featureLevelMax } from "./feature-level.ts";
import { Flusher, type FlushLimits, flushLimitsDefault } from "./flusher.ts";
import type { Inode } from "./inode.ts";
import { keyNumber, requestIdPrefix, textKey, ttlPrefix } from "./keys.ts";
import { Ledger } from "./ledger.ts";
import type { Policy } from "./policy.ts";
import type { Intent, MountRow } from "./registry.ts";
import type { StagedWrite } from "./staged-writes.ts";
import { describeHeader, headerKey, State } from "./state.ts";
import { type FileChecksum, rowsTable, type Store } from "./store/store.ts";
import { Tree } from "./tree.ts";

export type NamespaceLimits = {
  /** Clean inodes kept in memory, about 450 bytes each. */
  readonly cachedInodesMax: number;
  /** Names cached to avoid store lookups, 8 to 16 bytes each. */
  readonly cachedNamesMax: number;
  /** Rows of inodes outside the heap: those that wait for their flush, and those read or made last. */
  readonly cachedRowsBytesMax: number;
  /** Resolved paths of directories. */
  readonly cachedDirectoriesMax: number;
  readonly flush: FlushLimits;
};

export const namespaceLimitsDefault: NamespaceLimits = {
  cachedInodesMax: 200_000,
  cachedNamesMax: 2 ** 21,
  cachedRowsBytesMax: 256 * MiB,
  cachedDirectoriesMax: 50_000,
  flush: flushLimitsDefault,
};

export const listPageMax = 10_000;

export type NamespaceOptions = {
  readonly store: Store;
  readonly limits?: Partial<NamespaceLimits>;
  /** False: nothing is flushed unless `flush()` is called (simulations). */
  readonly backgroundFlush?: boolean;
  /** The highest supported feature level: that of this release, or of an older one that a test simulates. */
  readonly featureLevelMax?: number;
};

/** One committed command, as the journal hands it over. An empty payload is a no-op. */
type Entry = { readonly index: number; readonly term: number; readonly payload: Uint8Array };

export type ListOptions = { readonly afterName?: string | undefined; readonly limit: number };

export type Counters = {
  /** Includes the files of removed trees that are not reclaimed yet. */
  readonly files: number;
  readonly directories: number;
  readonly sizeBytes: number;
  readonly sessions: number;
  readonly openIntents: number;
  readonly requestIds: number;
};

export class Namespace {
  readonly #store: Store;
  readonly #limits: NamespaceLimits;
  readonly #backgroundFlush: boolean;
  readonly #featureLevelMax: number;
  #state: State;
  #tree: Tree;
  #flusher: Flusher;
  #documents: Documents;
  #observer: ApplyObserver | undefined;
  #onReset: () => void = () => {};
  #isResetting = false;

  /** Throws `corrupt` or `unsupported` when the store's rows cannot be read. */
  constructor(options: NamespaceOptions) {
    this.#store = options.store;
    this.#limits = { ...namespaceLimitsDefault, ...options.limits };
    this.#backgroundFlush = options.backgroundFlush ?? true;
    this.#featureLevelMax = options.featureLevelMax ?? featureLevelMax;
    this.#state = new State(this.#store, this.#limits, this.#featureLevelMax);
    this.#tree = new Tree(this.#state, this.#limits.cachedDirectoriesMax);
    this.#documents = new Documents(this.#state.rows);
    this.#flusher = this.#makeFlusher();
  }

  // The state machine interface, which the journal drives.

  get applied(): { readonly index: number; readonly term: number } {
    return { index: this.#state.header.appliedIndex, term: this.#state.header.appliedTerm };
  }

  apply(entries: readonly Entry[]): CommandResult[] {
    const results: CommandResult[] = [];
    const { header, inodes } = this.#state;
    const observer = this.#observer;
    for (const entry of entries) {
      if (entry.index !== header.appliedIndex + 1) {
        throw new HeadpondError("internal", `entry ${entry.index} cannot be applied behind ${header.appliedIndex}`);
      }
      results.push(entry.payload.length === 0 ? noOp : applyPayload(this.#tree, entry.payload, observer));
      header.appliedIndex = entry.index;
      header.appliedTerm = entry.term;
      inodes.trim();
    }
    this.#flusher.changed();
    return results;
  }

  /** Digest of the whole state as of `applied`, in 16 hexadecimal digits. */
  digest(): string {
    return this.#state.digest();
  }

  /**
   * Flushes, then copies the store while applies continue. Returns the copy's index, which is at least the applied
   * index at the call.
   */
  async writeCheckpoint(
    path: string,
    signal?: AbortSignal,
  ): Promise<{
    readonly index: number;
    readonly term: number;
    readonly digest: string;
    readonly sum?: FileChecksum;
  }> {
    await this.#flusher.flush();
    const sum = await this.#store.backup(path, signal);
    // Another flush may have happened meanwhile, so read the index from the copy.
    const header = await this.#store.peek(path, rowsTable, headerKey);
    if (header === undefined) throw new HeadpondError("corrupt", `the checkpoint ${path} has no header`);
    return { ...describeHeader(header), ...(sum === undefined ? {} : { sum }) };
  }

  /** Nothing else may be called until it resolves. */
  async reset(path: string | undefined): Promise<void> {
    const { mountChanges } = this;
    this.#isResetting = true;
    try {
      await this.#flusher.close();
      await this.#store.replace(path);
    } finally {
      this.#isResetting = false;
    }
    this.#state = new State(this.#store, this.#limits, this.#featureLevelMax);
    this.#tree = new Tree(this.#state, this.#limits.cachedDirectoriesMax);
    this.#tree.registry.mountChanges = mountChanges + 1;
    this.#documents = new Documents(this.#state.rows);
    this.#flusher = this.#makeFlusher();
    this.#onReset();
  }

  /** The store may be closed meanwhile. */
  get isResetting(): boolean {
    return this.#isResetting;
  }

  /** Sets the single observer, which is notified of every executed command and when the state is replaced. */
  observe(observer: ApplyObserver & { reset(): void }): void {
    this.#observer = observer;
    this.#onReset = () => observer.reset();
  }

  /** The fraction of the memory for unflushed changes that is in use. At 1, await `drained()` before proposing more. */
  get pressure(): number {
    return this.#flusher.pressure;
  }

  drained(): Promise<void> {
    return this.#flusher.drained();
  }

  /** A promise to await before applying more, or undefined. Rejects when the store cannot be written. */
  backPressure(): Promise<void> | undefined {
    return this.pressure >= 1 ? this.drained() : undefined;
  }

  /** Resolves when everything applied at the call is in the store. A power failure may still damage it there. */
  writeBack(): Promise<void> {
    return this.#flusher.flush();
  }

  /** Like `writeBack`, but also durable, as long as nothing more is applied. */
  async flush(): Promise<void> {
    await this.#flusher.flush();
    await this.#store.sync();
  }

  /** The error with which the store currently refuses writes, if any. */
  get flushError(): unknown {
    return this.#flusher.error;
  }

  /** Flushes and closes the store. */
  async close(): Promise<void> {
    try {
      await this.#flusher.flush();
    } finally {
      await this.#flusher.close();
      await this.#store.close();
    }
  }

  /** Ends without a flush, as a killed process would. */
  async abandon(): Promise<void> {
    await this.#flusher.close();
  }

  // The read interface for the master.

  /** Counts applied commands: `listingBeganVersion` of a sync. */
  get version(): number {
    return this.#state.header.version;
  }

  /** The state's clock. */
  get nowMs(): number {
    return this.#state.header.nowMs;
  }

  /** No inode has had this id or a higher one yet. */
  get nextInodeId(): number {
    return this.#state.header.nextInodeId;
  }

  /** The cluster that last applied `skip-ids`. */
  get restoredAs(): string | undefined {
    return this.#state.header.restore?.clusterId;
  }

  get featureLevel(): number {
    return this.#state.header.featureLevel;
  }

  /** `cachedBytes` is 0, because the state does not track cached data. Throws `not-found`, `not-a-directory`. */
  stat(path: Path): FileStatus {
    const status = this.find(path);
    if (status !== undefined) return status;
    const { code, message } = this.#tree.missing(path).error;
    throw new HeadpondError(code, message);
  }

  /** Like `stat`, but undefined for a missing path. */
  find(path: Path): FileStatus | undefined {
    const inode = this.#tree.peek(path);
    const status = inode === undefined ? undefined : statusOf(this.#tree, inode, path);
    this.#state.inodes.trim();
    return status;
  }

  /** The paths at and above this one that are pinned themselves. */
  pinsOver(path: Path): Path[] {
    const pins: Path[] = [];
    for (let at: Path | undefined = path; at !== undefined; at = parentPath(at))
      if (this.#tree.peek(at)?.pinned === true) pins.push(at);
    this.#state.inodes.trim();
    return pins;
  }

  /** Whether the path is a directory that was created explicitly or has settings. */
  isExplicit(path: Path): boolean {
    const inode = this.#tree.peek(path);
    return inode?.isDirectory === true && (wasCreated(inode) || hasSettings(inode));
  }

  /** The nearest directory between `path` and `top` that has settings, unless a created one is nearer. */
  configuredAbove(path: Path, top: Path): { readonly path: Path; readonly inodeId: InodeId } | undefined {
    for (let at = parentPath(path); at !== undefined && at.length > top.length; at = parentPath(at)) {
      const inode = this.#tree.peek(at);
      if (inode === undefined || wasCreated(inode)) break;
      if (hasSettings(inode)) return { path: at, inodeId: inode.id };
    }
    return undefined;
  }

  /** Looks up an inode by id. Undefined if it was removed, or is in a removed tree. */
  get(inodeId: InodeId): FileStatus | undefined {
    const inode = this.#state.inodes.get(inodeId);
    const path = inode === undefined ? undefined : this.#tree.pathOf(inode);
    return inode === undefined || path === undefined ? undefined : statusOf(this.#tree, inode, path);
  }

  /** Whether a version that no file has yet may still be committed or completed. */
  mayComplete(inodeId: InodeId, contentVersion: number): boolean {
    const write = this.#tree.writes.get(fileVersionId(inodeId, contentVersion));
    if (write !== undefined) return write.state !== "aborted";
    const inode = this.#state.inodes.get(inodeId);
    if (inode === undefined) return false;
    return inode.contentVersionPending === contentVersion || contentVersion > inode.contentVersionIssued;
  }

  stagedWrite(id: FileVersionId): StagedWrite | undefined {
    return this.#tree.writes.get(id);
  }

  stagedWrites(): readonly StagedWrite[] {
    return this.#tree.writes.all();
  }

  get archives(): Pick<ArchiveBacklog, "isEmpty" | "of" | "copyOf" | "superseded"> {
    return this.#tree.archives;
  }

  /** Where a version is being written, and the replica target that applies there. Undefined: its write has ended. */
  writeTarget(id: FileVersionId): Pick<FileStatus, "path" | "replicas"> | undefined {
    const write = this.#tree.writes.get(id);
    if (write === undefined) return this.get(parseFileVersionId(id).inodeId);
    if (write.state === "aborted") return undefined;
    let nearest: FileStatus | undefined;
    for (let at: Path | undefined = write.path; at !== undefined && nearest === undefined; at = parentPath(at)) {
      nearest = this.find(at);
    }
    return { path: write.path, ...(nearest?.replicas === undefined ? {} : { replicas: nearest.replicas }) };
  }

  /** When a directory was last listed completely by metadata sync; 0: never. */
  syncedMs(inodeId: InodeId): number {
    return this.#state.inodes.get(inodeId)?.syncedMs ?? 0;
  }

  /** A page of children, in the order of their bytes; one shorter than `limit` is the last. Throws as `stat`. */
  list(path: Path, options: ListOptions): FileStatus[] {
    const inode = this.#tree.resolve(path);
    if (inode === undefined) this.stat(path);
    if (inode === undefined || !inode.isDirectory)
      throw new HeadpondError("not-a-directory", `${quote(path)} is a file`);
    return this.#page(inode, path, options);
  }

  /**
   * Yields all children in pages, like `list`. It stays on the directory that is at `path` now, even if its mount
   * switches to another root. Throws `not-found` if that directory is removed.
   */
  *children(path: Path, { afterName, limit }: ListOptions): Generator<FileStatus[], void> {
    const id = this.#tree.resolve(path)?.id ?? 0;
    let page = this.list(path, { limit, afterName });
    for (;;) {
      yield page;
      const last = page.at(-1);
      if (last === undefined || page.length < Math.min(limit, listPageMax)) return;
      const next = this.#pageOf(id, path, { limit, afterName: baseName(last.path) });
      if (next === undefined) throw new HeadpondError("not-found", `${quote(path)} was removed while it was listed`);
      page = next;
    }
  }

  /**
   * Yields everything below `path`, depth first, parents before children, in pages of at most `limit`. The tree may
   * change between pages: unchanged entries appear once, and added or removed ones may or may not appear. All entries
   * of a mount with a moving root come from one root.
   */
  *walk(path: Path, limit: number): Generator<FileStatus[], void> {
    const open: { path: Path; id: number; rows: FileStatus[]; next: number; ended: boolean }[] = [];
    const first = this.#tree.directory(path);
    // Walk the roots that the mounts have now, even if they move meanwhile.
    const rooted = this.#tree.registry.mountsWithin(path).filter(({ root }) => root !== undefined);
    const roots = new Map(rooted.map((mount) => [mount.path, mount.inodeId]));
    if (first !== undefined) open.push({ path, id: first.id, rows: [], next: 0, ended: false });
    let page: FileStatus[] = [];
    while (open.length > 0) {
      const at = open[open.length - 1] as (typeof open)[number];
      const row = at.rows[at.next++];
      if (row !== undefined) {
        page.push(row);
        if (row.kind === "directory") {
          const id = roots.get(row.path) ?? row.inodeId;
          open.push({ path: row.path, id, rows: [], next: 0, ended: false });
        }
        if (page.length >= limit) {
          yield page;
          page = [];
        }
        continue;
      }
      const last = at.rows[at.rows.length - 1];
      const options = { limit, afterName: last && baseName(last.path) };
      const rows = at.ended ? undefined : this.#pageOf(at.id, at.path, options);
      if (rows === undefined) {
        open.pop();
        continue;
      }
      at.rows = rows;
      at.next = 0;
      at.ended = at.rows.length < Math.min(limit, listPageMax);
    }
    if (page.length > 0) yield page;
  }

  /** Throws `invalid` for malformed ids, `not-found` for versions that neither the tree nor a kept revision names. */
  describe(version: FileVersionId): FileDescriptor {
    const descriptor = this.current(version) ?? this.places(version, 1)[0];
    if (descriptor === undefined)
      throw new HeadpondError("not-found", `no file version ${version}: it was replaced or removed`);
    return descriptor;
  }

  /** Like `describe`, but only if a file currently has this content. `pinned` is set if any such file is pinned. */
  current(version: FileVersionId): FileDescriptor | undefined {
    const [first, ...others] = describeFiles(this.#tree, parseFileVersionId(version));
    if (first !== undefined && others.some(({ pinned }) => pinned)) first.pinned = true;
    return first;
  }

  /** Like `current`, but only a file whose path a load would fetch this content for. */
  loadable(version: FileVersionId): FileDescriptor | undefined {
    return describeAtPath(this.#tree, parseFileVersionId(version));
  }

  /** The file at `path`, if it has this content. Unlike `places`, it finds any of a content's names. */
  currentAt(version: FileVersionId, path: Path): FileDescriptor | undefined {
    const status = this.find(path);
    const file = status && this.describeStatus(status);
    if (file?.id === version) return file;
    return describeFiles(this.#tree, parseFileVersionId(version)).find((each) => each.path === path);
  }

  /**
   * Up to `limit` locations of a content: the files that have it, then a retained revision or an archive backlog.
   * Throws `invalid`.
   */
  places(version: FileVersionId, limit: number): FileDescriptor[] {
    const content = parseFileVersionId(version);
    const files = describeFiles(this.#tree, content);
    const kept =
      describeKept(this.#tree, content) ?? (files.length > 0 ? undefined : describeUnarchived(this.#tree, content));
    return [...files, ...(kept === undefined ? [] : [kept])].slice(0, limit);
  }

  /** Whether files, kept revisions or archive backlogs name their bytes by this id. It may be that of a file whose bytes are cached under another one's now. */
  isUsed(version: FileVersionId): boolean {
    const content = parseFileVersionId(version);
    for (const inode of this.#tree.contents.names(content)) {
      const { inodeId, contentVersion } = idOf(inode);
      const isSame = inodeId === content.inodeId && contentVersion === content.contentVersion;
      if (isSame && this.#tree.placeOf(inode) !== undefined) return true;
    }
    return describeKept(this.#tree, content) !== undefined || this.#tree.archives.copyOf(version) !== undefined;
  }

  /** This and the next: see content-names.ts. */
  namesOf(id: FileVersionId, isExact = false): Generator<ContentName> {
    return namesOf(this.#tree, id, isExact);
  }

  namedContents(): Generator<FileVersionId | undefined> {
    return namedContents(this.#tree);
  }

  /** The contents that have a name at or below `path`, in a file or in a revision. Some may be repeated. */
  *contentsWithin(path: Path): Generator<FileVersionId | undefined> {
    const idOfFile = (file: FileStatus) => file.cachedAs ?? fileVersionId(file.inodeId, file.contentVersion);
    const idOfRetained = (file: RevisionFile) => fileVersionId(file.inodeId, file.contentVersion);
    yield* this.retainedAround(path).map(idOfRetained);
    const top = this.find(path);
    if (top?.kind === "file") yield idOfFile(top);
    for (const page of this.walk(path, listPageMax)) {
      for (const status of page) {
        if (status.kind === "file") yield idOfFile(status);
        else yield* [undefined, ...this.revisions(status.inodeId).flatMap(({ files }) => files.map(idOfRetained))];
      }
    }
  }

  /** The files at or below `path` in the revisions of that directory and its ancestors, with their whole paths. */
  retainedAround(path: Path): RevisionFile[] {
    const found: RevisionFile[] = [];
    for (let at: Path | undefined = path; at !== undefined; at = parentPath(at)) {
      const directory = this.#tree.directory(at);
      for (const { files } of directory === undefined ? [] : this.revisions(directory.id))
        for (const file of files) found.push({ ...file, path: joinPath(at, file.path) });
    }
    return found.filter((file) => isWithin(file.path as Path, path));
  }

  /** The team that wrote the current content of a `workers://` file, if that is known. */
  writerOf(inodeId: InodeId): string | undefined {
    return this.#state.inodes.get(inodeId)?.writer || undefined;
  }

  /** Contents of the same digest and size, by repository: they may be cached under several ids. */
  contentsLike({ digest, sizeBytes }: Pick<FileDescriptor, "digest" | "sizeBytes">): KnownContent[] {
    return digest === undefined ? [] : this.#tree.contents.known(digest, sizeBytes);
  }

  /** Like `contentsLike`, at a bounded cost: those of the file's own repository, and of up to `limit` others. */
  someContentsLike(file: FileDescriptor, limit: number): KnownContent[] {
    const { digest, sizeBytes } = file;
    return digest === undefined ? [] : this.#tree.contents.known(digest, sizeBytes, limit, this.repositoryOf(file));
  }

  /** The repository of a descriptor's file; undefined if its path no longer has a file. */
  repositoryOf({ path }: Pick<FileDescriptor, "path">): Repository | undefined {
    const inode = this.#tree.resolve(path);
    return inode === undefined || inode.isDirectory ? undefined : this.#tree.contents.repositoryOf(inode);
  }

  /**
   * Paths of the topmost inodes that have a replica target. The first call scans the store, and calls `pause` to let
   * other work run.
   */
  async replicaRoots(pause: () => Promise<void>): Promise<Path[]> {
    while (!this.#state.replicaTargets.search()) await pause();
    const { inodes, replicaTargets } = this.#state;
    const paths = new Set<Path>();
    for (const id of replicaTargets.ids) {
      const inode = inodes.get(id);
      const path = inode === undefined || inode.replicasMax === 0 ? undefined : this.#tree.pathOf(inode);
      if (path === undefined) replicaTargets.forget(id);
      else paths.add(path);
    }
    return [...paths].filter((path) => !isBelowAny(path, paths));
  }

  /** The egress ledger. */
  get ledger(): Ledger {
    return new Ledger(this.#state.rows);
  }

  /** The access policy; a new object after each change. */
  get policy(): Policy {
    return this.#tree.policies.current;
  }

  /** Changes when a mount does, or the state is replaced. */
  get mountChanges(): number {
    return this.#tree.registry.mountChanges;
  }

  get mountCount(): number {
    return this.#tree.registry.mountCount;
  }

  mounts(): MountInfo[] {
    return this.#tree.registry.mounts().map(withoutSecrets);
  }

  /** The innermost mount that holds `path`, whether or not it exists. */
  mountOf(path: Path): MountInfo | undefined {
    const mount = this.#tree.registry.mountHolding(path);
    return mount === undefined ? undefined : withoutSecrets(mount);
  }

  mountById(id: number): MountInfo | undefined {
    const mount = this.#tree.registry.mount(id);
    return mount === undefined ? undefined : withoutSecrets(mount);
  }

  /** The same array until a mount changes. */
  mountsWithSecrets(): readonly MountRow[] {
    return this.#tree.registry.mounts();
  }

  /** The mounts at or below `path`, with their secrets. */
  mountsWithin(path: Path): MountRow[] {
    return this.#tree.registry.mountsWithin(path);
  }

  /** Includes the secret values: for opening the under store, never for a response. */
  mountWithSecrets(id: number): MountRow | undefined {
    return this.#tree.registry.mount(id);
  }

  /** For a new leader to drive again, oldest first. */
  openIntents(): readonly Intent[] {
    return this.#tree.registry.intents();
  }

  /** Whether an intent holds `path` or a directory above it. */
  isChanging(path: Path): boolean {
    return this.#tree.registry.intentAbove(path) !== undefined;
  }

  /** The intent that holds `path` or a directory above it. */
  intentAbove(path: Path): Intent | undefined {
    return this.#tree.registry.intentAbove(path);
  }

  intent(id: number): Intent | undefined {
    return this.#tree.registry.intent(id);
  }

  hasSession(id: SessionId): boolean {
    return this.#state.sessions.get(id) !== undefined;
  }

  /** The name under which a session was opened. */
  clientOf(id: SessionId): string | undefined {
    return this.#state.sessions.get(id)?.client;
  }

  hasRequestId(id: string): boolean {
    return this.#state.rows.get(textKey(requestIdPrefix, id)) !== undefined;
  }

  sessions(): { id: number; client: string; timeoutMs: number; openedMs: number; lastSeenMs: number }[] {
    return this.#state.sessions
      .all()
      .map(({ id, client, timeoutMs, openedMs, lastSeenMs }) => ({ id, client, timeoutMs, openedMs, lastSeenMs }));
  }

  /** A directory's retained revisions, oldest first. */
  revisions(directoryId: InodeId): Revision[] {
    return this.#documents.revisions(this.#tree.registry.revisionsId(directoryId));
  }

  /** Whether a directory below a mount's previous root had any known entries. */
  wasKnown(mountId: MountId, relative: string): boolean {
    const last = this.#tree.registry.pastRootsOf(mountId).at(-1);
    let at = last === undefined ? undefined : this.#state.inodes.get(last.inodeId);
    for (const name of relative === "" ? [] : relative.split("/")) {
      at = at?.isDirectory === true ? this.#state.inodes.child(at, name) : undefined;
    }
    return at !== undefined && at.childCount > 0;
  }

  get documents(): Documents {
    return this.#documents;
  }

  /** The number of TTLs that are due at `nowMs`, up to `limit`. Tells whether an `expire-ttl` is worth proposing. */
  dueTtl(limit: number, nowMs: number): number {
    return this.#state.rows.list(ttlPrefix, limit).filter(({ key }) => keyNumber(key, 0) <= nowMs).length;
  }

  /** Every TTL that is set, as inode ids with their deadlines. */
  ttls(): { readonly inodeId: InodeId; readonly expiresMs: number }[] {
    const rows = this.#state.rows.list(ttlPrefix, Number.POSITIVE_INFINITY);
    return rows.map(({ key }) => ({ inodeId: keyNumber(key, 1) as InodeId, expiresMs: keyNumber(key, 0) }));
  }

  get counters(): Counters {
    const { fileCount, directoryCount, sizeBytes, requestIdCount } = this.#state.header;
    return {
      files: fileCount,
      directories: directoryCount,
      sizeBytes,
      sessions: this.#state.sessions.size,
      openIntents: this.#tree.registry.intentCount,
      requestIds: requestIdCount,
    };
  }

  /** For metrics. Misses are reads of the store; `rowBytes` is what `cachedRowsBytesMax` limits. */
  get cache(): {
    hits: number;
    misses: number;
    inodes: number;
    rowBytes: number;
    unflushedRows: number;
    flushes: number;
    flushedRows: number;
  } {
    const { inodes } = this.#state;
    return {
      hits: inodes.hits,
      misses: inodes.misses,
      ...inodes.memory,
      unflushedRows: this.#state.dirtyCount,
      flushes: this.#flusher.flushes,
      flushedRows: this.#flusher.flushedRows,
    };
  }

  /** The descriptor of a file whose status is known, located below the root that the status came from. */
  describeStatus(status: FileStatus): FileDescriptor | undefined {
    const inode = this.#state.inodes.get(status.inodeId);
    const place = inode === undefined ? undefined : this.#tree.placeOf(inode);
    return place === undefined ? undefined : descriptorOf(status, place.mount);
  }

  /** A page of the directory that is at `path`, or was until its mount's root moved; else undefined. */
  #pageOf(id: number, path: Path, options: ListOptions): FileStatus[] | undefined {
    const directory = this.#state.inodes.get(id);
    if (directory === undefined) return undefined;
    const at = this.#tree.pathOf(directory) ?? this.#tree.placeOf(directory)?.path;
    return at === path ? this.#page(directory, path, options) : undefined;
  }

  #page(directory: Inode, path: Path, options: ListOptions): FileStatus[] {
    const { inodes } = this.#state;
    const statuses: FileStatus[] = [];
    for (const { name, inodeId } of inodes.list(directory, options.afterName, Math.min(options.limit, listPageMax))) {
      const inode = inodes.get(inodeId);
      if (inode !== undefined) statuses.push(statusOf(this.#tree, inode, joinPath(path, name)));
    }
    inodes.trim();
    return statuses;
  }

  #makeFlusher(): Flusher {
    return new Flusher({ state: this.#state, limits: this.#limits.flush, background: this.#backgroundFlush });
  }
}

const noOp: CommandResult = Object.freeze({ ok: true, none: true });

function withoutSecrets(mount: MountRow): MountInfo {
  const { id, path, uri, readOnly, root } = mount;
  const options = Object.fromEntries(
    Object.entries(mount.options).filter(([key]) => !mount.secretOptions.includes(key)),
  );
  const secrets = mount.secretOptions.length === 0 ? {} : { secretOptions: [...mount.secretOptions] };
  return { id, path, uri, readOnly, options, ...secrets, ...(root === undefined ? {} : { root }) };
}

/** Whether a directory above `path` is among `paths`. */
function isBelowAny(path: Path, paths: ReadonlySet<Path>): boolean {
  if (path !== rootPath && paths.has(rootPath)) return true;
  for (let slash = lastSlash(path); slash > 0; slash = path.lastIndexOf("/", slash - 1)) {
    if (paths.has(path.slice(0, slash) as Path)) return true;
  }
  return false;
}
