/** Serves the mounts that keepers hand to this process: a worker, or the keeper itself on a machine without one. */

import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { hubRootDefault, marksModel } from "../../base/models/model-roots.ts";
import { usable } from "../../base/models/published-files.ts";
import { baseName, isWithin, type Path, parsePath, rootPath } from "../../base/path.ts";
import { loadablePath } from "../../client/models/resolve-name.ts";
import { Channel, closeAll } from "../../io/fuse/channel.ts";
import { LinuxFuseDevice } from "../../io/fuse/device.ts";
import { type LockedMemory, MemoryFile } from "../../io/fuse/memory-file.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { ChannelToKeeper, MountCredentials, ServerMethods } from "./messages.ts";
import { type FuseGauges, FuseMetrics } from "./metrics.ts";
import { decodeHeader, headerBytes, type MountView } from "./mount-state.ts";
import { ReadWindow, readWindowLimits } from "./read-window.ts";
import { ServedMount, type ServerParts } from "./served-mount.ts";
import { versionedTreeLimits } from "./versioned-tree.ts";
import { type EarlyUploadPool, earlyUploadLimits } from "./write/early-upload.ts";
import type { SpoolDirectory } from "./write/spool.ts";
import { SpoolRoot } from "./write/spool-root.ts";

export type FuseServerParts = ServerParts & {
  readonly metrics: Metrics;
  /** The worker's cache directories, with links resolved. */
  readonly directories: readonly string[];
  /** Where writable mounts keep files until they are published. */
  readonly spools: SpoolDirectory;
  /** Memory for the blocks of uncached files, for all mounts together. Default: `bytesPerMount` for each. */
  readonly readWindowBytesMax?: number;
};

/** FUSE mounts that one worker serves. */
const mountsMax = 1024;
/** How long a stopping server keeps publishing the closed files of a mount that has ended. */
const lastPublishesMs = 20_000;

export class FuseServer {
  readonly #parts: FuseServerParts;
  readonly #metrics: FuseMetrics;
  readonly #window: ReadWindow;
  readonly #spoolRoot: SpoolRoot;
  readonly #earlyUploads: EarlyUploadPool | undefined;
  readonly #stopped = new AbortController();
  /** By the id of their record. */
  readonly #mounts = new Map<string, ServedMount>();
  readonly #channels = new Set<ChannelToKeeper>();
  readonly #closing = new Set<Promise<void>>();

