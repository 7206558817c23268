/**
 * The SDK client, created by `connect.ts`. It finds the leader, retries safely and reads from the nearest worker.
 *
 * A change is applied exactly once, however often it is sent. If its outcome is not known, it fails with
 * `unknown-outcome` and no other code. Reads are linearizable by default and never mix two versions of a file.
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
import { etagMismatch } from "../base/content-metadata.ts";
import { HeadpondError, isHeadpondError } from "../base/errors.ts";
import type { Attributes, FileDescriptor, FileKind, FileStatus, MountInfo, TtlAction } from "../base/file.ts";
import type { FileVersionId, JobId, WorkerId } from "../base/ids.ts";
import type { LoadEstimate } from "../base/models/estimate.ts";
import type { FileSelection } from "../base/models/selection-schema.ts";
import type { Place } from "../base/place.ts";
import type { Wait } from "../base/status/waits.ts";
import type { Clock } from "../io/clock.ts";
import type { Logger } from "../io/logger.ts";
import type { LogLevelChange } from "../rpc/diagnostics-schemas.ts";
import type { BackupItem, JournalStatus } from "../rpc/journal-schemas.ts";
import type { MasterMethods } from "../rpc/master-service.ts";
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
import type { Method, ReplyOf } from "../rpc/method.ts";
import { Aliases } from "./aliases.ts";
import type { DataPort } from "./data-port.ts";
import { type DiagnosedNode, diagnoseMaster, diagnoseWorkers } from "./diagnostics.ts";
import { Egress } from "./egress.ts";
import { HeadpondFile } from "./file.ts";
import { type FileLocations, FileSource } from "./file-source.ts";
import { Hooks } from "./hooks.ts";
import { LoadJob, watchJob } from "./job.ts";
import { Leases } from "./leases.ts";
import { listRows } from "./listing.ts";
import type { CallOptions, MasterCallOptions, MasterCalls } from "./master-calls.ts";
import { Membership } from "./membership.ts";
import { MetadataCache } from "./metadata-cache.ts";
import { type ResolvedModel, type ResolveModelOptions, resolveModel } from "./model-resolver.ts";
import { Permissions } from "./permissions.ts";
import { Policies } from "./policies.ts";
import { PriceList } from "./prices.ts";
import { openProbe, type Probe, type ProbedWorker } from "./probes.ts";
import { LeasedCache } from "./read-leases.ts";
import { type ReadOptions, readFields, reportReadInfo } from "./read-options.ts";
import { Session } from "./session.ts";
import { type WatchOptions, watchChanges } from "./watch.ts";
import { chooseWorkers } from "./worker-choice.ts";
import { WorkerHealth } from "./worker-health.ts";
import type { WriteBody, WriteOptions, WrittenFile } from "./write-request.ts";
import { writeFile } from "./writer.ts";

const methods = masterService.methods;

/** Options of every call that changes the namespace. */
export type ChangeOptions = CallOptions & {
  /** Cluster-wide idempotency key. A retry with the same key, from any process, returns the first result. */
  readonly requestId?: string;
};
/** Options of `mount`. */
export type MountOptions = ChangeOptions & {
  /** Nothing below the mount can be written, renamed or removed. Default false. */
  readonly readOnly?: boolean;
  /** Under store options, e.g. `{ region: "eu-west-1" }` (docs/reference/mount-options.md). */
  readonly options?: Readonly<Record<string, string>>;
  /**
   * Replace the options of the automatic Hub mount.
   * @internal
   */
  readonly replaces?: boolean;
};
/** Options of `list`. */
export type ListOptions = ReadOptions & {
  /** List the whole tree, depth first. Default false: children only. */
  readonly recursive?: boolean;
  /** List only children whose names sort after this one (UTF-8 order). */
  readonly afterName?: string;
  /** Maximum number of entries. Default: no limit. */
  readonly limit?: number;
};
/** Options of `create`. */
export type CreateOptions = ChangeOptions & {
  /** Fail with `already-exists` if the file exists. Default false. */
  readonly exclusive?: boolean;
  /** Create missing parent directories. Default false: a missing parent fails with `not-found`. */
  readonly recursive?: boolean;
  /** POSIX permission bits, e.g. `0o644`. */
  readonly mode?: number;
  readonly attributes?: Attributes;
};
/** Options of `mkdir`. */
export type MakeDirectoryOptions = Omit<CreateOptions, "exclusive">;
/** Options of `remove`. */
export type RemoveOptions = ChangeOptions & {
  /** Fail with `version-mismatch` if the path is a directory that `mkdir` created under a mount, or that has settings. */
  readonly ifImplicit?: boolean;
  /** Remove a directory with its contents. Default false: a non-empty directory fails with `not-empty`. */
  readonly recursive?: boolean;
  /** Fail with `is-a-directory` or `not-a-directory` unless the path is of this kind. */
  readonly expect?: FileKind;
  /** Fail with `version-mismatch` unless the inode has this `version` (see `stat`). */
  readonly ifVersion?: number;
  /** Fail with `version-mismatch` unless the file has this `etag` or entity tag, as for `write`. */
  readonly ifEtag?: string;
};
/** Changes for `setAttributes`. Omitted fields are left unchanged. */
export type AttributeChanges = {
  readonly set?: Attributes;
  /** Names of the attributes to remove. */
  readonly remove?: readonly string[];
  /** POSIX permission bits, e.g. `0o644`. */
  readonly mode?: number;
  readonly owner?: string;
  readonly group?: string;
  /** Modification time, in milliseconds since the Unix epoch. */
  readonly modifiedMs?: number;
};
/** Options of `load` and `planLoad`. */
export type LoadOptions = ChangeOptions & {
  /** Target workers: `all` (default), a count, a location selector such as `zone=a`, or `worker=w1|w2`. */
  readonly to?: string;
  /** 0 (lowest) to 9 (highest). Default 5. */
  readonly priority?: number;
  /** The files to load from each model, e.g. `{ weights: "auto" }`. Default: all. Masters before 0.3.0 ignore it. */
  readonly selection?: FileSelection;
  /** Protect the loaded files from eviction. Default false. */
  readonly pin?: boolean;
};

