/**
 * What a program does with a Headpond cluster. The client finds the leader, retries safely and reads bytes from the nearest
 * worker; `connect.ts` makes one.
 *
 * Promises: a change is made exactly once, however often it is sent; one whose fate is not known fails with
 * `unknown-outcome` and nothing else; reads are linearizable unless asked otherwise; a read never mixes two contents.
 */

import type { Credential, Identification } from "../base/auth/access.ts";
import type {
  ClusterStatus,
  DrainStatus,
  JobStatus,
  LoadPlan,
  ModelStatus,
  Revision,
  WorkerAddress,
  WorkerList,
} from "../base/cluster.ts";
import type { ClusterLink } from "../base/cluster-chain.ts";
import type { Attributes, FileDescriptor, FileKind, FileStatus, MountInfo, TtlAction } from "../base/file.ts";
import type { FileVersionId, InodeId, JobId, WorkerId } from "../base/ids.ts";
import type { Place } from "../base/place.ts";
import type { Clock } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { BackupItem, JournalStatus } from "../rpc/journal-schemas.ts";
import {
  type BackupRequest,
  type ChangeEvent,
  type CheckpointResult,
  type CreatedFile,
  type FileLocation,
  type FreedBytes,
  type InodeRef,
  type JournalVerification,
  masterService,
  type ServerInfo,
  type SyncProgress,
} from "../rpc/master-service.ts";
import type { Method } from "../rpc/method.ts";
import { Aliases } from "./aliases.ts";
import type { DataPort } from "./data-port.ts";
import { Egress } from "./egress.ts";
import { HeadpondFile } from "./file.ts";
import { FileSource, type Whereabouts } from "./file-source.ts";
import { Hooks } from "./hooks.ts";
import { LoadJob, watchJob } from "./job.ts";
import { listRows } from "./listing.ts";
import type { CallOptions, MasterCallOptions, MasterCalls } from "./master-calls.ts";
import { Membership } from "./membership.ts";
import { MetadataCache } from "./metadata-cache.ts";
import { Permissions } from "./permissions.ts";
import { Policies } from "./policies.ts";
import { PriceList } from "./prices.ts";
import { type ReadOptions, readFields, told } from "./read-options.ts";
import { Session } from "./session.ts";
import { type WatchOptions, watchChanges } from "./watch.ts";
import { chooseWorkers } from "./worker-choice.ts";
import { WorkerHealth } from "./worker-health.ts";
import { writeInTurn } from "./write-turn.ts";
import { type WriteBody, type WrittenFile, writeFile } from "./writer.ts";

const methods = masterService.methods;

/** Of every change. */
export type ChangeOptions = CallOptions & {
  /** Unique in the cluster; a retry with it, also by another process, is applied once and gets the first result. */
  readonly requestId?: string;
};
/** Of `mount`. */
export type MountOptions = ChangeOptions & {
  /** Nothing below the mount can be written, renamed or removed. Default false. */
  readonly readOnly?: boolean;
  /** Of the under store, e.g. `{ region: "eu-west-1" }` (docs/under-stores.md). */
  readonly options?: Readonly<Record<string, string>>;
};
/** Of `list`. */
export type ListOptions = ReadOptions & {
  /** The whole tree, depth first. Default false: children only. */
  readonly recursive?: boolean;
  /** Children whose names come after this one (UTF-8 order). */
  readonly afterName?: string;
  /** At most so many entries. Default: all. */
  readonly limit?: number;
};
/** Of `create`. */
export type CreateOptions = ChangeOptions & {
  /** Fail with `already-exists` if there is such a file. Default false. */
  readonly exclusive?: boolean;
  /** Make missing parents. Default false: `not-found`. */
  readonly recursive?: boolean;
  /** POSIX permission bits, e.g. `0o644`. */
  readonly mode?: number;
  readonly attributes?: Attributes;
};
/** Of `mkdir`. */
export type MakeDirectoryOptions = Omit<CreateOptions, "exclusive">;
/** Of `remove`. */
export type RemoveOptions = ChangeOptions & {
  /** With all that is below it. Default false: `not-empty`. */
  readonly recursive?: boolean;
  /** Remove nothing else: `is-a-directory`, `not-a-directory`. */
  readonly expect?: FileKind;
  /** Only if the inode's version is this one (`stat`), else `version-mismatch`. */
  readonly ifVersion?: number;
};
/** What is absent stays as it is. */
export type AttributeChanges = {
  readonly set?: Attributes;
  /** Names of attributes that go. */
  readonly remove?: readonly string[];
  /** POSIX permission bits, e.g. `0o644`. */
  readonly mode?: number;
  readonly owner?: string;
  readonly group?: string;
  /** Milliseconds since 1970. */
  readonly modifiedMs?: number;
};
/** Of `write`. */
export type WriteOptions = ChangeOptions & {
  /** Of a body that comes in pieces; a body of another length is refused. */
  readonly sizeBytes?: number;
  /** Fail with `already-exists` if there is such a file. */
  readonly exclusive?: boolean;
  /**
   * Replace this content only (`etag` of `stat`): else `version-mismatch`, also while somebody else replaces it under such a condition. Writers
   * without one take no turns.
   */
  readonly ifEtag?: string;
  /** Make missing parents; default true. */
  readonly recursive?: boolean;
};
/** Of `load` and `planLoad`. */
export type LoadOptions = ChangeOptions & {
  /** `all`, a number of workers, a place selector such as `zone=a`, or `worker=w1|w2`. Default `all`. */
  readonly to?: string;
  /** 0 (least) to 9. Default 5. */
  readonly priority?: number;
  /** Keep the bytes against eviction. Default false. */
  readonly pin?: boolean;
};

