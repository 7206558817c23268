/**
 * Applies a mount's changes to the namespace, with the mount's permissions. Every method waits through outages for the
 * mount's timeout, and may be repeated by the next server with the same `key`.
 */

import { type ContentMetadata, metadataOf } from "../../../base/content-metadata.ts";
import { defined } from "../../../base/defined.ts";
import { HeadpondError, ignoring, isHeadpondError, toHeadpondError } from "../../../base/errors.ts";
import type { FileStatus, MountInfo } from "../../../base/file.ts";
import { isWithin, type Path } from "../../../base/path.ts";
import { Slots } from "../../../base/slots.ts";
import type { WriteBody, WrittenFile } from "../../../client/write-request.ts";
import type { Clock } from "../../../io/clock.ts";
import type { BodyFile } from "../../../io/disk/body-file.ts";
import type { GatewayClient } from "../../gateway-client.ts";
import { attributesMetadata, attributesRecord, committedAttributesOf } from "../committed-attributes.ts";
import { retrying } from "../failures.ts";
import type { MountRecord } from "../mount-state.ts";
import { entryOf } from "../namespace-tree.ts";
import { type AttributeChanges, FuseError } from "../protocol.ts";
import type { Problem } from "../session.ts";
import { below, type Entry, type MountAccess, within } from "../tree.ts";
import {
  type Base,
  baseOf,
  type CommitCondition,
  type Condition,
  commitConditionOf,
  conflict,
  isUnchanged,
} from "./conditions.ts";
import type { EarlyUpload, GrowingUpload } from "./early-upload.ts";
import { StagedUpload, type StagingHooks } from "./staged-upload.ts";

export type NamespaceWriterParts = {
  /** Unique among all mounts. */
  readonly mountId: string;
  readonly root: Path;
  readonly access: Pick<MountAccess, "caller"> & { readonly client: Pick<MountAccess["client"], "mounts" | "sync"> };
  readonly clock: Clock;
  readonly options: Pick<MountRecord["options"], "timeoutMs">;
  /** Fires when the server stops. */
  readonly signal: AbortSignal;
  readonly report: (problem: Omit<Problem, "timeMs">) => void;
};

export type Upload = {
  /** Identifies the draft within its mount. */
  readonly key: number;
  readonly sizeBytes: number;
  /** Undefined for an empty file. */
  readonly bodyFile: BodyFile | undefined;
  readonly early: EarlyUpload | undefined;
  readonly condition: Condition;
  readonly attributes: AttributeChanges;
};

export type Published = {
  /** The base of the draft's next conditional publish. Undefined if this one has yielded to other content. */
  readonly base: Base | undefined;
  /** Undefined if the file at the path is another writer's. */
  readonly entry: Entry | undefined;
};

/** A write has committed its file, or has yielded to what it found. */
type Outcome = WrittenFile | { readonly found: Base };

export type StagedPublish = StagedUpload<Outcome>;

export const writerLimits = {
  /** Files that one mount uploads at once. */
  uploadsMax: 16,
  /** Uploads that each under store may have, even if those to other stores have reached `uploadsMax`. */
  uploadsPerStore: 2,
  /** How long the list of under stores is reused to refuse files that could not be stored. */
  storesMs: 5000,
  /** A change that has been retried for this long is reported with its cause. */
  quietRetryMs: 5000,
  /** Writes of one publish, while each finds the same bytes under another etag. */
  conditionAttemptsMax: 4,
} as const;

/** The metadata record by which a repeated conditional write recognises its own first attempt. */
const writerRecord = "fuse.writer";

