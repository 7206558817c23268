/**
 * Hub-style commits of directory trees. A commit is all files of a tree at one moment, named as commits.ts says.
 * Requested commits are retained in the state for a while, so a reader can still open their files after the directory changes.
 */

import { present } from "../../base/assert.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { type InodeId, type MountId } from "../../base/ids.ts";
import type { Revision } from "../../base/models/model-status.ts";
import { missingShard } from "../../base/models/uploads.ts";
import { commitsOfVersion } from "../../base/models/version-identity.ts";
import { chooseWeights } from "../../base/models/weight-formats.ts";
import { joinPath, type Path, relativePath } from "../../base/path.ts";
import { isTagsDirectory } from "../../base/repository-mounts.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Logger } from "../../io/logger.ts";
import { type RevisionFile, revisionFilesMax, revisionsKeptMax } from "../../namespace/command.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { ClusterScopes } from "../sharing/cluster-scopes.ts";
import type { ChangedPaths } from "../state/changed-paths.ts";
import { commitOf } from "./commits.ts";
import { committedFile, committedFiles } from "./committed-files.ts";
import { type CommitMetadata, commitsOf, type EarlierCommits } from "./earlier-commits.ts";
import type { ModelFinder } from "./model-finder.ts";
import { listedContents, neededFiles, type VersionFiles } from "./needed-files.ts";
import type { RetainedVersions } from "./retained-versions.ts";
import type { TreeFiles } from "./tree-files.ts";
import type { UnchangedWeights } from "./unchanged-weights.ts";

type RetainedRevision = ReturnType<Leadership["namespace"]["revisions"]>[number];

type Snapshot = {
  /** Applied index when the snapshot began. */
  readonly index: number;
  readonly commit: string;
  readonly files: Revision["files"];
  readonly equivalents: Pick<Revision, "equivalents">;
  /** The longest time that listing and reading the tree has taken. */
  readonly costMs: number;
  /** Monotonic time until which readers wait for home to name the commit. 0 if it is final. */
  readonly provisionalUntilMs: number;
  /** Cluster time of the oldest directory listing. */
  listedMs: number;
  isRecorded: boolean;
};

const cachedMax = 100;
/** A repository with more files has no commit, because its file list would not fit into a message. */
export const commitFilesMax = 150_000;
/**
 * Readers of a model start together. To spare the store, a listing counts as fresh for twice its duration, up to this.
 */
const coldAgeMs = 30_000;
const coldAgePerCost = 2;
/** A site can list a new Hub commit just before home's state names it. Home never names a repository without weights. */
const homeCommitWaitMs = 5000;
const homeCommitPollMs = 50;

type RevisionsDependencies = {
  readonly leadership: Leadership;
  readonly files: TreeFiles;
  readonly logger: Logger;
  readonly earlier: EarlierCommits;
  readonly scopes: Pick<ClusterScopes, "mayJoin">;
  readonly unchanged: Pick<UnchangedWeights, "reuseRewritten">;
  readonly changes: Pick<ChangedPaths, "isUnchanged" | "contentsIndex">;
  readonly finder: Pick<ModelFinder, "isLongSeries">;
  readonly held: Pick<RetainedVersions, "has">;
  /** The commits of a directory that later ones are compared with. */
  readonly comparedIn: (path: Path) => readonly string[];
  readonly closing: AbortSignal;
};

export class Revisions {
  #replacedCount = 0;
  readonly #deps: RevisionsDependencies;
  /** An entry is valid until something changes below its path. */
  readonly #cache = new BoundedMap<Path, Snapshot>({ entriesMax: cachedMax });
  readonly #retaining = new SingleFlight<string, void>();
  readonly #taking = new SingleFlight<Path, Snapshot>();

  constructor(dependencies: RevisionsDependencies) {
    this.#deps = dependencies;
  }

