/**
 * Carries out the steps of write-back with the ordinary staged writes and removals of the archive's mount. So its
 * namespace, read leases and watchers see each change, and the journal fences a former leader.
 */

import { type ContentMetadata, metadataOf } from "../../base/content-metadata.ts";
import { errorFromDocument, HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { FileVersionId, MountId } from "../../base/ids.ts";
import { markersOf } from "../../base/marker-files.ts";
import { isWeightsName } from "../../base/models/model-files.ts";
import { joinPath, type Path, parentPath, relativePath } from "../../base/path.ts";
import type { Logger } from "../../io/logger.ts";
import type { CopyEntry, RemoveEntry } from "../../namespace/archive-backlog.ts";
import type { Remove } from "../../namespace/command.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { StagedWriteService } from "../leader/staged-writes.ts";
import { archivedCopyOf } from "../models/archived-copy.ts";
import type { UnderStores } from "../state/under-stores.ts";
import { stagingOf, targetMountOf } from "./archive-target.ts";
import type { WorkerUploads } from "./worker-uploads.ts";

export type ArchiveStepsDependencies = {
  readonly leadership: Leadership;
  readonly writes: Pick<StagedWriteService, "begin" | "renew" | "abort">;
  readonly stores: Pick<UnderStores, "of" | "copies">;
  readonly uploads: Pick<WorkerUploads, "stage">;
  readonly logger: Logger;
};

/** A `workers://` mount and its archive. */
export type Route = { readonly mountId: MountId; readonly path: Path; readonly archive: Path };

/** One attempt at a copy. The steps fill it in. */
export type Transfer = {
  readonly signal: AbortSignal;
  write?: { readonly id: FileVersionId; readonly path: Path };
  sentBytes: number;
  receipt?: string;
};

/** How long a step waits for a change of its path that the store has not confirmed. */
const intentWaitMs = 30_000;

export class ArchiveSteps {
  readonly #deps: ArchiveStepsDependencies;

  constructor(dependencies: ArchiveStepsDependencies) {
    this.#deps = dependencies;
  }

  async stage(route: Route, entry: CopyEntry, transfer: Transfer, onProgress: () => void): Promise<void> {
    const { leadership, writes, stores, uploads } = this.#deps;
    const { signal } = transfer;
    const path = joinPath(route.archive, entry.key);
    const mount = targetMountOf(leadership, path);
    await stagingOf(stores, mount);
    // An earlier attempt or leader may still be publishing this entry.
    if (entry.writeId !== undefined) await this.#untilIdle(path);
    await this.#refreshObstacle(path, mount);
    signal.throwIfAborted();
    const request = { path, sizeBytes: entry.sizeBytes };
    const { id, mountId, key, handle = "" } = await writes.begin(request, { signal, isSoleWriter: true });
    transfer.write = { id, path };
    signal.throwIfAborted();
    const { sizeBytes, sha256 } = entry;
    const isArchived =
      sizeBytes > 0 && archivedCopyOf(leadership, leadership.namespace.describe(entry.id)) !== undefined;
    const upload = { id: entry.id, sizeBytes, sha256, mountId, key, handle, isArchived };
    const onSent = (sentBytes: number): void => {
      if (sentBytes > transfer.sentBytes) onProgress();
      transfer.sentBytes = sentBytes;
    };
    transfer.receipt =
      (await this.#stageFromOldName(route, entry, mount, { key, handle, signal })) ??
      (await uploads.stage(upload, onSent, signal));
    transfer.sentBytes = sizeBytes;
  }

  async publish(route: Route, entry: CopyEntry, { write, receipt = "" }: Transfer): Promise<void> {
    if (write === undefined) return;
    const { mountId, path } = route;
    await this.#removeStaleMarkers(route, entry);
    const { proposer, sync, namespace } = this.#deps.leadership;
    await this.#untilIdle(write.path);
    const metadata = metadataToCopy(namespace.find(joinPath(path, entry.key)), entry);
    const command = { mountId, sequence: entry.sequence, id: write.id, receipt, metadata };
    const done = await proposer.propose({ kind: "publish-archive", ...command, timeMs: proposer.nowMs() });
    const published = "intentId" in done ? await this.#settle(done.intentId, write.path) : undefined;
    sync.nameMade(write.path);
    if (published?.ok === false) throw errorFromDocument(published.error);
    if (namespace.archives.of(mountId).get(entry.sequence)?.kind !== "copy") return;
    throw new HeadpondError("under-store", `${write.path} was not published`, { retryable: true });
  }

  /**
   * A store that allows no deletes must still get later files. It keeps all remaining old names of the rename, so that
   * no marker loses its shards.
   */
  async remove(route: Route, entry: RemoveEntry): Promise<void> {
    const { leadership, logger } = this.#deps;
    let done = [entry];
    try {
      await this.#removeOldName(route, entry);
    } catch (error) {
      if (!isHeadpondError(error, "denied")) throw error;
      done = [...leadership.namespace.archives.of(route.mountId).entries()]
        .filter((each) => each.kind === "remove")
        .filter(({ version }) => version === entry.version);
      const path = joinPath(route.archive, entry.key);
      logger.warn("the archive refuses deletes, so it keeps the old names of a rename", { path, error });
    }
    await this.drop(
      route,
      done.map(({ sequence }) => sequence),
    );
  }

  /**
   * A checkpoint that is saved again under its name must not look complete while its shards are replaced one by one.
   * So before a copy replaces a file, the markers of that file go if a new version of them waits, or if the file is a
   * shard and they were deleted from the mount.
   */
  async #removeStaleMarkers({ mountId, path: source, archive }: Route, { key, sha256 }: CopyEntry): Promise<void> {
    const { leadership, logger } = this.#deps;
    const { namespace } = leadership;
    const old = namespace.find(joinPath(archive, key));
    if (old?.kind !== "file" || old.digest?.value === sha256) return;
    const isShard = isWeightsName(key) || key.endsWith(".distcp");
    for (const marker of markersOf(key)) {
      const isWaiting = namespace.archives.of(mountId).copiesAt(marker).length > 0;
      if (!isWaiting && (!isShard || namespace.find(joinPath(source, marker)) !== undefined)) continue;
      const path = joinPath(archive, marker);
      await this.#untilIdle(path);
      if (namespace.find(path)?.kind !== "file") continue;
      try {
        await this.#remove({ path, expect: "file" });
      } catch (error) {
        if (!isHeadpondError(error, "denied")) throw error;
        logger.warn("the archive refuses deletes, so it keeps the marker of a checkpoint that is replaced", { path });
      }
    }
  }

  /** Leaves the old name alone if another program has written it since. */
  async #removeOldName(route: Route, entry: RemoveEntry): Promise<void> {
    const { leadership } = this.#deps;
    const path = joinPath(route.archive, entry.key);
    const mount = targetMountOf(leadership, path);
    await this.#untilIdle(path);
    await leadership.sync.refreshPath(path, mount);
    const file = leadership.namespace.find(path);
    const isPending = leadership.namespace.archives.of(route.mountId).get(entry.sequence) !== undefined;
    if (isPending && file?.digest?.value === entry.sha256) await this.#remove({ path, ifVersion: file.version });
    await this.#removeEmptyParents(route, path);
  }

  async drop({ mountId }: Route, sequences: readonly number[]): Promise<void> {
    const { proposer } = this.#deps.leadership;
    await proposer.propose({ kind: "drop-archive", mountId, sequences, timeMs: proposer.nowMs() });
  }

  renew({ write }: Transfer): void {
    if (write !== undefined) this.#deps.writes.renew(write);
  }

  /** Has no effect on a published write. Never rejects: the lease of the write expires otherwise. */
  async discard({ write }: Transfer): Promise<void> {
    if (write !== undefined) await this.#deps.writes.abort(write).catch(() => {});
  }

  /** A directory at `path`, or a file above it, may have been removed directly in the store since the last sync. */
  async #refreshObstacle(path: Path, mount: MountRow): Promise<void> {
    const { namespace, sync } = this.#deps.leadership;
    for (let at: Path | undefined = path; at !== undefined && at !== mount.path; at = parentPath(at)) {
      const kind = namespace.find(at)?.kind;
      if (kind === (at === path ? "directory" : "file")) await sync.refreshPath(at, mount);
      if (kind !== undefined) return;
    }
  }

  /** Copies a renamed file inside the store. Returns the receipt, or undefined if the file must be uploaded. */
  async #stageFromOldName(
    { mountId, archive }: Route,
    { key: newKey, sha256, sizeBytes }: CopyEntry,
    mount: MountRow,
    { key, handle, signal }: { readonly key: string; readonly handle: string; readonly signal: AbortSignal },
  ): Promise<string | undefined> {
    const { leadership, stores, logger } = this.#deps;
    const { namespace } = leadership;
    const old = namespace.archives
      .of(mountId)
      .oldNamesOf(newKey)
      .map((removal) => namespace.find(joinPath(archive, removal.key)))
      .find((file) => file?.digest?.value === sha256 && file.mount === mount.path);
    if (old?.etag === undefined || sizeBytes === 0) return undefined;
    const source = { key: keyOf(mount, old.path), etag: old.etag, sizeBytes };
    try {
      return (await stores.copies.stage(await stores.of(mount), key, handle, source, signal)).receipt;
    } catch (error) {
      signal.throwIfAborted();
      logger.info("the store did not copy a renamed file, so it is uploaded again", { path: old.path, error });
      return undefined;
    }
  }

  /** Removes the directories that a rename has emptied, in stores that have real ones. */
  async #removeEmptyParents({ path: source, archive }: Route, path: Path): Promise<void> {
    const { namespace } = this.#deps.leadership;
    for (let at = parentPath(path); at !== undefined && at !== archive; at = parentPath(at)) {
      const isInSource = namespace.find(joinPath(source, relativePath(at, archive))) !== undefined;
      if (isInSource || namespace.find(at)?.childCount !== 0) return;
      try {
        await this.#remove({ path: at, expect: "directory" });
      } catch (error) {
        if (isHeadpondError(error, "not-empty", "not-found", "invalid")) return;
        throw error;
      }
    }
  }

  async #remove(target: Pick<Remove, "path" | "expect" | "ifVersion">): Promise<void> {
    const { proposer, intents } = this.#deps.leadership;
    const done = await proposer.propose({ kind: "remove", ...target, recursive: false, timeMs: proposer.nowMs() });
    if (done.intentId !== undefined) await intents.settle(done.intentId);
  }

  /** A store may need minutes to assemble a large object. */
  async #settle(intentId: number, path: Path) {
    const { intents } = this.#deps.leadership;
    for (;;) {
      try {
        return await intents.settle(intentId);
      } catch (error) {
        if (!intents.isProgressing(path)) throw error;
      }
    }
  }

  async #untilIdle(path: Path): Promise<void> {
    const { intents, namespace } = this.#deps.leadership;
    await intents.idle(path, intentWaitMs);
    const open = namespace.intentAbove(path);
    if (open === undefined || open.kind === "create") return;
    throw new HeadpondError("unavailable", `the store has not confirmed the ${open.kind} of ${open.path}`);
  }
}

/** The content type, user metadata and entity tag, unless the file has been overwritten since. */
function metadataToCopy(file: FileStatus | undefined, { sha256 }: CopyEntry): ContentMetadata {
  if (file?.etag !== sha256) return {};
  const records = Object.keys(file.attributes).map((name) => [name, metadataOf(file, name)] as const);
  return Object.fromEntries(records.filter(([, record]) => Object.keys(record).length > 0));
}