export class NamespaceWriter {
  readonly #parts: NamespaceWriterParts;
  /** The number of drafts limits the waiters. */
  readonly #uploads = new Slots({
    name: "uploads",
    limit: writerLimits.uploadsMax,
    reserve: { perStore: writerLimits.uploadsPerStore },
    waitersMax: Number.POSITIVE_INFINITY,
  });
  /** Innermost first. */
  #stores: { readonly list: readonly MountInfo[]; readonly untilMs: number } = { list: [], untilMs: 0 };

  constructor(parts: NamespaceWriterParts) {
    this.#parts = parts;
  }

  /** Throws what would certainly fail the publish, so that a program gets the error before it writes. Does not retry. */
  async checkWritable(relative: Path, signal: AbortSignal): Promise<void> {
    const { root, access } = this.#parts;
    const path = below(root, relative);
    const caller = await access.caller();
    caller.require("write", path);
    await caller.requireWrite?.(path);
    const store = await this.#storeOf(path, signal);
    if (store === undefined)
      throw new HeadpondError("no-mount", `${path} is under no mount: mount an under store above it to store files`);
    if (store.readOnly) throw new HeadpondError("read-only", `${path} is under the read-only mount ${store.path}`);
  }

  /** Throws ESTALE or `already-exists` if the condition fails. `staged` must be of the same path and bytes. */
  async publish(relative: Path, upload: Upload, staged?: StagedPublish): Promise<Published> {
    const path = below(this.#parts.root, relative);
    const written =
      (await staged?.commit()) ??
      (await this.#finishEarly(relative, upload)) ??
      (await this.#writeInTurn(path, upload));
    if ("found" in written) {
      const { found } = written;
      return { base: isUnchanged("absent", found) ? found : undefined, entry: undefined };
    }
    const replaced = { base: { etag: written.etag, sizeBytes: written.sizeBytes }, entry: undefined };
    try {
      const status = await this.#stat(path);
      if (status.inodeId !== written.inodeId || status.contentVersion !== written.contentVersion) return replaced;
      return { base: baseOf(status), entry: await this.#adjust(path, status, upload.attributes) };
    } catch (error) {
      if (isHeadpondError(error, "not-found")) return replaced;
      throw error;
    }
  }

  /** Uploads all that `publish` would, and leaves the commit to it. The bytes must not change before it is ready. */
  stage(relative: Path, upload: Upload): StagedPublish {
    const { root, clock, signal } = this.#parts;
    upload.early?.abandon();
    return new StagedUpload(clock.monotonicMs(), signal, (hooks) =>
      this.#writeInTurn(below(root, relative), upload, hooks),
    );
  }

  /** The masters' current version at the path. */
  async baseAt(relative: Path): Promise<Base> {
    return baseOf(await this.#stat(below(this.#parts.root, relative)).catch(unlessAbsent));
  }

  /** The mode and owner of the file at the path. Empty if there is none. */
  async accessAt(relative: Path): Promise<Partial<Entry>> {
    const status = await this.#stat(below(this.#parts.root, relative)).catch(unlessAbsent);
    const entry = status && entryOf(status);
    if (entry?.kind !== "file") return {};
    const { mode, uid, gid } = entry;
    return { mode, ...defined({ uid, gid }) };
  }

  /** One attempt of an early upload. `workers://` is left out, because it needs the size first. */
  async writeGrowing(key: number, upload: GrowingUpload): Promise<WrittenFile | undefined> {
    const { root, access } = this.#parts;
    const { body, path: relative, attributes, ...options } = upload;
    const path = below(root, relative);
    const signal = AbortSignal.any([upload.signal, this.#parts.signal]);
    if ((await this.#storeOf(path, signal))?.uri.startsWith("workers:") !== false) return undefined;
    const metadata = (): ContentMetadata => this.#metadataOf(key, attributes(), upload);
    const { client } = await access.caller();
    return client.write(path, body, { ...options, metadata, signal, recursive: false });
  }

  async makeDirectory(relative: Path, attributes: AttributeChanges & { mode: number }, key: bigint): Promise<Entry> {
    const path = below(this.#parts.root, relative);
    await this.#once(path, key, (client, options) => client.mkdir(path, { ...options, mode: attributes.mode }));
    return this.#adjust(path, await this.#stat(path), attributes);
  }

  async makeLink(relative: Path, target: string, attributes: AttributeChanges, key: bigint): Promise<Entry> {
    const path = below(this.#parts.root, relative);
    try {
      await this.#once(path, key, (client, options) => client.symlink(target, path, options));
    } catch (error) {
      throw isHeadpondError(error, "unsupported") ? new FuseError("EPERM", error.message) : error;
    }
    return this.#adjust(path, await this.#stat(path), attributes);
  }

  async remove(relative: Path, expect: "file" | "directory", key: bigint): Promise<void> {
    const path = below(this.#parts.root, relative);
    await this.#once(path, key, (client, options) => client.remove(path, { ...options, expect }));
  }

  async rename(from: Path, to: Path, replace: boolean, key: bigint): Promise<void> {
    const { root } = this.#parts;
    const path = below(root, from);
    try {
      await this.#once(path, key, (client, options) => client.rename(path, below(root, to), { ...options, replace }));
    } catch (error) {
      // Between two under stores. Programs such as mv then copy.
      throw isHeadpondError(error, "unsupported") ? new FuseError("EXDEV", error.message) : error;
    }
  }

  /**
   * An object store renames by copying, and a copy may have another etag. Until the masters have seen it, reading fails,
   * and when they do, they take the copy's time. `entry` is what was renamed.
   */
  async settleRename(relative: Path, entry: Entry | undefined): Promise<void> {
    const { root, access, signal } = this.#parts;
    const path = below(root, relative);
    try {
      if (/^(workers|file):/.test((await this.#storeOf(path, signal))?.uri ?? "")) return;
      for await (const _ of access.client.sync(path, { recursive: true, isAutomatic: true, signal }));
      if (entry === undefined || entry.kind === "directory") return;
      await this.#adjust(path, await this.#stat(path), { modifiedMs: entry.modifiedMs });
    } catch {
      // The rename has succeeded, and the next sync finds the copies.
    }
  }

  async setAttributes(relative: Path, changes: AttributeChanges): Promise<void> {
    const path = below(this.#parts.root, relative);
    await this.#setAttributes(path, await this.#stat(path), changes);
  }

  /** A refusal is never based on an old list. */
  async #storeOf(path: Path, signal: AbortSignal): Promise<MountInfo | undefined> {
    const { access, clock } = this.#parts;
    if (clock.monotonicMs() >= this.#stores.untilMs || this.#knownStoreOf(path)?.readOnly !== false) {
      const list = (await access.client.mounts({ signal })).toSorted((a, b) => b.path.length - a.path.length);
      this.#stores = { list, untilMs: clock.monotonicMs() + writerLimits.storesMs };
    }
    return this.#knownStoreOf(path);
  }

  #knownStoreOf(path: Path): MountInfo | undefined {
    return this.#stores.list.find((store) => isWithin(path, store.path));
  }

  async #finishEarly(path: Path, { early, condition, attributes }: Upload): Promise<WrittenFile | undefined> {
    // The mount may have lost its permission since the upload began.
    if (early?.isRunning === true) await this.checkWritable(path, this.#parts.signal).catch(() => early.abandon());
    return early?.finish({ path, ...commitConditionOf(condition) }, attributes);
  }

  /** A staged upload releases its upload slot while it waits for its commit. */
  async #writeInTurn(path: Path, upload: Upload, hooks?: StagingHooks): Promise<Outcome> {
    const release = await this.#uploads.take({ store: this.#knownStoreOf(path)?.id });
    const turn = Promise.withResolvers<void>();
    void turn.promise.then(release);
    const signal = hooks?.signal ?? this.#parts.signal;
    const beforeCommit = async (): Promise<void> => {
      if (hooks === undefined) return;
      turn.resolve();
      await hooks.beforeCommit();
    };
    const { clock } = this.#parts;
    let furthest = { bytes: 0, atMs: clock.monotonicMs() };
    const pieces = async function* (file: BodyFile): AsyncGenerator<Uint8Array> {
      let bytes = 0;
      for await (const piece of file.pieces()) {
        bytes += piece.length;
        if (bytes > furthest.bytes) furthest = { bytes, atMs: clock.monotonicMs() };
        yield piece;
      }
    };
    const body = (): WriteBody => (upload.bodyFile === undefined ? new Uint8Array() : pieces(upload.bodyFile));
    try {
      return await this.#repeat(
        path,
        (client) => this.#write(client, path, upload, body, { signal, beforeCommit }),
        signal,
        () => furthest.atMs,
      );
    } finally {
      turn.resolve();
    }
  }

  /** A refused write is repeated, conditional on the file that it has found, if it would destroy nothing of that. */
  async #write(
    client: GatewayClient,
    path: Path,
    upload: Upload,
    body: () => WriteBody,
    hooks: StagingHooks,
  ): Promise<Outcome> {
    const { key, sizeBytes, bodyFile, attributes, condition: wanted } = upload;
    let condition = commitConditionOf(wanted);
    const metadata = this.#metadataOf(key, attributes, condition);
    const options = { ...hooks, sizeBytes, metadata, recursive: false, ...(bodyFile && { bodyFile }) };
    for (let attempt = 1; ; attempt++) {
      try {
        return await client.write(path, body(), { ...options, ...condition });
      } catch (error) {
        if (wanted === "any" || !isHeadpondError(error, "already-exists", "version-mismatch")) throw error;
        const status = await client.stat(path, { signal: hooks.signal }).catch(unlessAbsent);
        const found = baseOf(status);
        const isOwn = status !== undefined && metadataOf(status, writerRecord)["id"] === metadata[writerRecord]?.["id"];
        const isLast = attempt === writerLimits.conditionAttemptsMax;
        if (wanted === "exclusive") {
          if (!isOwn || isLast) throw error;
        } else {
          const mayReplace = !isLast && (isOwn || isUnchanged(wanted.base, found));
          if (wanted.yields && !isOwn && (!mayReplace || isUnchanged("absent", found))) return { found };
          if (!mayReplace) throw conflict(path, wanted.base, found);
        }
        condition = commitConditionOf({ base: found, yields: false });
      }
    }
  }

  /** As in `#adjust`, root is not recorded. */
  #metadataOf(key: number, attributes: AttributeChanges, { exclusive, ifEtag }: CommitCondition): ContentMetadata {
    const { uid = 0, gid = 0, ...rest } = attributes;
    const isConditional = exclusive === true || ifEtag !== undefined;
    return {
      ...attributesMetadata({ ...rest, ...(uid !== 0 && { uid }), ...(gid !== 0 && { gid }) }),
      ...(isConditional && { [writerRecord]: { id: `${this.#parts.mountId}/${key}` } }),
    };
  }

  /** Sets the attributes that differ. Root is recorded only in place of another owner. */
  async #adjust(path: Path, status: FileStatus, wanted: AttributeChanges): Promise<Entry> {
    const entry = entryOf(status);
    const shown = { uid: 0, gid: 0, ...entry };
    const differing = Object.entries(wanted).filter(([name, value]) => shown[name as keyof AttributeChanges] !== value);
    const changes: AttributeChanges = Object.fromEntries(differing);
    await this.#setAttributes(path, status, changes);
    return { ...entry, ...changes };
  }

  /** Also moves the attributes that were committed with the content into the inode, where `changes` override them. */
  async #setAttributes(path: Path, status: FileStatus, changes: AttributeChanges): Promise<void> {
    const committed = committedAttributesOf(status);
    if (committed === undefined && Object.keys(changes).length === 0) return;
    const { uid, gid, ...rest } = { ...committed, ...changes };
    const request = {
      ...rest,
      ...(uid !== undefined && { owner: `${uid}` }),
      ...(gid !== undefined && { group: `${gid}` }),
      ...(committed !== undefined && { remove: [attributesRecord] }),
    };
    await this.#repeat(path, (client) => client.setAttributes(path, request, { signal: this.#parts.signal }));
  }

  #stat(path: Path): Promise<FileStatus> {
    return this.#repeat(path, (client) => client.stat(path, { signal: this.#parts.signal }));
  }

  /**
   * The masters store a refusal under its request id, so a change that had to wait for another one needs a new id. The
   * next server gets the same refusals, and so arrives at the same id.
   */
  #once<T>(
    path: Path,
    key: bigint,
    change: (client: GatewayClient, options: { requestId: string; signal: AbortSignal }) => Promise<T>,
  ): Promise<T> {
    const { mountId, signal } = this.#parts;
    let attempt = 0;
    return this.#repeat(path, (client) =>
      change(client, { requestId: `fuse/${mountId}/${key}/${attempt}`, signal }).catch((error: unknown) => {
        const isConflict = isHeadpondError(error, "unavailable") && error.details?.["intentId"] !== undefined;
        if (isConflict || isHeadpondError(error, "overloaded")) attempt++;
        throw error;
      }),
    );
  }

  #repeat<T>(
    path: Path,
    step: (client: GatewayClient) => Promise<T>,
    signal = this.#parts.signal,
    progressedMs?: () => number,
  ): Promise<T> {
    const { root, access, clock, options, report } = this.#parts;
    const quietUntilMs = clock.monotonicMs() + writerLimits.quietRetryMs;
    const onRetry = (error: unknown): void => {
      if (clock.monotonicMs() < quietUntilMs) return;
      report({ operation: "change", path: within(root, path), message: `retrying: ${toHeadpondError(error).message}` });
    };
    const attempt = async (): Promise<T> => {
      signal.throwIfAborted();
      try {
        return await step((await access.caller()).client);
      } catch (error) {
        // Space comes back only when files are removed, so a writer should not wait for it.
        throw isHeadpondError(error, "no-space") ? new FuseError("ENOSPC", error.message) : error;
      }
    };
    return retrying(attempt, { clock, signal, onRetry, progressedMs, timeoutMs: options.timeoutMs });
  }
}

export const unlessAbsent = ignoring("not-found", "not-a-directory");