  /** Changes when the files of any retained commit may have got other content ids. */
  get idsTag(): string {
    return `${this.#replacedCount} ${this.#deps.changes.contentsIndex}`;
  }

  /**
   * `main` and `HEAD` resolve to the current content, as fresh as the mount's sync policy requires. Throws `not-found`
   * for a commit that is neither current nor retained. With `isReader`, a commit that the caller already knows is
   * retained in the background: the export at the end of a start must not wait for a sync.
   */
  async find(path: Path, revision: string, signal: AbortSignal, { isReader = false } = {}): Promise<Revision> {
    const { leadership } = this.#deps;
    const askedMs = leadership.proposer.nowMs();
    const status = await leadership.statFresh(path);
    if (status.kind !== "directory")
      throw new HeadpondError("not-a-directory", `${path} is a file: it has no revisions`);
    const asksForNewest = revision === "main" || revision === "HEAD";
    const isRetained = (): boolean =>
      leadership.namespace.revisions(status.inodeId).some(({ commit }) => commit === revision);
    // A snapshot would list every version in the store.
    if (
      isTagsDirectory(path, leadership.mountOf(path)) ||
      (!asksForNewest && !isRetained() && (await this.#isLongSeries(path, status.inodeId, signal)))
    ) {
      throw new HeadpondError(
        "not-found",
        `${path} has no revision ${JSON.stringify(revision)}: see headpond models versions`,
      );
    }
    let now = await this.#snapshot(path, signal);
    if (asksForNewest) {
      // Uncached files must come from the under store, which has only the newest content.
      const isHeld = now.files.every(({ file }) => this.#deps.files.isCached(file));
      const coldMs = isHeld ? Number.POSITIVE_INFINITY : Math.min(coldAgeMs, now.costMs * coldAgePerCost);
      const maxAgeMs = Math.min(coldMs, this.#deps.files.maxAgeMs(path));
      if (Math.max(0, askedMs - now.listedMs) >= maxAgeMs) {
        const listedMs = await this.#deps.files.follow(path, signal, { nowMs: askedMs, maxAgeMs });
        now = await this.#snapshot(path, signal);
        if (listedMs !== undefined) now.listedMs = Math.max(now.listedMs, listedMs);
      }
    }
    while (leadership.clock.monotonicMs() < now.provisionalUntilMs) {
      await leadership.clock.sleep(homeCommitPollMs, signal);
      now = await this.#snapshot(path, signal);
    }
    if (asksForNewest || revision === now.commit) {
      const recording = this.#record(path, status.inodeId, now);
      // After a failure, the next request records it.
      if (isReader && !asksForNewest) recording.catch(() => {});
      else await recording;
      return { path, commit: now.commit, current: true, files: now.files, ...now.equivalents };
    }
    const all = leadership.namespace.revisions(status.inodeId);
    const retained = all.findLast(({ commit }) => commit === revision);
    if (retained === undefined) {
      const equivalent = all.findLast((each) => commitsOf(each).includes(revision));
      if (equivalent !== undefined) return this.find(path, equivalent.commit, signal, { isReader });
      throw new HeadpondError(
        "not-found",
        `${path} has no revision ${JSON.stringify(revision)}: its commit now is ${now.commit}`,
      );
    }
    const committed = retained.files.map((file) => committedFile(path, file));
    const copy = this.#laterCopy(path, committed);
    if (copy !== undefined) return this.find(path, copy, signal, { isReader });
    const { files, isLoadable } = this.#deps.earlier.remainsOf(path, committed);
    return {
      path,
      commit: retained.commit,
      current: false,
      files: files.map((file) => ({ path: relativePath(file.path, path), file })),
      ...(isLoadable && { isInStore: true }),
      ...this.#equivalentsOf({ path, files: committed }, retained.commit),
    };
  }

  /** The commit that stands in for one whose files were written again, and which the caches have dropped since. */
  #laterCopy(path: Path, files: readonly FileDescriptor[]): string | undefined {
    const { earlier } = this.#deps;
    const contents = earlier.contentsIn({ path, files });
    const isRewritten =
      listedContents({ path, files: earlier.filesWith(path, contents) ?? files }) !== listedContents({ path, files });
    if (!isRewritten || files.every((file) => earlier.isReadable(file))) return undefined;
    return earlier.latestWith(path, contents);
  }

  #equivalentsOf(version: VersionFiles, commit: string, contents?: string): Pick<Revision, "equivalents"> {
    const { earlier } = this.#deps;
    if (version.files.length > revisionFilesMax) return {};
    const known = earlier.equivalents(version.path, contents ?? earlier.contentsIn(version));
    const equivalents = commitsOfVersion({ commit, equivalents: known });
    return equivalents.length > 1 ? { equivalents } : {};
  }

  /** Retains the commit of a directory with these files, without a request to its store. Undefined if it cannot. */
  async retain(path: Path, collected: readonly FileDescriptor[]): Promise<string | undefined> {
    const { leadership } = this.#deps;
    const directory = leadership.namespace.find(path);
    if (directory?.kind !== "directory" || collected.length > revisionFilesMax) return undefined;
    const files = collected.map((file) => ({ path: relativePath(file.path, path), file }));
    const { commit, isProvisional } = commitOf(path, files, leadership);
    if (isProvisional === true) return undefined;
    const isRetained = (): boolean => hasIdsOf(collected, committedFiles(leadership.namespace, path, commit));
    if (files.length > 0 && !isRetained())
      await this.#retaining.run(`${commit} ${path}`, () => this.#store(path, directory.inodeId, commit, files));
    return isRetained() ? commit : undefined;
  }

  /**
   * Records that a retained commit of a version directory has these contents, whatever its etags say. Names then lead to
   * it without a load, so it first takes over what the workers have cached of them.
   */
  async equate(path: Path, commit: string, contents: string): Promise<void> {
    const { leadership, earlier, unchanged } = this.#deps;
    const { namespace } = leadership;
    if (!earlier.isVersionDirectory(path) || (earlier.contentsOf(path, commit) ?? contents) === contents) return;
    const originals = neededFiles({ path, files: earlier.filesWith(path, contents) ?? [] });
    const committed = await unchanged.reuseRewritten(path, committedFiles(namespace, path, commit), [
      ...originals.values(),
    ]);
    const files = committed.map((file) => ({ path: relativePath(file.path, path), file }));
    if (files.length > 0) await this.#store(path, namespace.stat(path).inodeId, commit, files, contents);
  }

  /** Retains a commit that this cluster has never listed. A content that another commit has too keeps its cached blocks. */
  async adopt(
    path: Path,
    commit: string,
    listed: readonly Omit<RevisionFile, "inodeId" | "contentVersion">[],
  ): Promise<void> {
    const { namespace } = this.#deps.leadership;
    const directory = namespace.stat(path).inodeId;
    const contentOf = ({ digest, path, etag }: (typeof listed)[number]): string =>
      digest?.algorithm === "sha256" ? digest.value : `${path} ${etag}`;
    const known = new Map(
      namespace.revisions(directory).flatMap(({ files }) => files.map((file) => [contentOf(file), file] as const)),
    );
    const located = (file: (typeof listed)[number]) => ({ path: joinPath(path, file.path), mountId: file.mountId });
    const files: RevisionFile[] = [];
    for (const file of listed) {
      const twin = known.get(contentOf(file));
      const isSameObject = twin?.path === file.path && twin.etag === file.etag;
      const mayShare = twin && (isSameObject || (await this.#deps.scopes.mayJoin(located(file), [located(twin)])));
      const { inodeId = 0 as InodeId, contentVersion = 0, sameAs } = mayShare ? twin : {};
      files.push({ ...file, inodeId, contentVersion, ...(sameAs === undefined ? {} : { sameAs }) });
    }
    await this.#saveHeld(path, directory);
    await this.#recordAgain(path, directory, { commit, files, metadata: "{}" });
  }

  async #isLongSeries(path: Path, inodeId: InodeId, signal: AbortSignal): Promise<boolean> {
    const { leadership, finder } = this.#deps;
    const mount = leadership.mountOf(path);
    if (mount !== undefined && leadership.namespace.syncedMs(inodeId) === 0)
      await leadership.beforeList(path, mount, signal);
    return finder.isLongSeries(path);
  }

  /** Keeps an older commit from expiring. The state retains only a directory's latest commits. */
  async renew(path: Path, commit: string): Promise<void> {
    const { namespace } = this.#deps.leadership;
    const directory = namespace.find(path);
    const retained = directory === undefined ? [] : namespace.revisions(directory.inodeId);
    const at = retained.findLastIndex((revision) => revision.commit === commit);
    const revision = retained[at];
    if (directory === undefined || revision === undefined || retained.length - at <= revisionsKeptMax / 2) return;
    await this.#recordAgain(path, directory.inodeId, revision);
  }

  /** Records a retained commit again as the newest. */
  async #recordAgain(
    path: Path,
    directoryInodeId: InodeId,
    { commit, files, metadata: earlier }: Pick<RetainedRevision, "commit" | "files" | "metadata">,
  ): Promise<void> {
    const { proposer } = this.#deps.leadership;
    const now = this.#deps.earlier.metadataOf({ path, files: files.map((file) => committedFile(path, file)) });
    const metadata = JSON.stringify({ ...(JSON.parse(earlier) as CommitMetadata), ...now });
    const fields = { directoryInodeId, commit, files, metadata, timeMs: proposer.nowMs() };
    await proposer.propose({ kind: "record-revision", ...fields });
  }

  /** A new commit evicts the oldest, so first renew those that policies and aliases retain. */
  async #saveHeld(path: Path, directoryInodeId: InodeId): Promise<void> {
    const { leadership, held, earlier } = this.#deps;
    const retained = leadership.namespace.revisions(directoryInodeId);
    if (retained.length < revisionsKeptMax) return;
    const compared = this.#deps.comparedIn(path);
    const isHeld = (revision: RetainedRevision): boolean => {
      if (compared.includes(revision.commit)) return true;
      const files = revision.files.map((file) => committedFile(path, file));
      if (!earlier.isVersionDirectory(path)) return files.every(({ id }) => held.has(id));
      // The latest commit of some contents stands in for the others. What is left of a damaged version is held too.
      const contents = earlier.contentsIn({ path, files });
      const needed = earlier.neededIn({ path, files });
      return (
        earlier.latestWith(path, contents) === revision.commit &&
        missingShard([...needed.keys()]) === undefined &&
        chooseWeights([...needed.keys()], { format: "auto" }).every((name) =>
          held.has(present(needed.get(name), name).id),
        )
      );
    };
    const oldest = retained.findIndex((revision) => !isHeld(revision));
    for (const revision of retained.slice(0, Math.max(0, oldest)))
      await this.#recordAgain(path, directoryInodeId, revision);
  }

  /** Whether a whole commit is readable: it is current, cached, or below an immutable root of its store. */
  isReadable({ current, isInStore, files }: Revision): boolean {
    const isRooted = (id: MountId): boolean => this.#deps.leadership.mountById(id)?.root !== undefined;
    return (
      current ||
      isInStore === true ||
      files.every(({ file }) => this.#deps.files.isCached(file) || isRooted(file.mountId as MountId))
    );
  }

  async #snapshot(path: Path, signal: AbortSignal): Promise<Snapshot> {
    for (;;) {
      const cached = this.#cache.get(path);
      if (cached !== undefined && this.#deps.changes.isUnchanged(path, cached.index)) return cached;
      const taking = this.#taking.get(path);
      if (taking === undefined) return untilAborted(this.#begin(path, cached), signal);
      // The running snapshot may have missed a later change; the loop then takes another.
      await untilAborted(
        taking.catch(() => {}),
        signal,
      );
    }
  }

  /** Continues even if all callers abort, so that a retry finds the result. */
  #begin(path: Path, last: Snapshot | undefined): Promise<Snapshot> {
    return this.#taking.run(path, () => this.#take(path, last));
  }

  async #take(path: Path, last: Snapshot | undefined): Promise<Snapshot> {
    const { leadership, closing } = this.#deps;
    const { clock } = leadership;
    const beganMs = clock.monotonicMs();
    const { files, index, listedMs } = await this.#deps.files.collectListed(path, commitFilesMax, closing);
    const relative = files.map((file) => ({ path: relativePath(file.path, path), file }));
    const { commit, isProvisional } = commitOf(path, relative, leadership);
    const provisionalUntilMs = isProvisional === true ? clock.monotonicMs() + homeCommitWaitMs : 0;
    const isRecorded =
      last?.isRecorded === true &&
      last.commit === commit &&
      files.every(({ id }, at) => id === last.files[at]?.file.id);
    const costMs = Math.max(last?.costMs ?? 0, clock.monotonicMs() - beganMs);
    const equivalents = this.#equivalentsOf({ path, files }, commit);
    const snapshot = { index, commit, equivalents, files: relative, costMs, provisionalUntilMs, listedMs, isRecorded };
    this.#cache.set(path, snapshot);
    return snapshot;
  }

  /** A commit with too many files to retain is readable only while it is current. */
  async #record(path: Path, directoryInodeId: InodeId, snapshot: Snapshot): Promise<void> {
    const { leadership, changes } = this.#deps;
    const { commit, files } = snapshot;
    const { namespace } = leadership;
    if (snapshot.isRecorded || !leadership.leads || files.length === 0 || files.length > revisionFilesMax) return;
    const latest = namespace.revisions(directoryInodeId).at(-1);
    // The same bytes may have been uploaded again. After a later change, the record may be newer than the snapshot.
    const isOutdated = (recorded: readonly RevisionFile[]): boolean =>
      changes.isUnchanged(path, snapshot.index) &&
      !hasIdsOf(
        files.map(({ file }) => file),
        recorded.map((file) => committedFile(path, file)),
      );
    if (latest?.commit !== commit || isOutdated(latest.files))
      await this.#retaining.run(`latest ${commit} ${path}`, () => this.#store(path, directoryInodeId, commit, files));
    snapshot.isRecorded = true;
  }