  constructor(parts: FuseServerParts) {
    this.#parts = parts;
    this.#metrics = new FuseMetrics(parts.metrics, () => this.#gauges());
    const { readWindowBytesMax = Number.POSITIVE_INFINITY } = parts;
    this.#window = new ReadWindow(() =>
      Math.min(readWindowBytesMax, this.#mounts.size * readWindowLimits.bytesPerMount),
    );
    this.#spoolRoot = new SpoolRoot(parts.spools, parts);
    // Only a worker in this process can cache a file whose size is unknown when its upload begins.
    this.#earlyUploads = parts.cache && {
      freeCount: earlyUploadLimits.activeMax,
      stepBytes: earlyUploadLimits.stepBytes,
    };
  }

  /** Takes ownership of a socket to a keeper. */
  accept(socket: number): void {
    const channel: ChannelToKeeper = new Channel(this.#parts.linux, socket);
    this.#channels.add(channel);
    void channel.closed.then(() => this.#channels.delete(channel));
    let attached: ServedMount | undefined;
    const mount = (): ServedMount => {
      if (attached === undefined) throw new HeadpondError("not-found", "no mount is attached");
      return attached;
    };
    channel.handle({
      prepare: async (request) => ({ value: await this.#prepare(request) }),
      attach: async (credentials, descriptors) => {
        attached = await this.#attach(channel, credentials, descriptors);
        return { value: null };
      },
      reclaim: ({ device }) => {
        const found = [...this.#mounts.values()].find(({ record }) => record.device === device);
        if (found === undefined) throw new HeadpondError("not-found", `the worker does not serve device ${device}`);
        return { value: { hubToken: found.credentials.hubToken }, descriptors: found.descriptors };
      },
      credentials: (credentials) => {
        mount().credentials = credentials;
        return { value: null };
      },
      status: () => ({ value: mount().status() }),
      detach: () => {
        this.#detach(mount(), true);
        return { value: null };
      },
    });
  }

  async close(): Promise<void> {
    for (const channel of this.#channels) channel.close();
    for (const mount of this.#mounts.values()) this.#detach(mount);
    this.#spoolRoot.close();
    const timer = this.#parts.clock.timer(lastPublishesMs, () => this.#stopped.abort());
    await Promise.all(this.#closing);
    timer.clear();
  }

  async #prepare(request: ServerMethods["prepare"]["takes"]): Promise<MountView> {
    const { source, live, hubToken } = request;
    const access = this.#parts.accessFor(() => request);
    const { client } = access;
    const caller = await access.caller();
    // Resolving a name may mount the Hub, which a caller without any grant must not cause.
    if (!source.startsWith("/")) await caller.client.stat(rootPath);
    const model = await client.resolveModel(source, { hubToken, isForAnother: true });
    const hubRoot = parsePath((await client.serverInfo()).hub?.root ?? hubRootDefault);
    // A name's `main` may be one of its version directories, but changes go to the repository.
    const showsRepository = model.source === "cluster" && model.revision === undefined && (live || request.writable);
    const isOverwritten = model.problem === "overwritten";
    const shown = showsRepository || isOverwritten ? (model.repository ?? model.path) : loadablePath(model);
    const status = await caller.client.stat(shown).catch(async (error: unknown) => {
      // The Hub root need not exist to show the models from the Hub.
      if (live || model.path !== hubRoot || !isHeadpondError(error, "not-found")) throw error;
      return void (await caller.client.stat(rootPath));
    });
    await this.#refuseLoops(request.directory);
    if (status === undefined) return { kind: "tree", path: hubRoot, hubRoot };
    const { kind, path: named, target } = status;
    if (kind !== "directory") throw new HeadpondError("not-a-directory", `${named} is a file: mount its directory`);
    const isRevision = model.source === "hub" || model.revision !== undefined || target !== undefined;
    if (isRevision && request.writable === true) {
      const remedy = "mount it without -o rw, or mount a directory of the namespace";
      throw new HeadpondError("read-only", `${source} names a revision of a model, which cannot be changed: ${remedy}`);
    }
    let isModel = isOverwritten || (!live && isRevision);
    if (!isModel && !live) {
      for await (const row of caller.client.list(named, { limit: versionedTreeLimits.markerEntriesMax })) {
        isModel ||= row.kind === "file" && marksModel(baseName(row.path));
      }
    }
    if (!isModel) return { kind: "tree", path: named, hubRoot };
    caller.require("read", target ?? named);
    const { path, commit } = usable(
      await client.revision(named, model.revision === undefined ? undefined : model.version),
    );
    await caller.requireWhole?.(path);
    return { kind: "commit", path, commit };
  }

  /** A worker that read its own files through its own mount would wait for itself. */
  async #refuseLoops(directory: string): Promise<void> {
    const { directories, accessFor, cache } = this.#parts;
    if (cache === undefined) return;
    const mounts = await accessFor(() => ({})).client.mounts();
    const stores = mounts.flatMap(({ uri }) => (uri.startsWith("file://") ? uri.slice("file://".length) : []));
    const overlaps = (other: string): boolean =>
      isWithin(other.replace(/(?<=.)\/+$/, "") as Path, directory as Path) ||
      isWithin(directory as Path, other as Path);
    const what = directories.some(overlaps)
      ? "a cache directory"
      : stores.some(overlaps)
        ? "a file:// store"
        : undefined;
    if (what === undefined) return;
    throw new HeadpondError("invalid", `${directory} overlaps ${what} that the worker reads: mount somewhere else`);
  }

  async #attach(
    channel: ChannelToKeeper,
    credentials: MountCredentials,
    descriptors: readonly number[],
  ): Promise<ServedMount> {
    const { linux, logger } = this.#parts;
    let memory: LockedMemory | undefined;
    let mount: ServedMount;
    try {
      const file = new MemoryFile(linux, descriptors[1] ?? -1);
      const record = decodeHeader(file.header(headerBytes));
      const known = this.#mounts.get(record.id);
      if (known !== undefined) {
        closeAll(descriptors);
        known.credentials = credentials;
        known.setKeeper(channel);
        return known;
      }
      if (this.#mounts.size >= mountsMax)
        throw new HeadpondError("overloaded", `this worker has reached its limit of ${mountsMax} FUSE mounts`);
      memory = file.tryLock();
      if (memory === undefined) throw new HeadpondError("unavailable", "the mount's previous server is still running");
      const device = new LinuxFuseDevice(linux, descriptors[0] ?? -1);
      const parts = { ...this.#parts, metrics: this.#metrics, record, credentials, device, file, memory };
      const shared = { window: this.#window, spoolRoot: this.#spoolRoot, earlyUploads: this.#earlyUploads };
      mount = new ServedMount({ ...parts, ...shared, onEnded: () => this.#detach(mount) });
    } catch (error) {
      memory?.unlock();
      closeAll(descriptors);
      throw error;
    }
    this.#mounts.set(mount.record.id, mount);
    mount.setKeeper(channel);
    try {
      await mount.start();
    } catch (error) {
      logger.warn("failed to serve a FUSE mount", { mount: mount.record.directory, error });
      this.#detach(mount);
      throw error;
    }
    logger.info("serving a FUSE mount", { mount: mount.record.directory, source: mount.record.source });
    return mount;
  }

  /** `isAborted`: the keeper is about to end the connection. */
  #detach(mount: ServedMount, isAborted = false): void {
    if (this.#mounts.get(mount.record.id) !== mount) return;
    this.#mounts.delete(mount.record.id);
    const closing = mount
      .close({ isAborted, signal: this.#stopped.signal })
      .catch((error: unknown) => this.#parts.logger.error("failed to close a FUSE mount", { error }))
      .finally(() => this.#closing.delete(closing));
    this.#closing.add(closing);
  }

  #gauges(): FuseGauges {
    let waitingRequests = 0;
    let openFiles = 0;
    let unpublishedFiles = 0;
    let unpublishedBytes = 0;
    for (const mount of this.#mounts.values()) {
      const status = mount.status();
      waitingRequests += status.waitingRequests;
      openFiles += status.openFiles.passthrough + status.openFiles.cached;
      unpublishedFiles += status.unpublished?.files ?? 0;
      unpublishedBytes += status.unpublished?.bytes ?? 0;
    }
    return { mounts: this.#mounts.size, waitingRequests, openFiles, unpublishedFiles, unpublishedBytes };
  }
}