/**
 * What the client is made of; `connect` fills it with the real world.
 * @internal
 */
export type ClientParts = {
  readonly masters: MasterCalls;
  readonly dataPort: DataPort;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly place?: Place | undefined;
  /** Asked before all other workers, and when no master tells of any: a gateway's own. */
  readonly preferredWorker?: WorkerAddress | undefined;
  readonly staleOnUnavailable?: boolean | undefined;
  readonly clientName?: string | undefined;
};

/** The list of workers as last told by a master, and how that one names it. */
type KnownWorkers = { readonly list: WorkerList; readonly tag?: string | undefined };

/**
 * A connection to a cluster, made by `connect`. Calls fail with `HeadpondError`: `code` says what happened, `retryable` whether the
 * same call may succeed later, and `outcome` whether a change may have taken effect all the same. Any call can end as `unavailable`
 * (no master answers), `timeout` or `cancelled`; a change also as `unknown-outcome`. Times are in milliseconds, sizes in bytes.
 *
 * @example
 * await using client = connect({ masters: "m1:7070" });
 */
export class HeadpondClient implements AsyncDisposable {
  readonly #masters: MasterCalls;
  readonly #parts: ClientParts;
  readonly #session: Session;
  readonly #health: WorkerHealth;
  readonly #lastAnswers: MetadataCache | undefined;
  #workers: KnownWorkers = { list: { version: 0, workers: [] } };

  /** @internal */
  constructor(parts: ClientParts) {
    this.#parts = parts;
    this.#masters = parts.masters;
    this.#session = new Session({ ...parts, clientName: parts.clientName ?? "headpond-sdk" });
    this.#health = new WorkerHealth(parts);
    if (parts.staleOnUnavailable === true) this.#lastAnswers = new MetadataCache(parts);
  }

  // Mounts.

