/** One mount in its server: builds the file system on the mount's state, and links it to the current keeper. */

import { defined } from "../../base/defined.ts";
import { toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { isWithin, type Path, pathsOverlap } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { LinuxFuseDevice } from "../../io/fuse/device.ts";
import type { Linux } from "../../io/fuse/linux.ts";
import type { LockedMemory, MemoryFile } from "../../io/fuse/memory-file.ts";
import type { Logger } from "../../io/logger.ts";
import type { PendingRead, ReadWaits } from "../../io/read-waits.ts";
import { CommitIds } from "./commit-ids.ts";
import type { Commit } from "./commit-tree.ts";
import { Contents } from "./contents.ts";
import { retrying } from "./failures.ts";
import { FileSystem, type FileSystemParts } from "./file-system.ts";
import { FixedCommitTree } from "./fixed-commit-tree.ts";
import { Holds } from "./holds.ts";
import { withHubToken } from "./hub-token.ts";
import type { LocalCache } from "./local-cache.ts";
import type { ChannelToKeeper, MountCredentials, ServerStatus } from "./messages.ts";
import type { FuseMetrics } from "./metrics.ts";
import { type MountRecord, StateTables, type Table } from "./mount-state.ts";
import { NamespaceTree } from "./namespace-tree.ts";
import { Nodes } from "./nodes.ts";
import { PageStores } from "./page-stores.ts";
import { Prefetcher } from "./prefetcher.ts";
import type { ReadWindow } from "./read-window.ts";
import { findRenumbered } from "./renumbered-files.ts";
import { RequestSlots } from "./request-slots.ts";
import { Session } from "./session.ts";
import { admittedAccess, below, type MountAccess, type Tree, within } from "./tree.ts";
import { commitDirectoryOf, VersionedTree } from "./versioned-tree.ts";
import type { EarlyUploadPool } from "./write/early-upload.ts";
import { keeperHelp } from "./write/keeper-help.ts";
import type { ClaimedSpools, SpoolRoot } from "./write/spool-root.ts";
import { WritableFileSystem } from "./write/writable-file-system.ts";

/** Components shared by all mounts of a server. */
export type ServerParts = {
  readonly linux: Linux;
  readonly clock: Clock;
  readonly logger: Logger;
  /** `credentials` returns the current ones, which may change. */
  readonly accessFor: (credentials: () => MountCredentials) => MountAccess;
  /** Absent outside a worker. */
  readonly cache: LocalCache | undefined;
  readonly waits?: Pick<ReadWaits, "begin">;
  /** The worker on this machine, which gets the loads. */
  readonly worker: WorkerId | undefined;
  readonly version: string;
};

export type MountDescriptors = { readonly device: LinuxFuseDevice; readonly file: MemoryFile };

type MountParts = ServerParts &
  MountDescriptors & {
    readonly record: MountRecord;
    readonly memory: LockedMemory;
    readonly metrics: FuseMetrics;
    readonly credentials: MountCredentials;
    readonly window: ReadWindow;
    readonly spoolRoot: SpoolRoot;
    readonly earlyUploads: EarlyUploadPool | undefined;
    readonly onEnded: () => void;
  };

/** Expiries that wait for the keeper. Further names expire by time alone. */
const expiriesMax = 256;
const watchRetryMs = 5000;
/** Without a worker there is no cache whose space could be shown. */
const unknownSpace = { totalBytes: 2 ** 50, freeBytes: 2 ** 50 };

export class ServedMount {
  readonly record: MountRecord;
  readonly descriptors: readonly number[];
  credentials: MountCredentials;
  readonly #parts: MountParts;
  readonly #access: MountAccess;
  readonly #state: StateTables;
  readonly #holds: Holds | undefined;
  readonly #stores: PageStores;
  readonly #closing = new AbortController();
  #serving:
    | { readonly fileSystem: FileSystem; readonly session: Session; readonly prefetcher?: Prefetcher | undefined }
    | undefined;
  #writing: { readonly fileSystem: WritableFileSystem; readonly spools: ClaimedSpools } | undefined;
  #starting: Promise<void> | undefined;
  #keeper: ChannelToKeeper | undefined;
  #expiries = 0;

  /** Takes ownership of the descriptors and the lock. */
  constructor(parts: MountParts) {
    const { record, cache, clock } = parts;
    this.record = record;
    this.descriptors = [parts.device.descriptor, parts.file.descriptor];
    this.credentials = parts.credentials;
    this.#parts = { ...parts, logger: parts.logger.child({ mount: record.directory }) };
    const access = parts.accessFor(() => this.credentials);
    this.#access = record.view.kind === "commit" && record.view.isAdmitted === true ? admittedAccess(access) : access;
    this.#state = new StateTables(parts.memory);
    this.#stores = new PageStores(parts.linux, () => this.#requireKeeper());
    const origin = this.#state.table<"cluster", string>("origin");
    if (cache?.clusterId !== undefined && !origin.rows.has("cluster")) origin.set("cluster", cache.clusterId);
    this.#holds = cache && new Holds(cache, clock, origin.rows.get("cluster"));
  }

  /** Needs the masters only the first time that a commit is served. */
  start(): Promise<void> {
    return (this.#starting = this.#start());
  }

  async #start(): Promise<void> {
    const { record, clock, logger, metrics, linux, cache, worker, device, memory, onEnded } = this.#parts;
    const { view, options } = record;
    const access = this.#access;
    const holds = this.#holds;
    const state = this.#state;
    const commits = state.table<Path, Commit>("commits");
    const ids = new CommitIds({ commits, access, clock });
    const isNew = !commits.rows.has(view.path);
    const tree = await this.#makeTree(commits, ids);
    this.#closing.signal.throwIfAborted();
    const keyOf = (path: Path): Path => (view.kind === "commit" ? view.path : (commitDirectoryOf(path) ?? path));
    const commitAt = (path: Path) => commits.rows.get(keyOf(path));
    const namespacePath = (path: Path): Path => {
      const commit = commitAt(path);
      const directory = view.kind === "tree" ? commitDirectoryOf(path) : undefined;
      return commit && directory ? below(commit.path, within(directory, path)) : below(view.path, path);
    };
    const prefetcher =
      options.prefetch === "off"
        ? undefined
        : new Prefetcher({ scope: options.prefetch, tree, access, holds, worker, namespacePath, clock, logger });
    const nodes = new Nodes(state, clock.wallMs());
    const contents = new Contents({
      nodes,
      // The keeper writes the notification, as for `#expire`.
      invalidate: (node) => void this.#keeper?.call("invalidate", node).catch(() => {}),
      client: withHubToken(access.client, () => this.credentials.hubToken),
      findRenumbered: (file, path, signal) => findRenumbered(access.client, file, commitAt(path), signal),
      findCurrent: (file, path, isRefused) => ids.current(keyOf(path), file, isRefused),
      window: this.#parts.window,
      holds,
      prefetcher,
      commitAt,
      clock,
      readCached: (...read) => linux.readCached(...read),
      openBacking: record.kernel.passthrough
        ? async (descriptor) => (await this.#keeper?.call("openBacking", null, [descriptor]))?.value ?? undefined
        : undefined,
      closeBacking: async (id) => void (await this.#requireKeeper().call("closeBacking", id)),
      stores: options.writable === true ? undefined : this.#stores,
      onRead: metrics.readBytes,
    });
    const space = () => cache?.space() ?? unknownSpace;
    const expire = (parent: number, name: string): void => this.#expire(parent, name);
    const reading = { state, nodes, tree, contents, clock, metrics, options, space, expire };
    const writable = options.writable === true ? await this.#resumeWriting(reading) : undefined;
    const fileSystem = writable?.reads ?? new FileSystem(reading);
    const session = new Session({
      device,
      slots: new RequestSlots(memory),
      operations: writable ?? fileSystem,
      clock,
      logger,
      metrics,
      timeoutMs: options.timeoutMs,
      beginRead: () => this.#beginRead(),
      describeThread: async (pid) => (await this.#requireKeeper().call("describeThread", pid)).value ?? undefined,
      onEnded,
    });
    this.#serving = { fileSystem, session, prefetcher };
    fileSystem.files.closeUnusedBackings();
    if (this.#closing.signal.aborted) return;
    session.start();
    writable?.drafts.publishClosed();
    if (view.kind === "tree") return void this.#followChanges(fileSystem);
    const commit = commits.rows.get(view.path);
    if (isNew && commit !== undefined) prefetcher?.startModel(commit);
  }

  setKeeper(keeper: ChannelToKeeper): void {
    // If a retired keeper's attach arrives late, its successor must notice, and attach again.
    if (this.#keeper !== keeper) this.#keeper?.close();
    this.#keeper = keeper;
    this.#serving?.fileSystem.files.closeUnusedBackings();
  }

  status(): ServerStatus {
    const { worker, cache, version } = this.#parts;
    const { fileSystem, session } = this.#serving ?? {};
    const slowest = session?.slowest();
    const { passthrough = 0, cached = 0 } = fileSystem?.files.counts ?? {};
    const lost = this.#writing?.fileSystem.drafts.lost ?? [];
    const { handles = 0, unpublished } = this.#writing?.fileSystem.drafts.counts ?? {};
    return {
      ...(cache === undefined || worker === undefined ? {} : { worker }),
      pid: process.pid,
      version,
      openFiles: { passthrough, cached: cached + handles },
      ...(unpublished && { unpublished }),
      ...(lost.length > 0 && { lost }),
      waitingRequests: session?.waitingCount ?? 0,
      ...defined({ slowest }),
      problems: session?.problems ?? [],
    };
  }

  /** Leaves the mount to the next server. If it has ended, its closed files are published first, until `signal` fires. */
  async close({ isAborted, signal }: { readonly isAborted: boolean; readonly signal: AbortSignal }): Promise<void> {
    const { memory, device, file } = this.#parts;
    this.#closing.abort();
    // Ends the calls that wait for the keeper.
    this.#keeper?.close();
    if (this.record.options.writable === true) await this.#starting?.catch(() => {});
    await this.#serving?.session.stop();
    const hasEnded = isAborted || device.hasEnded;
    // An abort takes effect only when the device is closed.
    device.close();
    await this.#stopWriting(hasEnded, signal);
    await this.#serving?.prefetcher?.close();
    this.#holds?.close();
    this.#stores.close();
    this.#serving?.fileSystem.files.stop();
    this.#state.close();
    memory.unlock();
    file.close();
  }

  #beginRead(): PendingRead | undefined {
    const { directory: remote, view } = this.record;
    const read = this.#parts.waits?.begin("fuse", { remote, pod: view.kind === "commit" ? view.pod : undefined });
    if (read !== undefined) read.path = view.path;
    return read;
  }

  async #resumeWriting(reading: FileSystemParts): Promise<WritableFileSystem> {
    const { record, spoolRoot, earlyUploads, metrics } = this.#parts;
    const { id: mountId, view, options, kernel } = record;
    const spools = await spoolRoot.claim(mountId);
    const fileSystem = new WritableFileSystem({
      ...reading,
      mountId,
      options,
      metrics,
      spools,
      earlyUploads,
      root: view.path,
      access: this.#access,
      keeper: keeperHelp(() => this.#keeper, reading.clock),
      directWrites: kernel.directWrites === true,
      report: (problem) => this.#serving?.session.report(problem),
    });
    this.#writing = { fileSystem, spools };
    await fileSystem.drafts.resume();
    return fileSystem;
  }

  async #stopWriting(hasEnded: boolean, signal: AbortSignal): Promise<void> {
    if (this.#writing === undefined) return;
    const { fileSystem, spools } = this.#writing;
    const { logger } = this.#parts;
    if (hasEnded) await untilAborted(fileSystem.drafts.settled(), signal).catch(() => {});
    const { files, bytes } = fileSystem.drafts.counts.unpublished;
    if (hasEnded && files > 0) logger.error("a FUSE mount has ended with unpublished files", { files, bytes });
    await fileSystem.stop();
    await spools.release(hasEnded).catch((error: unknown) => logger.warn("failed to remove a spool", { error }));
  }

  async #makeTree(commits: Table<Path, Commit>, ids: CommitIds): Promise<Tree> {
    const { record, clock, worker } = this.#parts;
    const { view, options } = record;
    const access = this.#access;
    if (view.kind === "commit") {
      if (!commits.rows.has(view.path)) {
        const { signal } = this.#closing;
        const call = { signal, selection: view.selection };
        const ask = () => access.client.revision(view.path, view.commit, call);
        const commit = await retrying(ask, { clock, signal, timeoutMs: options.timeoutMs });
        commits.set(view.path, commit);
        ids.renew(view.path, commit.files);
      }
      return new FixedCommitTree({ key: view.path, commits: commits.rows, ids, access, holds: this.#holds });
    }
    const hasModels = pathsOverlap(view.path, view.hubRoot);
    if (options.live || !hasModels) return new NamespaceTree(view.path, access);
    const exported = async ({ path, commit }: Commit): Promise<string | undefined> => {
      if (options.ready === undefined || record.kernel.passthrough) return undefined;
      const model = (await access.client.models({ path })).find(
        (each) => each.path === path && each.version === commit,
      );
      const directory = model?.places.find((place) => place.worker === worker)?.directory;
      return directory?.replace(/^.*(?=\/\.versions\/)/, () => options.ready ?? "");
    };
    const isInUse = (path: Path): boolean => this.#serving?.fileSystem.nodes.idOf(path) !== undefined;
    const { path: root, hubRoot } = view;
    return new VersionedTree({
      root,
      hubRoot,
      access,
      clock,
      cacheMs: options.cacheMs,
      commits,
      ids,
      isInUse,
      exported,
    });
  }

  async #followChanges(fileSystem: FileSystem): Promise<void> {
    const { record, clock, logger } = this.#parts;
    const root = record.view.path;
    const { signal } = this.#closing;
    const note = (path: Path, isRemoved: boolean): void => {
      if (!isWithin(path, root)) return;
      fileSystem.noteChange(within(root, path), isRemoved);
      void fileSystem.preserveReplaced(within(root, path), isRemoved, signal);
    };
    while (!signal.aborted) {
      try {
        for await (const { kind, path, to } of this.#access.client.watch(root, { signal })) {
          const isRemoved = kind === "removed" || kind === "renamed";
          note(path, isRemoved);
          if (to !== undefined) note(to, false);
        }
      } catch (error) {
        logger.debug("the mount's watch has ended", { error: toHeadpondError(error).message });
      }
      await clock.sleep(watchRetryMs, signal).catch(() => {});
    }
  }

  /**
   * The keeper writes the notification. It blocks while a lookup in that directory waits for its reply, and a server
   * that is killed in that state could never exit.
   */
  #expire(parent: number, name: string): void {
    if (this.#keeper === undefined || this.#expiries >= expiriesMax) return;
    this.#expiries++;
    const settle = (): void => void this.#expiries--;
    this.#keeper.call("expire", { parent, name }).then(settle, settle);
  }

  #requireKeeper(): ChannelToKeeper {
    if (this.#keeper === undefined) throw new Error("no keeper is attached");
    return this.#keeper;
  }
}