/**
 * The client's dependencies, supplied by `connect`.
 * @internal
 */
export type ClientParts = {
  readonly masters: MasterCalls;
  readonly dataPort: DataPort;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly place?: Place | undefined;
  /** The worker to try first, and the fallback when no master lists any. A gateway passes its own worker. */
  readonly preferredWorker?: WorkerAddress | undefined;
  readonly staleOnUnavailable?: boolean | undefined;
  readonly readLeases?: boolean | undefined;
  readonly clientName?: string | undefined;
};

type Opened = Omit<ReplyOf<MasterMethods["open"]>, "workersTag" | "leaseMs">;

/** The last worker list received from a master, with that master's tag for it. */
type KnownWorkers = { readonly list: WorkerList; readonly tag?: string | undefined };

/**
 * A connection to a cluster, created by `connect`. Times are in milliseconds and sizes in bytes.
 *
 * Calls throw `HeadpondError`: `code` identifies the error, `retryable` says whether the same call may succeed later,
 * and `outcome` whether a change may have been applied anyway. Any call can fail with `unavailable` (no master
 * responds), `timeout` or `cancelled`. A change can also fail with `unknown-outcome`.
 *
 * @example
 * await using client = connect({ masters: "m1:7070" });
 */
export class HeadpondClient implements AsyncDisposable {
  /**
   * Leases, which keep an exported model on its worker while a program uses it.
   *
   * @example
   * await using lease = await client.leases.acquire({ worker, path, directory, holder: "my engine" });
   */
  readonly leases: Leases;
  readonly #masters: MasterCalls;
  readonly #parts: ClientParts;
  readonly #session: Session;
  readonly #health: WorkerHealth;
  readonly #metadataCache: MetadataCache | undefined;
  readonly #leased: LeasedCache<Opened> | undefined;
  #workers: KnownWorkers = { list: { version: 0, workers: [] } };

  /** @internal */
  constructor(parts: ClientParts) {
    this.#parts = parts;
    this.#masters = parts.masters;
    this.#session = new Session({ ...parts, clientName: parts.clientName ?? "headpond-sdk" });
    this.#health = new WorkerHealth(parts);
    this.leases = new Leases(parts);
    if (parts.readLeases === true) this.#leased = new LeasedCache(parts);
    if (parts.staleOnUnavailable === true) {
      this.#metadataCache = new MetadataCache({ clock: parts.clock, reachesMasters: () => this.#reachesMasters() });
    }
  }

  // Mounts.