  async #store(
    root: Path,
    directoryInodeId: InodeId,
    commit: string,
    files: Revision["files"],
    equated?: string,
  ): Promise<void> {
    const { leadership, earlier, logger } = this.#deps;
    const { proposer, namespace } = leadership;
    const isKnown = namespace.revisions(directoryInodeId).some((each) => each.commit === commit);
    const version = { path: root, files: files.map(({ file }) => file) };
    const contents = equated ?? earlier.contentsIn(version);
    const metadata = JSON.stringify({
      ...this.#equivalentsOf(version, commit, contents),
      ...earlier.metadataOf(version, contents),
    } satisfies CommitMetadata);
    await this.#saveHeld(root, directoryInodeId);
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
          ...(file.sameAs === undefined ? {} : { sameAs: file.sameAs }),
        })),
        metadata,
        timeMs: proposer.nowMs(),
      });
      if (isKnown) this.#replacedCount++;
    } catch (error) {
      if (!isHeadpondError(error, "invalid")) throw error;
      logger.warn("a revision is too large to be kept", { commit, files: files.length });
    }
  }
}

function hasIdsOf(current: readonly FileDescriptor[], retained: readonly FileDescriptor[]): boolean {
  const ids = new Set(current.map(({ id }) => id));
  return retained.length > 0 && retained.every(({ id }) => ids.has(id));
}
