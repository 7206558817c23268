/**
 * The leader's part of the write protocol (docs/internals/writes.md): begins, commits and aborts staged writes, expires
 * those whose client stopped renewing its lease, and frees what aborted writes left on workers and in under stores.
 * Leases live in the leader's memory, and a new leader starts them again. Safety does not depend on them: only the
 * journal decides whether a write is committed or aborted.
 */

import type { WriteCondition } from "../../base/content-metadata.ts";
import { errorFromDocument, HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { KeyedMutex } from "../../base/mutex.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { Slots } from "../../base/slots.ts";
import { isRefusedLink } from "../../base/symlinks.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { CommittedFile, CommitWrite } from "../../namespace/command.ts";
import { keyOf, type MountRow } from "../../namespace/registry.ts";
import type { StagedWrite } from "../../namespace/staged-writes.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import type { ObjectStaging } from "../../under-store/staging.ts";
import type { Terms } from "../state/term.ts";
import type { UnderStores } from "../state/under-stores.ts";
import { type Leadership, stampOf } from "./leadership.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

export type StagedWriteLimits = {
  /** A write that is not renewed for this long is aborted. */
  readonly leaseMs: number;
  /** Between attempts to discard a staged object. */
  readonly discardRetryMs: number;
  /** A staged object is discarded a second time after this, because a worker may still have been writing it. */
  readonly discardAgainMs: number;
  readonly discardsAtOnce: number;
  /** Discards that each mount may run, even if those of other mounts have reached `discardsAtOnce`. */
  readonly discardsPerMount: number;
};

const stagedWriteLimits: StagedWriteLimits = {
  leaseMs: 20_000,
  discardRetryMs: 30_000,
  discardAgainMs: 2000,
  discardsAtOnce: 32,
  discardsPerMount: 4,
};

export type StagedWritesDependencies = {
  readonly terms: Terms;
  readonly leadership: Leadership;
  readonly stores: Pick<UnderStores, "of">;
  readonly pins: { freeEverywhere(ids: readonly FileVersionId[]): void };
  /** The workers that have space for a file, if others do not. */
  readonly workersWithSpace: (sizeBytes: number) => Reply<"beginWrite">["workersWithSpace"];
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits?: Partial<StagedWriteLimits> | undefined;
};

class TermState {
  /** Monotonic times: for an open write, the end of its lease; for an aborted one, of the next discard. */
  readonly dueMs = new Map<FileVersionId, number>();
  readonly discardedOnce = new Set<FileVersionId>();
}

export class StagedWriteService {
  readonly #deps: StagedWritesDependencies;
  readonly #limits: StagedWriteLimits;
  /** Commits of one path queue here, so that they do not fail on each other's intent. */
  readonly #commits = new KeyedMutex<Path>();
  readonly #discarding = new Set<FileVersionId>();
  readonly #discardSlots: Slots;
  readonly #state: () => TermState;

  constructor(dependencies: StagedWritesDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
    this.#limits = { ...stagedWriteLimits, ...dependencies.limits };
    const { discardsAtOnce: limit, discardsPerMount: perStore } = this.#limits;
    this.#discardSlots = new Slots({ name: "discards", limit, reserve: { perStore } });
  }

  /** Throws `unsupported` for a store without staging, to which the client must write directly. */
  async begin(
    request: Request<"beginWrite">,
    { signal, isSoleWriter }: Pick<RequestContext, "signal"> & { readonly isSoleWriter?: boolean },
  ): Promise<Reply<"beginWrite">> {
    const { leadership, workersWithSpace } = this.#deps;
    const { proposer } = leadership;
    const path = parsePath(request.path);
    const condition = conditionOf(request);
    await (leadership.beforeChange(path) ?? leadership.backPressure());
    const mount = leadership.mountOf(path);
    if (mount === undefined) {
      throw new HeadpondError("no-mount", `${path} is under no mount: mount an under store above it to store content`);
    }
    const hasNoStore = isWorkerStorage(mount);
    const { recursive = true, sizeBytes } = request;
    const isRefused = mount.readOnly || path === mount.path;
    const staging = hasNoStore || isRefused ? undefined : await this.#stagingOf(mount);
    const known = { signal, isSoleWriter, ifAbsent: condition.exclusive };
    const begun = staging && leadership.sync.silence.askOnce(mount.id, () => staging.begin(keyOf(mount, path), known));
    const handle = await begun?.catch((error: unknown) => {
      if (!isHeadpondError(error, "denied", "read-only") || isRefusedLink(error)) throw error;
      // The workers may have more rights than the masters, which is enough for a direct write.
      this.#deps.logger.warn("this master cannot write to an under store, so a write is not staged", { path, error });
      throw new HeadpondError("unsupported", error.message, { cause: error });
    });
    const named = handle === undefined ? {} : { handle };
    const command = { path, recursive, mountId: mount.id, ...named, ...condition };
    const { id, key } = await proposer
      .propose({ kind: "begin-write", ...command, timeMs: proposer.nowMs() })
      .catch((error: unknown) => {
        // No client learns the handle, so the staged object is empty whether or not this works.
        if (handle !== undefined) staging?.discard(keyOf(mount, path), handle).catch(() => {});
        throw error;
      });
    const preferred = hasNoStore && sizeBytes !== undefined ? workersWithSpace(sizeBytes) : undefined;
    const reply = { id, mountId: mount.id, key, leaseMs: this.#limits.leaseMs, ...named };
    return preferred === undefined ? reply : { ...reply, workersWithSpace: preferred };
  }

  renew({ id, path }: Request<"renewWrite">): Reply<"renewWrite"> {
    const write = this.#find(id, path);
    if (write?.state === "open") this.#state().dueMs.set(id, this.#deps.clock.monotonicMs() + this.#limits.leaseMs);
    if (write?.state === "publishing")
      return { isOpen: true, isPublishing: this.#deps.leadership.intents.isProgressing(write.path) };
    return { isOpen: write !== undefined && write.state !== "aborted" };
  }

  /** `team`: that of the writer, if it has one. */
  async commit(request: Request<"commitWrite">, context: RequestContext, team?: string): Promise<Reply<"commitWrite">> {
    const { id, sha256, sizeBytes, etag, modifiedMs, receipt, metadata = {}, recursive = true } = request;
    const path = parsePath(request.path);
    const { leadership } = this.#deps;
    const isCharged = isWorkerStorage(leadership.mountOf(path));
    const command = {
      kind: "commit-write",
      id,
      path,
      recursive,
      content: { sha256, metadata },
      stored: { sizeBytes, etag, modifiedMs },
      ...(receipt === undefined ? {} : { receipt }),
      ...(isCharged && team !== undefined && { writer: team }),
      ...conditionOf(request),
      ...stampOf(request, 0),
    } as const;
    const isPublished = this.#find(id, path)?.handle !== undefined;
    try {
      const commit = (): Promise<CommittedFile> => this.#commit(command, context);
      return await (isPublished ? this.#commits.run(path, commit) : commit());
    } finally {
      this.#freeIfAborted(id);
    }
  }

  async abort({ id, path, handle }: Request<"abortWrite">): Promise<Reply<"abortWrite">> {
    const state = this.#find(id, path)?.state;
    const isPastDiscard = state === undefined || (state === "aborted" && this.#state().discardedOnce.has(id));
    if (state === "open") await this.#abort(id);
    else if (isPastDiscard && handle !== undefined) await this.#discardLate(parsePath(path), handle);
    return {};
  }

  /** A client that was suspended for longer than its lease may have staged its object after the last discard. */
  async #discardLate(path: Path, handle: string): Promise<void> {
    const { leadership, logger } = this.#deps;
    const mount = leadership.mountOf(path);
    if (mount === undefined || mount.readOnly || path === mount.path) return;
    // Access control has checked only the path, and the writes of several paths may be staged in one directory.
    if (leadership.namespace.stagedWrites().some((write) => write.handle === handle && write.state !== "aborted"))
      return;
    try {
      const staging = await this.#stagingOf(mount);
      await leadership.sync.silence.askOnce(mount.id, () => staging.discard(keyOf(mount, path), handle));
    } catch (error) {
      logger.warn("failed to discard a staged object", { path, error });
    }
  }

  /** Aborts writes whose lease has expired, and retries failed discards. Call periodically. */
  async sweep(): Promise<void> {
    const { leadership, clock, logger } = this.#deps;
    const nowMs = clock.monotonicMs();
    for (const id of this.#state().dueMs.keys()) {
      if (leadership.namespace.stagedWrite(id) !== undefined) continue;
      this.#state().dueMs.delete(id);
      this.#state().discardedOnce.delete(id);
    }
    const expired: Promise<void>[] = [];
    for (const { id, path, state } of leadership.namespace.stagedWrites()) {
      const dueMs = this.#state().dueMs.get(id) ?? (state === "open" ? nowMs + this.#limits.leaseMs : nowMs);
      this.#state().dueMs.set(id, dueMs);
      if (dueMs > nowMs) continue;
      if (state === "aborted") this.#freeIfAborted(id);
      if (state !== "open") continue;
      logger.info("aborting a write whose lease has expired", { id, path });
      expired.push(this.#abort(id));
    }
    await Promise.all(expired);
  }

  async #commit(command: CommitWrite, context: RequestContext): Promise<CommittedFile> {
    const { leadership } = this.#deps;
    const { proposer, intents, sync } = leadership;
    const { path, exclusive, ifEtag } = command;
    const mount = leadership.mountOf(path);
    await intents.idle(path, context.remainingMs());
    // Conditions also hold against programs that write to the store directly, and not every store checks them.
    if (mount !== undefined && (exclusive === true || ifEtag !== undefined)) {
      await leadership.waitForStore(path, mount, sync.refreshPath(path, mount));
    }
    const done = await proposer.propose({ ...command, timeMs: proposer.nowMs() });
    if ("file" in done) return done.file;
    const published = await intents.settle(done.intentId, context.remainingMs());
    sync.nameMade(path);
    if (published?.ok === false) throw errorFromDocument(published.error);
    if (published !== undefined && "file" in published) return published.file;
    // The intent ended before this request could wait for it. A retry gets the result from its session.
    throw new HeadpondError("unknown-outcome", `the commit of ${path} has ended: repeat the request for its result`);
  }

  async #abort(id: FileVersionId): Promise<void> {
    const { proposer } = this.#deps.leadership;
    await proposer.propose({ kind: "abort-write", id, timeMs: proposer.nowMs() });
    this.#freeIfAborted(id);
  }

  #freeIfAborted(id: FileVersionId): void {
    const { leadership, pins } = this.#deps;
    const write = leadership.namespace.stagedWrite(id);
    if (write?.state !== "aborted" || !leadership.leads) return;
    // Copies that are reported later are found as dead versions.
    pins.freeEverywhere([id]);
    void this.#discard(write);
  }

  /** Never rejects. */
  async #discard({ id, mountId, key, handle }: StagedWrite): Promise<void> {
    const { leadership, clock, logger } = this.#deps;
    const { proposer } = leadership;
    const mount = leadership.mountById(mountId);
    this.#state().dueMs.set(id, clock.monotonicMs());
    if (mount === undefined || this.#discarding.has(id)) return;
    const release = this.#discardSlots.tryTake({ store: mountId });
    if (release === undefined) return;
    this.#discarding.add(id);
    try {
      if (handle !== undefined) {
        await (await this.#stagingOf(mount)).discard(key, handle).catch((error: unknown) => {
          if (toHeadpondError(error).retryable) throw error;
          logger.warn("cannot delete the staged object of an aborted write: delete it by hand", {
            objectKey: key,
            handle,
            error,
          });
        });
        if (!this.#state().discardedOnce.has(id)) {
          this.#state().discardedOnce.add(id);
          this.#state().dueMs.set(id, clock.monotonicMs() + this.#limits.discardAgainMs);
          return;
        }
      }
      await proposer.propose({ kind: "abort-write", id, isDiscarded: true, timeMs: proposer.nowMs() });
    } catch (error) {
      this.#state().dueMs.set(id, clock.monotonicMs() + this.#limits.discardRetryMs);
      if (!isHeadpondError(error, "not-leader")) logger.warn("failed to discard a staged object", { key, error });
    } finally {
      this.#discarding.delete(id);
      release();
    }
  }

  /** Access control checks the path of a request, so the id must belong to that path. */
  #find(id: FileVersionId, path: string): StagedWrite | undefined {
    const write = this.#deps.leadership.namespace.stagedWrite(id);
    return write?.path === parsePath(path) ? write : undefined;
  }

  async #stagingOf(mount: MountRow): Promise<ObjectStaging> {
    const { staging, uri } = await this.#deps.stores.of(mount);
    if (staging === undefined) throw new HeadpondError("unsupported", `${uri} does not support staged writes`);
    return staging;
  }
}

function conditionOf({ exclusive, ifEtag, within }: Pick<Request<"beginWrite">, keyof WriteCondition>): WriteCondition {
  return {
    ...(exclusive === true ? { exclusive } : {}),
    ...(ifEtag === undefined ? {} : { ifEtag }),
    ...(within === undefined ? {} : { within: parsePath(within) }),
  };
}