  /**
   * Mounts the under store `uri` at `path`, creating the directory if needed. Returns the mount without its secrets.
   * Throws `already-exists` if a mount is there, and `not-empty` if the directory has children.
   *
   * @example
   * await client.mount("/models", "s3://weights/prod", { readOnly: true });
   */
  mount(path: string, uri: string, options: MountOptions = {}): Promise<MountInfo> {
    const { readOnly, options: storeOptions, replaces } = options;
    return this.#session.change(
      methods.mount,
      { path, uri, ...defined({ readOnly, options: storeOptions, replaces }), ...requested(options) },
      options,
    );
  }

  /**
   * Removes a mount and its files from the namespace. The under store is not changed.
   *
   * @example
   * await client.unmount("/models");
   */
  async unmount(path: string, options: ChangeOptions & { readonly force?: boolean } = {}): Promise<void> {
    // Older masters do not know `force`.
    const request = { path, ...(options.force === true ? { force: true } : {}), ...requested(options) };
    await this.#session.change(methods.unmount, request, options);
  }

  /**
   * Checks that the under store really has the bytes of this file version, whose digest it reports.
   * @internal
   */
  async confirm(path: string, etag: string, options: CallOptions = {}): Promise<boolean> {
    return (await this.#read(methods.confirm, { path, etag }, options)).isThere;
  }

  /**
   * Follows the clusters mounted at or below `path` and returns this cluster's identity. `passed` lists the clusters
   * already visited.
   * @internal
   */
  checkChain(path: string, passed: readonly ClusterLink[], options: CallOptions = {}): Promise<ClusterLink> {
    return this.#read(methods.checkChain, { path, passed: [...passed] }, options);
  }

  /**
   * Lists all mounts.
   *
   * @example
   * for (const { path, uri } of await client.mounts()) console.log(path, uri);
   */
  async mounts(options: ReadOptions = {}): Promise<readonly MountInfo[]> {
    return this.#lastKnown(
      "mounts",
      async () => reportReadInfo(await this.#read(methods.mounts, readFields(options), options), options).mounts,
    );
  }

  // The namespace.

  /**
   * Creates an empty file, such as a lock or a marker. Returns an existing file unless `exclusive` is set. Use `write`
   * to store data.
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
   * Returns the metadata of a file or directory. Throws `not-found` if the path does not exist.
   *
   * @example
   * const { sizeBytes, cachedBytes } = await client.stat("/models/acme/tiny/config.json");
   */
  stat(path: string, options: ReadOptions = {}): Promise<FileStatus> {
    const request = { path, ...readFields(options) };
    const ask = (): Promise<FileStatus> =>
      this.#read(methods.stat, request, options).then((reply) => reportReadInfo(reply, options).status);
    return this.#metadataCache === undefined ? ask() : this.#metadataCache.answer(`stat ${path}`, ask);
  }

  /**
   * Lists a directory's children in name order, or its whole tree depth first. Listing a file yields that file.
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
   * Creates a directory. Throws `already-exists` if it exists, unless `recursive` is set.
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
   * Removes a file or directory. Below a mount, it is also deleted from the under store. Throws `not-empty` if a
   * directory has children and `recursive` is not set.
   *
   * @example
   * await client.remove("/runs/7", { recursive: true });
   */
  async remove(path: string, options: RemoveOptions = {}): Promise<void> {
    const { recursive, expect, ifEtag, ifImplicit } = options;
    const remove = async (ifVersion: number | undefined): Promise<void> => {
      const fields = defined({ recursive, expect, ifVersion, ifImplicit });
      await this.#session.change(methods.remove, { path, ...fields, ...requested(options) }, options);
    };
    if (ifEtag === undefined) return remove(options.ifVersion);
    // The version makes comparison and removal atomic. It also changes with attributes, hence the loop.
    for (let attempt = 0; attempt < conditionAttemptsMax; attempt++) {
      const { status } = await this.#read(methods.stat, { path }, options);
      const mismatch = etagMismatch(path, status, ifEtag);
      if (mismatch !== undefined) throw mismatch;
      try {
        return await remove(options.ifVersion ?? status.version);
      } catch (error) {
        if (!isHeadpondError(error, "version-mismatch") || options.ifVersion !== undefined) throw error;
      }
    }
    throw new HeadpondError("unavailable", `${path} changes continuously, and was not removed: try again`);
  }

  /**
   * Moves a file or directory in one step. Replaces a file at `to` unless `replace` is false. Throws `unsupported` for
   * a move between two mounts.
   *
   * @example
   * await client.rename("/out/part", "/out/done", { replace: false });
   */
  rename(from: string, to: string, options: ChangeOptions & { readonly replace?: boolean } = {}): Promise<InodeRef> {
    const fields = defined({ replace: options.replace });
    return this.#session.change(methods.rename, { from, to, ...fields, ...requested(options) }, options);
  }

  /**
   * Changes attributes, mode, owner, group or modification time. With `ifVersion`, throws `version-mismatch` unless the
   * inode has that version.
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
   * Protects a file, or all files below a directory, from eviction. Pass `false` to unpin.
   *
   * @example
   * await client.pin("/models/acme/tiny");
   */
  pin(path: string, pinned = true, options: ChangeOptions = {}): Promise<InodeRef> {
    return this.#session.change(methods.pin, { path, pinned, ...requested(options) }, options);
  }

  /**
   * Sets a time to live. After `ttlMs` the cached data is freed (default) or the file is deleted. Pass `undefined` to
   * remove the TTL.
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
   * Sets how many workers cache a complete copy. The masters add replicas up to `min` and free those above `max`.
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

  // File data.

  /**
   * Opens the current version of a file. The result keeps reading that version if the path is replaced later. Throws
   * `not-found` or `is-a-directory`.
   *
   * @example
   * await using file = await client.open("/models/acme/tiny/model.safetensors");
   * for await (const chunk of file.stream()) use(chunk);
   */
  async open(path: string, options: ReadOptions = {}): Promise<HeadpondFile> {
    const leased = options.consistency === undefined ? this.#leased : undefined;
    const { file, holders, workers, ticket, metadata } =
      leased?.get(path) ??
      (await this.#lastKnown(`open ${path}`, async () =>
        leased === undefined
          ? (
              await this.#open(path, options, undefined)
            ).value
          : leased.fill(path, (holder) => this.#open(path, options, holder)),
      ));
    return this.#file(file, { holders, workers: workers.workers, ticket }, metadata);
  }

  async #open(path: string, options: ReadOptions, leaseHolder: string | undefined) {
    const known = this.#workers;
    const request = { path, ...readFields(options), ...defined({ workersTag: known.tag, leaseHolder }) };
    const { workersTag, leaseMs, ...reply } = reportReadInfo(await this.#read(methods.open, request, options), options);
    const value: Opened = { ...reply, workers: this.#learn(known, reply.workers, workersTag) };
    return { value, leaseMs };
  }

  /**
   * Opens a known file version, e.g. from `revision`. Contacts no master as long as a worker can serve it.
   *
   * @example
   * const { files } = await client.revision("/models/acme/tiny");
   * const opened = files.map(({ file }) => client.openVersion(file));
   */
  openVersion(file: FileDescriptor): HeadpondFile {
    return this.#file(file, { holders: [], workers: this.#workers.list.workers });
  }

  /**
   * Returns the live workers that cache any block of this file version. Throws `not-found` if the masters no longer
   * know the version.
   *
   * @example
   * const workers = await client.holders(file.descriptor.id);
   */
  async holders(id: FileVersionId, options: CallOptions = {}): Promise<readonly WorkerId[]> {
    const reply = await this.#lastKnown(`describe ${id}`, () => this.#read(methods.describe, { id }, options));
    return reply.holders;
  }

  /**
   * Writes a file. The content is invisible until one atomic commit, which evaluates the conditions; of concurrent
   * writes, the last commit wins. A failed write never takes effect, unless its error has `outcome: "unknown"`. Throws
   * `no-mount` if the path is not below a mount, `read-only`, and `no-space`.
   *
   * @example
   * await client.write("/models/acme/new/config.json", Buffer.from("{}"));
   */
  write(path: string, body: WriteBody, options: WriteOptions = {}): Promise<WrittenFile> {
    const { masters, dataPort, clock, logger } = this.#parts;
    const parts = { masters, dataPort, clock, logger, session: this.#session, health: this.#health };
    return writeFile({ ...parts, workers: (...given) => this.#workersFor(...given) }, path, body, options);
  }

  /**
   * Returns a file's current version, and how much of it each worker caches.
   *
   * @example
   * const { holders } = await client.location("/models/acme/tiny/model.safetensors");
   */
  async location(path: string, options: ReadOptions = {}): Promise<FileLocation> {
    return reportReadInfo(await this.#read(methods.location, { path, ...readFields(options) }, options), options);
  }

  /**
   * Lists the live workers with their addresses and locations.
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
   * Resolves a path, `org/name[@revision]` or `hf://org/name[@revision]` to a path. A revision is an alias, a version
   * directory, or a branch, tag or commit on the Hub. A name without a directory in the cluster is looked up on the
   * Hub. Throws `not-found`, or `unauthenticated` or `denied` for a gated repository that no token may read.
   *
   * @example
   * const { path, commit } = await client.resolveModel("acme/tiny@v1.0", { hubToken: "hf_..." });
   * await (await client.load(path)).done();
   */
  resolveModel(model: string, options: ResolveModelOptions = {}): Promise<ResolvedModel> {
    return resolveModel(this, model, options);
  }

  /**
   * Returns the plan of a `load` without starting it. `boundSeconds` is the minimum load time.
   *
   * @example
   * const { originBytes, boundSeconds, problems } = await client.planLoad("/models/acme/tiny");
   */
  planLoad(path: string, options: LoadOptions = {}): Promise<LoadPlan> {
    const { to = "all", priority, pin, selection } = options;
    return this.#read(methods.planLoad, { path, to, ...defined({ priority, pin, selection }) }, options);
  }

  /**
   * Estimates the seconds and dollars until a model is READY on each worker and in each region, without loading it.
   * With `replicas`, also chooses the workers where that many copies can be READY soonest.
   *
   * @example
   * const { regions, replicas } = await client.estimate("/models/acme/tiny", { replicas: 2 });
   */
  estimate(
    path: string,
    options: CallOptions & Pick<LoadOptions, "to" | "selection"> & { readonly replicas?: number } = {},
  ): Promise<LoadEstimate> {
    const { to, selection, replicas } = options;
    return this.#read(methods.estimate, { path, ...defined({ to, selection, replicas }) }, options);
  }

  /**
   * Explains why loads and rollouts are waiting, most urgent first: all of them, or those of a path, a worker (by id,
   * host or address) or a job. Throws `not-found` for an unknown worker or job.
   *
   * @example
   * for (const { cause, message } of await client.why({ path: "/models/acme/tiny" })) console.log(cause, message);
   */
  async why(
    options: CallOptions & {
      readonly path?: string;
      readonly worker?: string;
      readonly job?: JobId;
      readonly limit?: number;
    } = {},
  ): Promise<readonly Wait[]> {
    const { path, worker, job, limit } = options;
    return (await this.#read(methods.why, defined({ path, worker, job, limit }), options)).waits;
  }

  /**
   * Starts a job that loads a file or tree into worker caches; follow it with `job.progress()`. The problems that
   * `planLoad` reports are thrown here: `not-found`, `unavailable` (no matching workers) or `no-space`.
   *
   * @example
   * const job = await client.load("/models/acme/tiny", { to: "zone=a" });
   * const { state } = await job.done();
   */
  async load(path: string, options: LoadOptions = {}): Promise<LoadJob> {
    const { to = "all", priority, pin, selection } = options;
    const fields = defined({ priority, pin, selection });
    const reply = await this.#session.change(methods.load, { path, to, ...fields, ...requested(options) }, options);
    return new LoadJob(this.#masters, reply.job, reply.plan);
  }

  /**
   * Evicts a file or tree from all workers, except pinned files. The files remain in the namespace.
   *
   * @example
   * const { bytes } = await client.free("/models/acme/old");
   */
  free(path: string, options: CallOptions = {}): Promise<FreedBytes> {
    // Idempotent, so it is safe to retry.
    return this.#masters.call(methods.free, { path }, { ...options, retryUnknown: true });
  }

  /**
   * Lists running and finished load jobs, newest first.
   *
   * @example
   * const [newest] = await client.jobs({ limit: 1 });
   */
  async jobs(options: CallOptions & { readonly limit?: number } = {}): Promise<readonly JobStatus[]> {
    return (await this.#read(methods.jobs, defined({ limit: options.limit }), options)).jobs;
  }

  /**
   * Returns a job's status. Throws `not-found` if the masters no longer retain the job.
   *
   * @example
   * const { state, bytesDone } = await client.job(job.id);
   */
  job(id: JobId, options: CallOptions = {}): Promise<JobStatus> {
    return this.#read(methods.job, { id }, options);
  }

  /**
   * Yields a job's status about every `intervalMs` until the job ends. The last item is the final status.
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
   * Cancels a job. Data that it has already loaded stays cached.
   *
   * @example
   * await client.cancelJob(job.id);
   */
  cancelJob(id: JobId, options: CallOptions = {}): Promise<JobStatus> {
    return this.#masters.call(methods.cancelJob, { id }, { ...options, retryUnknown: true });
  }

  /**
   * Restarts a job that failed completely or partly.
   *
   * @example
   * await client.retryJob(job.id);
   */
  retryJob(id: JobId, options: CallOptions = {}): Promise<JobStatus> {
    return this.#masters.call(methods.retryJob, { id }, { ...options, retryUnknown: true });
  }

  /**
   * Drains a worker: copies files that are cached only there to other workers. Call it again to get the progress.
   * `cancel` returns the worker to service.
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
   * Declares a worker gone for good. Once it stops responding, it is removed instead of being reported as lost. Returns
   * false if there is no such worker.
   *
   * @example
   * await client.forgetWorker("worker-3");
   */
  async forgetWorker(worker: string, options: CallOptions = {}): Promise<boolean> {
    const request = { worker: worker as WorkerId };
    return (await this.#masters.call(methods.forgetWorker, request, { ...options, retryUnknown: true })).wasKnown;
  }

  /**
   * Lists the workers that are draining or drained.
   *
   * @example
   * const busy = (await client.drains()).filter(({ state }) => state === "draining");
   */
  async drains(options: CallOptions = {}): Promise<readonly DrainStatus[]> {
    return (await this.#read(methods.drains, {}, options)).drains;
  }

  /**
   * Lists all models (directories with weights), or those below `path`, with the workers that cache them. `readyOn`
   * selects the models that are READY on that worker. With `selection`, sizes, states and directories refer to the
   * selected files, and the call throws `not-found` if no model has such weights.
   *
   * @example
   * const ready = (await client.models()).filter((model) => model.places.some(({ state }) => state === "READY"));
   */
  async models(
    options: CallOptions & {
      readonly path?: string;
      readonly limit?: number;
      readonly readyOn?: WorkerId;
      readonly selection?: FileSelection;
    } = {},
  ): Promise<readonly ModelStatus[]> {
    const { path, limit, readyOn, selection } = options;
    return this.#lastKnown(
      `models ${path ?? ""} ${limit ?? ""} ${readyOn ?? ""} ${JSON.stringify(selection)}`,
      async () => (await this.#read(methods.models, defined({ path, limit, readyOn, selection }), options)).models,
      (models) => models.length,
    );
  }

  /**
   * Returns the files of a tree, currently (`main`) or at a commit. Throws `not-found` for an unknown commit.
   * `selection` limits the list to the selected files.
   *
   * @example
   * const { commit, files } = await client.revision("/models/acme/tiny");
   */
  async revision(
    path: string,
    revision = "main",
    options: CallOptions & { readonly selection?: FileSelection } = {},
  ): Promise<Revision> {
    const { selection } = options;
    return this.#lastKnown(
      `revision ${revision} ${JSON.stringify(selection)} ${path}`,
      async (last) => {
        const request = { path, revision, ...defined({ known: last?.commit, selection }) };
        const { unchanged, ...answer } = await this.#read(methods.revision, request, options);
        return unchanged === true && last !== undefined ? last : answer;
      },
      (answer) => answer.files.length,
    );
  }

  /**
   * Aliases: names such as `/models/acme/chat@prod` that point to a model version on all gateways.
   *
   * @example
   * await client.aliases.set("/models/acme/chat@prod", "/models/acme/chat/v12");
   */
  get aliases(): Aliases {
    return new Aliases(this.#masters);
  }

  /**
   * Policies: rules that load, alias and retire published model versions automatically.
   *
   * @example
   * await client.policies.set("chat", { match: ["/models/acme/chat"], to: "all", alias: "prod" });
   */
  get policies(): Policies {
    return new Policies(this.#masters);
  }

  /**
   * Checks whether the under store lets the holder of `token` list (`names`) or read (`bytes`) a path. Returns the
   * store's notes on the path, e.g. its licence. Throws `unauthenticated`, `denied` or `not-found`. With `orMount`, the
   * mount's own token suffices too.
   *
   * @example
   * const { license } = await client.authorize("/hub/models--acme--tiny", { to: "bytes", token: "hf_..." });
   */
  async authorize(
    path: string,
    access: CallOptions & { readonly to: "names" | "bytes"; readonly token?: string; readonly orMount?: boolean },
  ): Promise<Readonly<Record<string, string>>> {
    const { to, token, orMount } = access;
    return (await this.#read(methods.authorize, { path, to, ...defined({ token, orMount }) }, access)).notes;
  }

  /**
   * Lists the branches and tags of the Hub repository that contains `path`.
   * @internal
   */
  async hubRefs(
    path: string,
    options: CallOptions & { readonly token?: string | undefined },
  ): Promise<readonly { readonly ref: string; readonly commit: string }[]> {
    const request = { path, to: "names", withRefs: true, ...defined({ token: options.token }) } as const;
    return (await this.#read(methods.authorize, request, options)).refs ?? [];
  }

  // Access.

  /**
   * Returns the identity and grants of this client, or of `credential`. Throws `unauthenticated` if the credential is
   * not valid.
   *
   * @example
   * const { isOn, caller, grants } = await client.identify();
   */
  identify(credential: Credential = {}, options: CallOptions = {}): Promise<Identification> {
    return this.#read(methods.identify, credential, options);
  }

  /**
   * Access control: grants, tokens and keys.
   *
   * @example
   * const { isOn, grants, credentials } = await client.permissions.state();
   */
  get permissions(): Permissions {
    return new Permissions(this.#masters, this.#session);
  }

  /**
   * Webhooks, incoming (a store reports a change) and outgoing (the cluster reports an event).
   *
   * @example
   * for (const { name, state } of await client.hooks.list()) console.log(name, state);
   */
  get hooks(): Hooks {
    return new Hooks(this.#masters, this.#session);
  }

  /**
   * Egress: traffic between locations, its cost and its budgets.
   *
   * @example
   * const { total } = await client.egress.report({ by: ["day"] });
   */
  get egress(): Egress {
    return new Egress(this.#masters, this.#session);
  }

  /**
   * Transfer prices between regions and clouds.
   *
   * @example
   * const { links, places } = await client.prices.state();
   */
  get prices(): PriceList {
    return new PriceList(this.#masters, this.#session);
  }

  // Changes, and the cluster.

  /**
   * Yields the changes below `path`, from `fromIndex` or from now. Resumes without gaps after a master fails. Throws
   * `compacted` if the requested changes are no longer retained.
   *
   * @example
   * for await (const { index, kind, path } of client.watch("/models")) console.log(index, kind, path);
   */
  watch(path: string, options: WatchOptions = {}): AsyncGenerator<ChangeEvent, void, undefined> {
    return watchChanges(this.#parts, path, options);
  }

  /**
   * Syncs the namespace below `path` with its under store and yields progress. The last item has the totals.
   *
   * @example
   * for await (const { done, added, removed } of client.sync("/models")) if (done) console.log(added, removed);
   */
  sync(path: string, options: CallOptions & { readonly recursive?: boolean } = {}): AsyncIterable<SyncProgress> {
    return this.#masters.openStream(methods.sync, { path, ...defined({ recursive: options.recursive }) }, options);
  }

  /**
   * Returns the masters, workers and counters, as seen by the responding master.
   *
   * @example
   * const { leader, workers } = await client.cluster();
   */
  cluster(options: CallOptions = {}): Promise<ClusterStatus> {
    return this.#read(methods.clusterStatus, {}, options);
  }

  /**
   * Administration of the masters: membership and leadership.
   *
   * @example
   * const { members } = await client.membership.members();
   */
  get membership(): Membership {
    return new Membership(this.#masters);
  }

  /**
   * Authorizes the measurements of `headpond bench`.
   * @internal
   */
  openProbe(options: CallOptions = {}): Promise<Probe> {
    return openProbe(this.#parts, options);
  }

  /**
   * The log level and support report of the responding master.
   * @internal
   */
  diagnoseMaster(change?: LogLevelChange): DiagnosedNode {
    return diagnoseMaster(this.#masters, change);
  }

  /**
   * Authorizes the same for workers.
   * @internal
   */
  diagnoseWorkers(
    change: LogLevelChange | undefined,
    options: CallOptions,
  ): Promise<(worker: ProbedWorker) => DiagnosedNode> {
    return diagnoseWorkers(this.#parts, change, options);
  }

  /**
   * Returns the software version, clock and disk state of the responding master.
   *
   * @example
   * const { version } = await client.serverInfo();
   */
  serverInfo(options: CallOptions = {}): Promise<ServerInfo> {
    return this.#read(methods.serverInfo, {}, options);
  }

  /**
   * Returns the journal state of the responding master.
   *
   * @example
   * const { lastIndex, appliedIndex } = await client.journalStatus();
   */
  journalStatus(options: CallOptions = {}): Promise<JournalStatus> {
    return this.#read(methods.journalStatus, {}, options);
  }

  /**
   * Writes a checkpoint now. The next start recovers from it.
   *
   * @example
   * const { index } = await client.journalCheckpoint();
   */
  journalCheckpoint(options: CallOptions = {}): Promise<CheckpointResult> {
    // A retry only writes one more checkpoint.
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
   * Streams a journal backup in pieces, as `headpond journal backup` stores it. `from` selects the master.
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
   * Closes the session and all connections.
   *
   * @example
   * await client.close();
   */
  async close(): Promise<void> {
    this.leases.close();
    await this.#leased?.close();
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

  #file(file: FileDescriptor, locations: FileLocations, metadata?: HeadpondFile["metadata"]): HeadpondFile {
    const { dataPort, clock, place, preferredWorker } = this.#parts;
    const source = new FileSource({
      file,
      locations,
      locate: (signal) => this.#locate(file.id, signal),
      gone: () => this.#resync(file.path),
      dataPort,
      health: this.#health,
      clock,
      place,
      preferred: preferredWorker,
    });
    return new HeadpondFile(source, metadata);
  }

  /** The file changed in its under store: makes the masters sync it now instead of at the next interval. */
  async #resync(path: string): Promise<void> {
    const signal = AbortSignal.timeout(locateTimeoutMs);
    try {
      for await (const _ of this.sync(path, { timeoutMs: locateTimeoutMs, signal }));
    } catch (error) {
      this.#parts.logger.debug("failed to sync a changed file", { path, error });
    }
  }

  async #locate(id: FileVersionId, signal: AbortSignal | undefined): Promise<FileLocations> {
    const options = { timeoutMs: locateTimeoutMs, ...defined({ signal }) };
    const [{ holders, ticket }, { workers }] = await Promise.all([
      this.#read(methods.describe, { id }, options),
      this.workers(options),
    ]);
    return { holders, workers, ticket };
  }

  async #workersFor(
    file: FileVersionId,
    holders: readonly WorkerId[],
    signal: AbortSignal | undefined,
  ): Promise<readonly WorkerAddress[]> {
    const { workers } = await this.workers(defined({ signal }));
    return chooseWorkers({
      file,
      holders,
      workers,
      place: this.#parts.place,
      preferred: this.#parts.preferredWorker?.id,
      isAvoided: (worker) => this.#health.isAvoided(worker),
    });
  }

  /** `known` is the list whose tag was in the request. If it is still current, the master omits the workers. */
  #learn(known: KnownWorkers, list: WorkerList, tag: string | undefined): WorkerList {
    const isKnown = tag !== undefined && tag === known.tag;
    this.#workers = { list: isKnown ? { ...list, workers: known.list.workers } : list, tag };
    return this.#workers.list;
  }

  async #reachesMasters(): Promise<boolean> {
    try {
      await this.#read(methods.stat, { path: "/" }, { timeoutMs: reachTimeoutMs });
      return true;
    } catch (error) {
      return !isHeadpondError(error, "unavailable", "not-leader", "timeout");
    }
  }

  #lastKnown<T>(key: string, ask: (last: T | undefined) => Promise<T>, weigh?: (value: T) => number): Promise<T> {
    return this.#metadataCache === undefined ? ask(undefined) : this.#metadataCache.answer(key, ask, weigh);
  }
}

const readOnly: MasterCallOptions = Object.freeze({ readOnly: true });

/** Timeout of auxiliary requests, whose failure does not stop the main operation. */
const locateTimeoutMs = 3000;
const reachTimeoutMs = 1000;
const conditionAttemptsMax = 10;

type Defined<T> = { [Key in keyof T]?: Exclude<T[Key], undefined> };

/** Drops `undefined` fields, which the wire format cannot represent. */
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
