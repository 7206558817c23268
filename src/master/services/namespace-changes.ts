/**
 * RPCs that change the namespace. Each validates the request, looks the path up in the under store, stamps the leader's
 * time and proposes the command. Under a mount it also executes the intent before it replies.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileStatus } from "../../base/file.ts";
import type { InodeId } from "../../base/ids.ts";
import { type Path, parsePath } from "../../base/path.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { CommandResults, InodeDone } from "../../namespace/command.ts";
import { createdMark } from "../../namespace/explicit-directories.ts";
import type { InodeRef } from "../../rpc/master/namespace-changes.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { RequestContext } from "../../rpc/server.ts";
import { type Leadership, stampOf } from "../leader/leadership.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

/** A `Create` whose optional fields are assigned after construction. */

/** Default modes of new inodes. */
const fileMode = 0o644;
const directoryMode = 0o755;
const noAttributes = Object.freeze({});
const defaultOwner = "root";

export type NamespaceChangesDependencies = {
  readonly leadership: Leadership;
  /** Unpins the files that loads with a selection have pinned at or below a path. */
  readonly unpinSelected: (path: Path) => Promise<void>;
  /** Called after a removal. */
  readonly onRemoved: () => void;
};

export class NamespaceChanges {
  readonly #leadership: Leadership;
  readonly #unpinSelected: (path: Path) => Promise<void>;
  readonly #onRemoved: () => void;

  constructor(dependencies: NamespaceChangesDependencies) {
    this.#leadership = dependencies.leadership;
    this.#unpinSelected = dependencies.unpinSelected;
    this.#onRemoved = dependencies.onRemoved;
  }

  async create(request: Request<"create">, context: RequestContext): Promise<Reply<"create">> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    await (leadership.beforeChange(path) ?? leadership.backPressure());
    const done = await leadership.proposer.propose({
      kind: "create",
      path,
      exclusive: request.exclusive ?? false,
      recursive: request.recursive ?? false,
      forWriting: request.forWriting ?? false,
      mode: request.mode ?? fileMode,
      owner: defaultOwner,
      group: defaultOwner,
      attributes: request.attributes ?? noAttributes,
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    leadership.sync.nameMade(path);
    const { mountId, key, intentId } = done;
    if (intentId === undefined || mountId === undefined || key === undefined || request.forWriting === true) {
      const reply = createdReply(done);
      const hasNoStore = mountId !== undefined && isWorkerStorage(leadership.mountById(mountId));
      return hasNoStore && reply.target !== undefined ? { ...reply, target: { ...reply.target, hasNoStore } } : reply;
    }
    // No client uploads an empty file, so the master writes it to the under store.
    const info = await this.#leadership.intents.writeEmpty(intentId, context.remainingMs());
    const completing = leadership.proposer.propose({
      kind: "complete",
      inodeId: done.inodeId,
      contentVersion: done.contentVersion,
      sizeBytes: 0,
      etag: info.etag,
      modifiedMs: Math.floor(info.modifiedMs),
      timeMs: leadership.proposer.nowMs(),
    });
    const completed = await completing.catch((cause: unknown) => {
      if (!isHeadpondError(cause) || !cause.retryable) throw cause;
      const message = `${path} is in the under store, but is not recorded yet: ${cause.message}`;
      throw new HeadpondError("unknown-outcome", message, { cause });
    });
    return { ...createdReply(done), version: completed.version };
  }

  async complete(request: Request<"complete">): Promise<Reply<"complete">> {
    const { inodeId, contentVersion, sizeBytes, etag, modifiedMs, digest } = request;
    const { proposer, namespace } = this.#leadership;
    const before = namespace.get(inodeId);
    const isAlone = contentVersion === (before?.complete === true ? before.contentVersion + 1 : 1);
    try {
      const done = await proposer.propose({
        kind: "complete",
        inodeId,
        contentVersion,
        sizeBytes,
        etag,
        modifiedMs,
        ...defined({ digest }),
        ...stampOf(request, proposer.nowMs()),
      });
      // A concurrent write may have reached the store after this one.
      if (!isAlone) await this.#refreshFromStore(inodeId).catch(() => {});
      return { inodeId, version: done.version, contentVersion };
    } catch (error) {
      if (!isHeadpondError(error, "version-mismatch")) throw error;
      // A later write superseded this one, but the store may still have received this one last.
      const present = await this.#refreshFromStore(inodeId).catch(() => undefined);
      if (present?.etag !== etag) throw error;
      return refOf(present);
    }
  }

  /** Only the under store knows which of two concurrent writes arrived last. */
  async #refreshFromStore(inodeId: InodeId): Promise<FileStatus | undefined> {
    const { namespace, sync } = this.#leadership;
    const path = namespace.get(inodeId)?.path as Path | undefined;
    const mount = path === undefined ? undefined : this.#leadership.mountOf(path);
    if (path !== undefined && mount !== undefined) await sync.refreshPath(path, mount);
    return namespace.get(inodeId);
  }