  /**
   * Shows an under store below `path`, which is made if it is missing. `already-exists`: there is a mount; `not-empty`: the directory
   * has children. The answer has no secrets.
   *
   * @example
   * await client.mount("/models", "s3://weights/prod", { readOnly: true });
   */
  mount(path: string, uri: string, options: MountOptions = {}): Promise<MountInfo> {
    const { readOnly, options: storeOptions } = options;
    return this.#session.change(
      methods.mount,
      { path, uri, ...defined({ readOnly, options: storeOptions }), ...requested(options) },
      options,
    );
  }

  /**
   * Takes the mount and all that it shows out of the namespace; the under store keeps everything.
   *
   * @example
   * await client.unmount("/models");
   */
  async unmount(path: string, options: ChangeOptions & { readonly force?: boolean } = {}): Promise<void> {
    // An older master knows no such word.
    const request = { path, ...(options.force === true ? { force: true } : {}), ...requested(options) };
    await this.#session.change(methods.unmount, request, options);
  }

  /**
   * Whether the under store of a path really has the bytes of this content, whose digest it tells.
   * @internal
   */
  async confirm(path: string, etag: string, options: CallOptions = {}): Promise<boolean> {
    return (await this.#read(methods.confirm, { path, etag }, options)).isThere;
  }

  /**
   * Follows the clusters that are mounted at or below `path`; `passed` are those before this one. Returns which cluster this is.
   * @internal
   */
  checkChain(path: string, passed: readonly ClusterLink[], options: CallOptions = {}): Promise<ClusterLink> {
    return this.#read(methods.checkChain, { path, passed: [...passed] }, options);
  }

  /**
   * All mounts.
   *
   * @example
   * for (const { path, uri } of await client.mounts()) console.log(path, uri);
   */
  async mounts(options: ReadOptions = {}): Promise<readonly MountInfo[]> {
    return this.#lastKnown(
      "mounts",
      async () => told(await this.#read(methods.mounts, readFields(options), options), options).mounts,
    );
  }

  // The namespace.

  /**
   * An empty file, or (without `exclusive`) the one that is there: a lock, a marker. Bytes come by `write`.
   *
   * @example
   * await client.create("/locks/job-7", { exclusive: true, attributes: { owner: "me" } });
   */
  create(path: string, options: CreateOptions = {}): Promise<CreatedFile> {
    const { exclusive, recursive, mode, attributes } = options;
    const fields = defined({ exclusive, recursive, mode, attributes });
    return this.#session.change(methods.create, { path, ...fields, ...requested(options) }, options);
  }

  /**
   * What is at a path; `not-found` if nothing is.
   *
   * @example
   * const { sizeBytes, cachedBytes } = await client.stat("/models/acme/tiny/config.json");
   */
  stat(path: string, options: ReadOptions = {}): Promise<FileStatus> {
    const request = { path, ...readFields(options) };
    const ask = (): Promise<FileStatus> =>
      this.#read(methods.stat, request, options).then((reply) => told(reply, options).status);
    return this.#lastAnswers === undefined ? ask() : this.#lastAnswers.answer(`stat ${path}`, ask);
  }

  /**
   * Children in the order of their names, or the whole tree, depth first. A file is its own listing.
   *
   * @example
   * for await (const { path, sizeBytes } of client.list("/models", { recursive: true })) console.log(path, sizeBytes);
   */
  async *list(path: string, options: ListOptions = {}): AsyncGenerator<FileStatus, void, undefined> {
    const { recursive, afterName, limit } = options;
    const request = { path, ...defined({ recursive, afterName, limit }), ...readFields(options) };
    yield* listRows(this.#masters, request, options);
  }

  /**
   * A directory. `already-exists` if there is one, unless `recursive`.
   *
   * @example
   * await client.mkdir("/runs/7", { recursive: true });
   */
  mkdir(path: string, options: MakeDirectoryOptions = {}): Promise<InodeRef> {
    const { recursive, mode, attributes } = options;
    const fields = defined({ recursive, mode, attributes });
    return this.#session.change(methods.mkdir, { path, ...fields, ...requested(options) }, options);
  }

  /**
   * Removes a file or directory, below a mount also from the under store. `not-empty`: a directory has children, and `recursive` was not
   * asked for.
   *
   * @example
   * await client.remove("/runs/7", { recursive: true });
   */
  async remove(path: string, options: RemoveOptions = {}): Promise<void> {
    const { recursive, expect, ifVersion } = options;
    const fields = defined({ recursive, expect, ifVersion });
    await this.#session.change(methods.remove, { path, ...fields, ...requested(options) }, options);
  }

  /**
   * Moves a file or directory in one step. Replaces a file at `to` unless `replace` is false. `unsupported` between two mounts.
   *
   * @example
   * await client.rename("/out/part", "/out/done", { replace: false });
   */
  rename(from: string, to: string, options: ChangeOptions & { readonly replace?: boolean } = {}): Promise<InodeRef> {
    const fields = defined({ replace: options.replace });
    return this.#session.change(methods.rename, { from, to, ...fields, ...requested(options) }, options);
  }

  /**
   * Changes attributes, mode, owner or times. With `ifVersion`: only if the inode's version is this one, else `version-mismatch`.
   *
   * @example
   * await client.setAttributes("/locks/job-7", { set: { owner: "you" } }, { ifVersion: version });
   */
  setAttributes(
    path: string,
    changes: AttributeChanges,
    options: ChangeOptions & { readonly ifVersion?: number } = {},
  ): Promise<InodeRef> {
    const { set, remove, mode, owner, group, modifiedMs } = changes;
    const fields = defined({ set, mode, owner, group, modifiedMs, ifVersion: options.ifVersion });
    const removed = remove === undefined ? {} : { remove: [...remove] };
    return this.#session.change(methods.setAttributes, { path, ...fields, ...removed, ...requested(options) }, options);
  }

  /**
   * Pinned bytes are not evicted. A directory stands for all that is below it.
   *
   * @example
   * await client.pin("/models/acme/tiny");
   */
  pin(path: string, pinned = true, options: ChangeOptions = {}): Promise<InodeRef> {
    return this.#session.change(methods.pin, { path, pinned, ...requested(options) }, options);
  }

  /**
   * After `ttlMs` the cached bytes are freed (default), or the file is deleted. `undefined` takes the TTL away.
   *
   * @example
   * await client.ttl("/runs/7", 24 * 3600 * 1000, { action: "delete" });
   */
  ttl(
    path: string,
    ttlMs: number | undefined,
    options: ChangeOptions & { readonly action?: TtlAction } = {},
  ): Promise<InodeRef> {
    const fields = defined({ ttlMs, action: options.action });
    return this.#session.change(methods.ttl, { path, ...fields, ...requested(options) }, options);
  }

  /**
   * How many workers hold whole copies: the masters make missing ones and free those above `max`.
   *
   * @example
   * await client.replicas("/models/acme/tiny", { min: 2, max: 4 });
   */
  replicas(
    path: string,
    bounds: { readonly min: number; readonly max: number },
    options: ChangeOptions = {},
  ): Promise<InodeRef> {
    const { min, max } = bounds;
    return this.#session.change(methods.replicas, { path, min, max, ...requested(options) }, options);
  }

  // Bytes.

  /**
   * The present content of a file. It stays readable through this object when the path gets another one. `not-found`, `is-a-directory`.
   *
   * @example
   * await using file = await client.open("/models/acme/tiny/model.safetensors");
   * for await (const chunk of file.stream()) use(chunk);
   */
  async open(path: string, options: ReadOptions = {}): Promise<HeadpondFile> {
    const request = { path, ...readFields(options) };
    const { file, holders, workers, ticket } = await this.#lastKnown(`open ${path}`, async () => {
      const known = this.#workers;
      const reply = await this.#read(methods.open, { ...request, ...defined({ workersTag: known.tag }) }, options);
      const { workersTag, ...answer } = told(reply, options);
      return { ...answer, workers: this.#learn(known, answer.workers, workersTag) };
    });
    return this.#file(file, { holders, workers: workers.workers, ticket });
  }

  /**
   * A content that is known already, e.g. from a `revision`. No master is asked as long as a worker can serve it.
   *
   * @example
   * const { files } = await client.revision("/models/acme/tiny");
   * const opened = files.map(({ file }) => client.openVersion(file));
   */
  openVersion(file: FileDescriptor): HeadpondFile {
    return this.#file(file, { holders: [], workers: this.#workers.list.workers });
  }

  /**
   * Which live workers hold anything of this content. `not-found` when the masters do not know it any more.
   *
   * @example
   * const workers = await client.holders(file.descriptor.id);
   */
  async holders(id: FileVersionId, options: CallOptions = {}): Promise<readonly WorkerId[]> {
    const reply = await this.#lastKnown(`describe ${id}`, () => this.#read(methods.describe, { id }, options));
    return reply.holders;
  }

  /**
   * Writes a file through to the under store that is mounted there, whole or not at all. `no-mount`: there is none; `read-only`.
   *
   * @example
   * await client.write("/models/acme/new/config.json", Buffer.from("{}"));
   */
  write(path: string, body: WriteBody, options: WriteOptions = {}): Promise<WrittenFile> {
    const { sizeBytes, exclusive, ifEtag, recursive, requestId } = options;
    const write = (): Promise<WrittenFile> =>
      writeFile(
        {
          session: this.#session,
          dataPort: this.#parts.dataPort,
          workers: (id, signal) => this.#workersFor(id, signal),
          failed: (worker) => this.#health.failed(worker),
          etagOf: async (at, call) => (await this.stat(at, call)).etag,
          abandon: (inodeId, contentVersion) => this.#abandon(inodeId, contentVersion),
        },
        { path, body, sizeBytes, exclusive, ifEtag, recursive, requestId, call: options },
      );
    if (ifEtag === undefined) return write();
    const { clock } = this.#parts;
    const { signal, timeoutMs } = options;
    const call = defined({ signal, timeoutMs });
    return writeInTurn(
      {
        clock,
        stat: (at) => this.stat(at, call),
        setAttributes: (at, changes, more) => this.setAttributes(at, changes, { ...call, ...more }),
      },
      path,
      ifEtag,
      write,
    );
  }

  /**
   * A file's present content, and which workers hold how much of it.
   *
   * @example
   * const { holders } = await client.location("/models/acme/tiny/model.safetensors");
   */
  async location(path: string, options: ReadOptions = {}): Promise<FileLocation> {
    return told(await this.#read(methods.location, { path, ...readFields(options) }, options), options);
  }

  /**
   * The live workers, with their addresses and places.
   *
   * @example
   * const { workers } = await client.workers();
   */
  async workers(options: CallOptions = {}): Promise<WorkerList> {
    const known = this.#workers;
    const { workersTag, ...list } = await this.#read(methods.workers, defined({ workersTag: known.tag }), options);
    return this.#learn(known, list, workersTag);
  }

  // Jobs and models.

  /**
   * What a `load` would do, and how long it must take at least; changes nothing.
   *
   * @example
   * const { originBytes, boundSeconds, problems } = await client.planLoad("/models/acme/tiny");
   */
  planLoad(path: string, options: LoadOptions = {}): Promise<LoadPlan> {
    const { to = "all", priority, pin } = options;
    return this.#read(methods.planLoad, { path, to, ...defined({ priority, pin }) }, options);
  }

  /**
   * Starts to bring a tree onto workers; `job.progress()` tells how it goes. What a plan calls a problem is an
   * error here: `not-found`, `unavailable` (no such workers) or `no-space`.
   *
   * @example
   * const job = await client.load("/models/acme/tiny", { to: "zone=a" });
   * const { state } = await job.done();
   */
  async load(path: string, options: LoadOptions = {}): Promise<LoadJob> {
    const { to = "all", priority, pin } = options;
    const fields = defined({ priority, pin });
    const reply = await this.#session.change(methods.load, { path, to, ...fields, ...requested(options) }, options);
    return new LoadJob(this.#masters, reply.job, reply.plan);
  }

  /**
   * Drops the cached bytes of a tree from all workers, pinned ones excepted. The files stay.
   *
   * @example
   * const { bytes } = await client.free("/models/acme/old");
   */
  free(path: string, options: CallOptions = {}): Promise<FreedBytes> {
    // Freed twice is freed once.
    return this.#masters.call(methods.free, { path }, { ...options, retryUnknown: true });
  }

  /**
   * Loads that run or have ended, the newest first.
   *
   * @example
   * const [newest] = await client.jobs({ limit: 1 });
   */
  async jobs(options: CallOptions & { readonly limit?: number } = {}): Promise<readonly JobStatus[]> {
    return (await this.#read(methods.jobs, defined({ limit: options.limit }), options)).jobs;
  }

  /**
   * One job; `not-found` when the masters have forgotten it.
   *
   * @example
   * const { state, bytesDone } = await client.job(job.id);
   */
  job(id: JobId, options: CallOptions = {}): Promise<JobStatus> {
    return this.#read(methods.job, { id }, options);
  }

  /**
   * Where a job is, about every `intervalMs`, until it has ended; the last status is the final one.
   *
   * @example
   * for await (const { bytesDone, bytesTotal } of client.watchJob(job.id)) console.log(bytesDone / bytesTotal);
   */
  watchJob(
    id: JobId,
    options: { readonly intervalMs?: number; readonly signal?: AbortSignal } = {},
  ): AsyncGenerator<JobStatus> {
    return watchJob(this.#masters, id, options);
  }

  /**
   * Ends a job; what it has brought stays cached.
   *
   * @example
   * await client.cancelJob(job.id);
   */
  cancelJob(id: JobId, options: CallOptions = {}): Promise<JobStatus> {
    return this.#masters.call(methods.cancelJob, { id }, options);
  }

  /**
   * Starts a job again that failed, wholly or partly.
   *
   * @example
   * await client.retryJob(job.id);
   */
  retryJob(id: JobId, options: CallOptions = {}): Promise<JobStatus> {
    return this.#masters.call(methods.retryJob, { id }, options);
  }

  /**
   * Empties a worker without losing what is whole on it only; asking again tells how far that is. `cancel`: it is filled again.
   *
   * @example
   * const { state } = await client.drain("worker-3");
   */
  drain(worker: string, options: CallOptions & { readonly cancel?: boolean } = {}): Promise<DrainStatus> {
    const { cancel } = options;
    return this.#masters.call(
      methods.drain,
      { worker: worker as WorkerId, ...defined({ cancel }) },
      { ...options, retryUnknown: true },
    );
  }

  /**
   * Workers that are being emptied.
   *
   * @example
   * const busy = (await client.drains()).filter(({ state }) => state === "draining");
   */
  async drains(options: CallOptions = {}): Promise<readonly DrainStatus[]> {
    return (await this.#read(methods.drains, {}, options)).drains;
  }

  /**
   * The models (directories with weights) below `path`, or all, and which workers hold them; `readyOn`: those that are READY there.
   *
   * @example
   * const ready = (await client.models()).filter((model) => model.places.some(({ state }) => state === "READY"));
   */
  async models(
    options: CallOptions & { readonly path?: string; readonly limit?: number; readonly readyOn?: WorkerId } = {},
  ): Promise<readonly ModelStatus[]> {
    const { path, limit, readyOn } = options;
    return this.#lastKnown(
      `models ${path ?? ""} ${limit ?? ""} ${readyOn ?? ""}`,
      async () => (await this.#read(methods.models, defined({ path, limit, readyOn }), options)).models,
      (models) => models.length,
    );
  }

  /**
   * The files of a tree now (`main`), or at a commit that is still known; else `not-found`.
   *
   * @example
   * const { commit, files } = await client.revision("/models/acme/tiny");
   */
  async revision(path: string, revision = "main", options: CallOptions = {}): Promise<Revision> {
    return this.#lastKnown(
      `revision ${revision} ${path}`,
      async (last) => {
        const request = { path, revision, ...defined({ known: last?.commit }) };
        const { unchanged, ...answer } = await this.#read(methods.revision, request, options);
        return unchanged === true && last !== undefined ? last : answer;
      },
      (answer) => answer.files.length,
    );
  }

  /**
   * Names that lead to a version of a model, at all doors at once: `/models/acme/chat@prod`.
   *
   * @example
   * await client.aliases.set("/models/acme/chat@prod", "/models/acme/chat/v12");
   */
  get aliases(): Aliases {
    return new Aliases(this.#masters);
  }

  /**
   * What becomes of models that are published, without a person or a script.
   *
   * @example
   * await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod" });
   */
  get policies(): Policies {
    return new Policies(this.#masters);
  }

  /**
   * Whether whoever shows `token` may have the names or the bytes at a path, as its under store judges: else `unauthenticated`, `denied` or
   * `not-found`. Returns what the store says of the place, e.g. its licence.
   *
   * @example
   * const { license } = await client.authorize("/hub/models--acme--tiny", { to: "bytes", token: "hf_..." });
   */
  async authorize(
    path: string,
    access: CallOptions & { readonly to: "names" | "bytes"; readonly token?: string },
  ): Promise<Readonly<Record<string, string>>> {
    const { to, token } = access;
    return (await this.#read(methods.authorize, { path, to, ...defined({ token }) }, access)).notes;
  }

  // Access.

  /**
   * Who this client is to the cluster, and what it may do; or, of a credential, whose that is: `unauthenticated` if it is nobody's.
   *
   * @example
   * const { isOn, caller, grants } = await client.identify();
   */
  identify(credential: Credential = {}, options: CallOptions = {}): Promise<Identification> {
    return this.#read(methods.identify, credential, options);
  }

  /**
   * Who may do what, and the tokens and keys that prove who somebody is.
   *
   * @example
   * const { isOn, grants, credentials } = await client.permissions.state();
   */
  get permissions(): Permissions {
    return new Permissions(this.#masters, this.#session);
  }

  /**
   * Webhooks: those that stores call when something has changed, and those that this cluster calls.
   *
   * @example
   * for (const { name, state } of await client.hooks.list()) console.log(name, state);
   */
  get hooks(): Hooks {
    return new Hooks(this.#masters, this.#session);
  }

  /**
   * What moved between places, what it cost, and the budgets of it.
   *
   * @example
   * const { total } = await client.egress.report({ by: ["day"] });
   */
  get egress(): Egress {
    return new Egress(this.#masters, this.#session);
  }

  /**
   * What bytes cost between regions and clouds.
   *
   * @example
   * const { links, places } = await client.prices.state();
   */
  get prices(): PriceList {
    return new PriceList(this.#masters, this.#session);
  }

  // Changes, and the cluster.

  /**
   * Changes below `path` from `fromIndex` on; without it from now. Goes on by index when a master fails. `compacted` when the
   * changes are not kept any more.
   *
   * @example
   * for await (const { index, kind, path } of client.watch("/models")) console.log(index, kind, path);
   */
  watch(path: string, options: WatchOptions = {}): AsyncGenerator<ChangeEvent, void, undefined> {
    return watchChanges(this.#parts, path, options);
  }

  /**
   * Brings the namespace below `path` up to date with its under store; the last item says what was done.
   *
   * @example
   * for await (const { done, added, removed } of client.sync("/models")) if (done) console.log(added, removed);
   */
  sync(path: string, options: CallOptions & { readonly recursive?: boolean } = {}): AsyncIterable<SyncProgress> {
    return this.#masters.openStream(methods.sync, { path, ...defined({ recursive: options.recursive }) }, options);
  }

  /**
   * Masters, workers and counts, as one master knows them.
   *
   * @example
   * const { leader, workers } = await client.cluster();
   */
  cluster(options: CallOptions = {}): Promise<ClusterStatus> {
    return this.#read(methods.clusterStatus, {}, options);
  }

  /**
   * The masters, and what operators do with them.
   *
   * @example
   * const { members } = await client.membership.members();
   */
  get membership(): Membership {
    return new Membership(this.#masters);
  }

  /**
   * Software, clock and disk of the master that answers.
   *
   * @example
   * const { version } = await client.serverInfo();
   */
  serverInfo(options: CallOptions = {}): Promise<ServerInfo> {
    return this.#read(methods.serverInfo, {}, options);
  }

  /**
   * Where the journal of the master that answers is.
   *
   * @example
   * const { lastIndex, appliedIndex } = await client.journalStatus();
   */
  journalStatus(options: CallOptions = {}): Promise<JournalStatus> {
    return this.#read(methods.journalStatus, {}, options);
  }

  /**
   * Makes a checkpoint now, which the next start begins with.
   *
   * @example
   * const { index } = await client.journalCheckpoint();
   */
  journalCheckpoint(options: CallOptions = {}): Promise<CheckpointResult> {
    // Once more makes one more checkpoint, and does no harm.
    return this.#masters.call(methods.journalCheckpoint, {}, { ...options, retryUnknown: true, isLong: true });
  }

  /**
   * Reads the whole journal and checks every entry.
   *
   * @example
   * const { ok, findings } = await client.journalVerify();
   */
  journalVerify(options: CallOptions = {}): Promise<JournalVerification> {
    return this.#masters.call(methods.journalVerify, {}, { ...options, readOnly: true, isLong: true });
  }

  /**
   * A backup of the journal in pieces (`headpond journal backup` keeps it); from a master of one's choice.
   *
   * @example
   * for await (const { about, entries } of client.journalBackup({})) console.log(about ?? entries?.length);
   */
  journalBackup(
    request: BackupRequest,
    options: CallOptions & Pick<ReadOptions, "from"> = {},
  ): AsyncIterable<BackupItem> {
    return this.#masters.openStream(methods.journalBackup, request, options);
  }

  /**
   * Ends the session and all connections.
   *
   * @example
   * await client.close();
   */
  async close(): Promise<void> {
    await this.#session.close();
    await Promise.all([this.#parts.dataPort.close(), this.#masters.close()]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  #read<Request, Reply>(
    method: Method<Request, Reply>,
    request: NoInfer<Request>,
    options: ReadOptions,
  ): Promise<Reply> {
    const { signal, timeoutMs, from, isLong } = options;
    const isPlain = signal === undefined && timeoutMs === undefined && from === undefined;
    const callOptions = isPlain ? readOnly : { ...defined({ signal, timeoutMs, from, isLong }), readOnly: true };
    return this.#masters.call(method, request, callOptions);
  }

  #file(file: FileDescriptor, whereabouts: Whereabouts): HeadpondFile {
    const { dataPort, clock, place, preferredWorker } = this.#parts;
    const source = new FileSource({
      file,
      whereabouts,
      locate: (signal) => this.#locate(file.id, signal),
      gone: () => this.#lookAgain(file.path),
      dataPort,
      health: this.#health,
      clock,
      place,
      preferred: preferredWorker,
    });
    return new HeadpondFile(source);
  }

  /** The under store has other bytes than the masters know of: they look at it now, and not in some minutes. */
  async #lookAgain(path: string): Promise<void> {
    const signal = AbortSignal.timeout(locateTimeoutMs);
    try {
      for await (const _ of this.sync(path, { timeoutMs: locateTimeoutMs, signal }));
    } catch (error) {
      this.#parts.logger.debug("the masters could not look at a changed file again", { path, error });
    }
  }

  async #locate(id: FileVersionId, signal: AbortSignal | undefined): Promise<Whereabouts> {
    const options = { timeoutMs: locateTimeoutMs, ...defined({ signal }) };
    const [{ holders, ticket }, { workers }] = await Promise.all([
      this.#read(methods.describe, { id }, options),
      this.workers(options),
    ]);
    return { holders, workers, ticket };
  }

  async #workersFor(file: FileVersionId, signal: AbortSignal | undefined): Promise<readonly WorkerAddress[]> {
    const { workers } = await this.workers(defined({ signal }));
    return chooseWorkers({
      file,
      holders: [],
      workers,
      place: this.#parts.place,
      preferred: this.#parts.preferredWorker?.id,
      isAvoided: (worker) => this.#health.isAvoided(worker),
    });
  }

  /** `known` is what the master was told that we have: it sends nothing of it again. */
  #learn(known: KnownWorkers, list: WorkerList, tag: string | undefined): WorkerList {
    const isKnown = tag !== undefined && tag === known.tag;
    this.#workers = { list: isKnown ? { ...list, workers: known.list.workers } : list, tag };
    return this.#workers.list;
  }

  /** An intent that is left open is given up by the masters in time. */
  async #abandon(inodeId: InodeId, contentVersion: number): Promise<void> {
    const options = { timeoutMs: locateTimeoutMs, retryUnknown: true };
    try {
      await this.#masters.call(methods.abandon, { inodeId, contentVersion }, options);
    } catch (error) {
      this.#parts.logger.debug("a write that failed could not be given up", { inodeId, contentVersion, error });
    }
  }

  #lastKnown<T>(key: string, ask: (last: T | undefined) => Promise<T>, weigh?: (value: T) => number): Promise<T> {
    return this.#lastAnswers === undefined ? ask(undefined) : this.#lastAnswers.answer(key, ask, weigh);
  }
}

const readOnly: MasterCallOptions = Object.freeze({ readOnly: true });

/** For questions on the way of something else, which goes on without the answer. */
const locateTimeoutMs = 3000;

type Defined<T> = { [Key in keyof T]?: Exclude<T[Key], undefined> };

/** Without the fields that are `undefined`: a message has no such thing. */
function defined<T extends Record<string, unknown>>(fields: T): Defined<T> {
  const result: Record<string, unknown> = {};
  for (const name in fields) {
    const value = fields[name];
    if (value !== undefined) result[name] = value;
  }
  return result as Defined<T>;
}

function requested(options: ChangeOptions): { requestId?: string } {
  return options.requestId === undefined ? {} : { requestId: options.requestId };
}
