/**
 * What the Hub calls a commit: all files of a directory tree at one moment, named by a digest of their relative paths,
 * sizes and etags, so the same content has the same name for ever. Commits that were asked for are kept in the state for
 * a while, so that a reader who has resolved one can still open its files after the directory has moved on.
 */

import type { Revision } from "../../base/cluster.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { fileVersionId, type InodeId, type MountId } from "../../base/ids.ts";
import { joinPath, type Path, relativePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { Digest } from "../../io/hash/hash.ts";
import type { Logger } from "../../io/logger.ts";
import { revisionFilesMax, revisionsKeptMax } from "../../namespace/command.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { EventLog } from "../state/events.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { CachedContents } from "./cached-contents.ts";
import type { TreeFiles } from "./tree-files.ts";

type KeptRevision = ReturnType<Leadership["namespace"]["revisions"]>[number];

type Snapshot = {
  /** Of the last command that was applied before. */
  readonly index: number;
  readonly commit: string;
  readonly files: Revision["files"];
  /** How long it took to list the tree and to read it, at the worst. */
  readonly costMs: number;
  /** When the oldest listing of its directories was taken in (the state's time). */
  listedMs: number;
  isRecorded: boolean;
};

const cachedMax = 100;
/** A repository of more files has no commit: its list would not fit into a message. */
export const commitFilesMax = 150_000;
/**
 * All readers of a model begin at once. So that they do not keep its store busy with listings, one is new enough for a while: twice as long
 * as it took, and at most for so long.
 */
const coldAgeMs = 30_000;
const coldAgePerCost = 2;

export class Revisions {
  readonly #leadership: Leadership;
  readonly #files: TreeFiles;
  readonly #logger: Logger;
  readonly #blockSizeBytes: number;
  readonly #blockMap: BlockMap;
  readonly #events: EventLog;
  /** Valid while nothing changes below their paths. */
  readonly #cache = new Map<Path, Snapshot>();
  readonly #taking = new Map<Path, Promise<Snapshot>>();
  readonly #closing: AbortSignal;
  readonly #held: Pick<CachedContents, "has">;

  constructor(dependencies: {
    readonly leadership: Leadership;
    readonly files: TreeFiles;
    readonly logger: Logger;
    readonly blockMap: BlockMap;
    readonly blockSizeBytes: number;
    readonly events: EventLog;
    readonly held: Pick<CachedContents, "has">;
    /** Fires when the master closes. */
    readonly closing: AbortSignal;
  }) {
    this.#closing = dependencies.closing;
    this.#held = dependencies.held;
    this.#events = dependencies.events;
    this.#leadership = dependencies.leadership;
    this.#files = dependencies.files;
    this.#logger = dependencies.logger;
    this.#blockSizeBytes = dependencies.blockSizeBytes;
    this.#blockMap = dependencies.blockMap;
  }

  /**
   * `main` and `HEAD` are what is there now, as new as the mount promises. Throws `not-found` for a commit that is neither current nor
   * kept.
   */
  async find(path: Path, revision: string, signal: AbortSignal): Promise<Revision> {
    const askedMs = this.#leadership.proposer.nowMs();
    const status = await this.#leadership.statFresh(path);
    if (status.kind !== "directory")
      throw new HeadpondError("not-a-directory", `${path} is a file: it has no revisions`);
    const asksForNewest = revision === "main" || revision === "HEAD";
    let now = await this.#snapshot(path, signal);
    if (asksForNewest) {
      // What nobody holds has to come out of its store, which has only the newest content.
      const isHeld = now.files.every(({ file }) => this.#isHeld(file));
      const coldMs = isHeld ? Number.POSITIVE_INFINITY : Math.min(coldAgeMs, now.costMs * coldAgePerCost);
      const maxAgeMs = Math.min(coldMs, this.#files.maxAgeMs(path));
      if (askedMs - now.listedMs >= maxAgeMs) {
        const listedMs = await this.#files.follow(path, signal, { nowMs: askedMs, maxAgeMs });
        now = await this.#snapshot(path, signal);
        if (listedMs !== undefined) now.listedMs = Math.max(now.listedMs, listedMs);
      }
    }
    if (asksForNewest || revision === now.commit) {
      await this.#record(status.inodeId, now);
      return { path, commit: now.commit, current: true, files: now.files };
    }
    const kept = this.#leadership.namespace.revisions(status.inodeId).find(({ commit }) => commit === revision);
    if (kept === undefined) {
      throw new HeadpondError(
        "not-found",
        `${path} has no revision ${JSON.stringify(revision)}: its commit now is ${now.commit}`,
      );
    }
    const files = kept.files.map((file) => ({
      path: file.path,
      file: {
        id: fileVersionId(file.inodeId as InodeId, file.contentVersion),
        inodeId: file.inodeId,
        contentVersion: file.contentVersion,
        path: joinPath(path, file.path),
        sizeBytes: file.sizeBytes,
        blockSizeBytes: this.#blockSizeBytes,
        mountId: file.mountId,
        key: file.key,
        etag: file.etag,
        modifiedMs: file.modifiedMs,
        pinned: false,
        ...(file.digest === undefined ? {} : { digest: file.digest }),
      },
    }));
    return { path, commit: kept.commit, current: false, files };
  }

  /** Of an older commit that is still wanted: the state keeps the last ones of a directory only. */
  async renew(path: Path, commit: string): Promise<void> {
    const { namespace } = this.#leadership;
    const directory = namespace.find(path);
    const kept = directory === undefined ? [] : namespace.revisions(directory.inodeId);
    const at = kept.findLastIndex((revision) => revision.commit === commit);
    const revision = kept[at];
    if (directory === undefined || revision === undefined || kept.length - at <= revisionsKeptMax / 2) return;
    await this.#again(directory.inodeId, revision);
  }

  /** As the newest. */
  async #again(directoryInodeId: InodeId, { commit, files, metadata }: KeptRevision): Promise<void> {
    const { proposer } = this.#leadership;
    const fields = { directoryInodeId, commit, files, metadata, timeMs: proposer.nowMs() };
    await proposer.propose({ kind: "record-revision", ...fields });
  }

  /** One more makes the state forget the oldest: before that, those come again that policies and aliases hold on to. */
  async #saveHeld(directoryInodeId: InodeId): Promise<void> {
    const kept = this.#leadership.namespace.revisions(directoryInodeId);
    if (kept.length < revisionsKeptMax) return;
    const isHeld = ({ files }: KeptRevision): boolean =>
      files.every(({ inodeId, contentVersion }) => this.#held.has(fileVersionId(inodeId as InodeId, contentVersion)));
    const oldest = kept.findIndex((revision) => !isHeld(revision));
    for (const revision of kept.slice(0, Math.max(0, oldest))) await this.#again(directoryInodeId, revision);
  }

  /** Whether all of a commit can be read: workers have it, or it lies below a root of its store, where nothing changes. */
  isReadable({ current, files }: Revision): boolean {
    const isRooted = (id: MountId): boolean => this.#leadership.mountById(id)?.root !== undefined;
    return current || files.every(({ file }) => this.#isHeld(file) || isRooted(file.mountId as MountId));
  }

  #isHeld({ inodeId, contentVersion, sizeBytes }: FileDescriptor): boolean {
    return this.#blockMap.cachedBytes(inodeId, contentVersion, sizeBytes, this.#blockSizeBytes) === sizeBytes;
  }

  async #snapshot(path: Path, signal: AbortSignal): Promise<Snapshot> {
    for (;;) {
      const cached = this.#cache.get(path);
      if (cached !== undefined && this.#events.isUnchanged(path, cached.index)) return cached;
      const taking = this.#taking.get(path);
      if (taking === undefined) return untilAborted(this.#begin(path, cached), signal);
      // It may have passed by what has changed since it began: then it is taken anew.
      await untilAborted(
        taking.catch(() => {}),
        signal,
      );
    }
  }

  /** Goes on when nobody waits for it any more: whoever comes back finds it done. */
  #begin(path: Path, last: Snapshot | undefined): Promise<Snapshot> {
    const taking = this.#take(path, last).finally(() => this.#taking.delete(path));
    this.#taking.set(path, taking);
    return taking;
  }

  async #take(path: Path, last: Snapshot | undefined): Promise<Snapshot> {
    const { clock } = this.#leadership;
    const beganMs = clock.monotonicMs();
    const { files, index, listedMs } = await this.#files.collectListed(path, commitFilesMax, this.#closing);
    const relative = files.map((file) => ({ path: relativePath(file.path, path), file }));
    const commit = commitOf(relative, (id) => this.#leadership.mountById(id));
    const isRecorded = last?.isRecorded === true && last.commit === commit;
    const costMs = Math.max(last?.costMs ?? 0, clock.monotonicMs() - beganMs);
    const snapshot = { index, commit, files: relative, costMs, listedMs, isRecorded };
    this.#cache.delete(path);
    this.#cache.set(path, snapshot);
    if (this.#cache.size > cachedMax) {
      for (const oldest of this.#cache.keys()) {
        this.#cache.delete(oldest);
        break;
      }
    }
    return snapshot;
  }

  /** A commit of more files than the state keeps can be read as long as it is current. */
  async #record(directoryInodeId: InodeId, snapshot: Snapshot): Promise<void> {
    const { commit, files } = snapshot;
    const { namespace, proposer } = this.#leadership;
    if (snapshot.isRecorded || !this.#leadership.leads || files.length === 0 || files.length > revisionFilesMax) return;
    if (namespace.revisions(directoryInodeId).at(-1)?.commit === commit) {
      snapshot.isRecorded = true;
      return;
    }
    await this.#saveHeld(directoryInodeId);
    try {
      await proposer.propose({
        kind: "record-revision",
        directoryInodeId,
        commit,
        files: files.map(({ path, file }) => ({
          path,
          inodeId: file.inodeId,
          contentVersion: file.contentVersion,
          sizeBytes: file.sizeBytes,
          mountId: file.mountId,
          key: file.key,
          etag: file.etag,
          modifiedMs: file.modifiedMs,
          ...(file.digest === undefined ? {} : { digest: file.digest }),
        })),
        metadata: "{}",
        timeMs: proposer.nowMs(),
      });
    } catch (error) {
      if (!isHeadpondError(error, "invalid")) throw error;
      this.#logger.warn("a revision is too large to be kept", { commit, files: files.length });
    }
    snapshot.isRecorded = true;
  }
}

/**
 * Of files of the Hub the commit that it has given them: their keys name it. Of others SHA-1 over the sorted lines
 * `path NUL size NUL etag LF`.
 */
export function commitOf(
  files: readonly { readonly path: string; readonly file: FileDescriptor }[],
  mountOf: (id: MountId) => { readonly uri: string } | undefined,
): string {
  const named = hubCommitOf(files);
  if (named !== undefined && mountOf(files[0]?.file.mountId as MountId)?.uri.startsWith("hf://") === true) return named;
  const digest = new Digest("sha1");
  const lines = files.map(({ path, file }) => `${path}\0${file.sizeBytes}\0${file.etag}\n`).sort();
  for (const line of lines) digest.update(line);
  return digest.hex();
}

/** Undefined: they do not lie in one snapshot, each at its own place. */
function hubCommitOf(files: readonly { readonly path: string; readonly file: FileDescriptor }[]): string | undefined {
  const key = files[0]?.file.key ?? "";
  const commit = /(?:^|\/)snapshots\/([0-9a-f]{40}|[0-9a-f]{64})\//.exec(key)?.[1];
  if (commit === undefined) return undefined;
  const ending = `snapshots/${commit}/`;
  return files.every(({ path, file }) => file.key.endsWith(ending + path)) ? commit : undefined;
}