  /** Ends the intent of a failed write, so that other writers need not wait for it to expire. */
  async abandon(request: Request<"abandon">, context: RequestContext): Promise<Reply<"abandon">> {
    const { namespace, intents } = this.#leadership;
    const { inodeId, contentVersion } = request;
    const intent = namespace
      .openIntents()
      .find((open) => open.kind === "create" && open.inodeId === inodeId && open.contentVersion === contentVersion);
    if (intent === undefined) return {};
    const error = new HeadpondError("cancelled", `the writer of ${intent.path} aborted the write`);
    await intents.undo(intent, error, context.remainingMs());
    return {};
  }

  async mkdir(request: Request<"mkdir">, context: RequestContext): Promise<InodeRef> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    await (leadership.beforeChange(path) ?? leadership.backPressure());
    const recursive = request.recursive ?? false;
    const done = await leadership.proposer.propose({
      kind: "mkdir",
      path,
      recursive,
      exclusive: !recursive,
      mode: request.mode ?? directoryMode,
      owner: defaultOwner,
      group: defaultOwner,
      attributes: request.attributes ?? (leadership.mountOf(path) === undefined ? noAttributes : createdMark),
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    if (done.intentId === undefined) return { inodeId: done.inodeId, version: done.version, contentVersion: 0 };
    await leadership.intents.settle(done.intentId, context.remainingMs());
    leadership.sync.nameMade(path);
    return refOf(leadership.namespace.stat(path));
  }

  async symlink(request: Request<"symlink">, context: RequestContext): Promise<InodeRef> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    await (leadership.beforeChange(path) ?? leadership.backPressure());
    const done = await leadership.proposer.propose({
      kind: "symlink",
      path,
      target: request.linkTarget,
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    if (done.intentId === undefined) return { inodeId: done.inodeId, version: done.version, contentVersion: 1 };
    await leadership.intents.settle(done.intentId, context.remainingMs());
    leadership.sync.nameMade(path);
    const made = leadership.namespace.find(path);
    if (made !== undefined) return refOf(made);
    // Another client has removed it already. A repeated request gets the stored result, which names the inode.
    if (request.origin !== undefined || request.requestId !== undefined) return this.symlink(request, context);
    throw new HeadpondError("unknown-outcome", `${path} was changed while the link was created`);
  }

  async remove(request: Request<"remove">, context: RequestContext): Promise<Reply<"remove">> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    const status = leadership.namespace.find(path);
    const mount = leadership.mountOf(path);
    if (mount !== undefined) {
      await leadership.waitForStore(path, mount, leadership.sync.beforeRead(path, mount, status));
      // A directory is only known to be empty after it has been listed.
      if (request.recursive !== true && leadership.namespace.find(path)?.kind === "directory") {
        await leadership.waitForStore(path, mount, leadership.sync.beforeList(path, mount));
      }
    }
    let { ifVersion } = request;
    if (request.ifImplicit === true) {
      if (leadership.namespace.isExplicit(path)) {
        throw new HeadpondError("version-mismatch", `${path} was created explicitly or has settings`);
      }
      // A setting that is made before the removal is applied changes the version.
      ifVersion ??= leadership.namespace.stat(path).version;
    }
    const done = await leadership.proposer.propose({
      kind: "remove",
      path,
      recursive: request.recursive ?? false,
      ...defined({ expect: request.expect, ifVersion }),
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    if (done.intentId !== undefined) await leadership.intents.settle(done.intentId, context.remainingMs());
    this.#onRemoved();
    return {};
  }

  async rename(
    request: Request<"rename">,
    context: RequestContext,
    prepared: (from: Path, to: Path, rename: () => Promise<InodeRef>) => Promise<InodeRef>,
  ): Promise<InodeRef> {
    const leadership = this.#leadership;
    const from = parsePath(request.from);
    const to = parsePath(request.to);
    await leadership.beforeChange(from);
    await leadership.beforeChange(to);
    return prepared(from, to, () => this.#rename(from, to, request, context));
  }

  async #rename(from: Path, to: Path, request: Request<"rename">, context: RequestContext): Promise<InodeRef> {
    const leadership = this.#leadership;
    const done = await leadership.proposer.propose({
      kind: "rename",
      from,
      to,
      replace: request.replace ?? true,
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    if (done.intentId !== undefined) await leadership.intents.settle(done.intentId, context.remainingMs());
    leadership.sync.nameMade(to);
    return this.#refOf(done);
  }

  async setAttributes(request: Request<"setAttributes">): Promise<InodeRef> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    await leadership.beforeChange(path);
    const { mode, owner, group, modifiedMs, ifVersion } = request;
    const done = await leadership.proposer.propose({
      kind: "set-attributes",
      path,
      set: request.set ?? noAttributes,
      remove: request.remove ?? [],
      ...defined({ mode, owner, group, modifiedMs, ifVersion }),
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    return this.#refOf(done);
  }

  async pin(request: Request<"pin">): Promise<InodeRef> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    await leadership.beforeChange(path);
    const { pinned } = request;
    const done = await leadership.proposer.propose({
      kind: "pin",
      path,
      pinned,
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    if (!pinned) await this.#unpinSelected(path);
    return this.#refOf(done);
  }

  async ttl(request: Request<"ttl">): Promise<InodeRef> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    await leadership.beforeChange(path);
    const done = await leadership.proposer.propose({
      kind: "ttl",
      path,
      ttlMs: request.ttlMs ?? null,
      action: request.action ?? "free",
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    return this.#refOf(done);
  }

  async replicas(request: Request<"replicas">): Promise<InodeRef> {
    const leadership = this.#leadership;
    const path = parsePath(request.path);
    await leadership.beforeChange(path);
    const { min, max } = request;
    if (min > max)
      throw new HeadpondError("invalid", `${path}: the minimum replica count (${min}) exceeds the maximum (${max})`);
    const done = await leadership.proposer.propose({
      kind: "replicas",
      path,
      min,
      max,
      ...stampOf(request, leadership.proposer.nowMs()),
    });
    return this.#refOf(done);
  }

  /**
   * Returns the version that this change produced. With a later version, the client could undo another client's change
   * through `ifVersion`. Only a change that waited for its under store produces its final version later.
   */
  #refOf({ inodeId, version, intentId }: InodeDone): InodeRef {
    const status = this.#leadership.namespace.get(inodeId);
    const own = intentId === undefined ? version : (status?.version ?? version);
    return { inodeId, version: own, contentVersion: status?.contentVersion ?? 0 };
  }
}

function createdReply(done: CommandResults["create"]): Reply<"create"> {
  const { inodeId, version, contentVersion, created, mountId, key } = done;
  const reply: Reply<"create"> = { inodeId, version, contentVersion, created };
  if (mountId !== undefined && key !== undefined && done.intentId !== undefined) reply.target = { mountId, key };
  return reply;
}

function refOf({ inodeId, version, contentVersion }: FileStatus): InodeRef {
  return { inodeId, version, contentVersion };
}
