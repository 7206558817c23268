/** SDK for leases, which keep an exported model directory on its worker while a program uses it. */

import { defined } from "../base/defined.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../base/errors.ts";
import type { WorkerId } from "../base/ids.ts";
import type { EngineReply, EngineReport, StartReport } from "../base/models/engine-report.ts";
import { exportProblemOf } from "../base/models/export-problems.ts";
import { holderLengthMax, type LeaseKind, type LeaseStatus, leaseDurationMaxMs } from "../base/models/leases.ts";
import { formatDuration } from "../base/units.ts";
import type { Clock, Timer } from "../io/clock.ts";
import { masterService } from "../rpc/master-service.ts";
import { type AskedStart, workerService } from "../rpc/worker-service.ts";
import type { DataPort } from "./data-port.ts";
import type { CallOptions, MasterCalls } from "./master-calls.ts";

const { methods } = masterService;
const { acquireLease, awaitExport, leaseVersion, renewLease, releaseLease } = workerService.methods;

const durationMsDefault = 5 * 60_000;
/** Several renewals in a row may fail before the lease expires. */
const renewalsPerDuration = 5;
const timeoutMsDefault = 30_000;
/** Timeout of one request to the worker, and of asking the masters for its new address. */
const attemptMs = 10_000;
const retryMs = 250;

/** Options of `Leases.acquire`. */
export type AcquireLeaseOptions = CallOptions & {
  readonly worker: WorkerId;
  /** The model's namespace path, or an alias of it. */
  readonly path: string;
  /** The directory in which the worker exports the model: `directory` in `ModelStatus.places`. */
  readonly directory: string;
  /** Describes the holder to operators, e.g. `vllm, pid 4711 on gpu-7`. */
  readonly holder: string;
  /** Default `renewed`: the client renews the lease until it is released or the client is closed. */
  readonly kind?: LeaseKind;
  /** The length of a timed lease, or how long a renewed one outlives its last renewal. Default 5 minutes. */
  readonly durationMs?: number;
  /**
   * The secret with which `Leases.release` ends the lease, at least 16 characters. To release a lease from another
   * process, store a key of your own before you acquire it. The same key replaces the earlier lease. Default: random.
   */
  readonly key?: string;
  /**
   * The holder, such as a pod or a starting engine, does not survive a reboot of the worker's machine. The lease is then
   * granted before its own record is synced, as a renewed one is. A timed lease still waits for the model's files.
   * Default: false, except for a volume's lease by `address`.
   */
  readonly endsWithBoot?: boolean;
  /** Called once if a renewed lease has ended without `release`: it expired, or an operator released it. */
  readonly onLost?: (error: HeadpondError) => void;
  /**
   * The worker's data port. With it no master is asked, so `path` must not be an alias, and with access control on the
   * client must have the certificate of a cluster node.
   * @internal
   */
  readonly address?: string;
  /**
   * The team for which a cluster node acquires the lease. Ignored for a caller that has a team of its own.
   * @internal
   */
  readonly team?: string;
  /**
   * What `run` has asked for. The worker remembers it for `acquireWithoutMasters`.
   * @internal
   */
  readonly start?: AskedStart;
};

/**
 * A `ModelStatus.version` and `subset` in place of a directory.
 * @internal
 */
export type VersionLeaseOptions = Omit<AcquireLeaseOptions, "directory"> & {
  readonly version: string;
  readonly subset?: string | undefined;
};

/** Identifies a lease to its worker. */
export type LeaseKey = {
  readonly worker: WorkerId;
  readonly key: string;
  /** The worker's last known data port. If it does not respond, the masters are asked for the current one. */
  readonly address?: string;
};

/** An acquired lease. Disposing of it releases it. */
export type Lease = LeaseStatus &
  AsyncDisposable & {
    /**
     * The worker's data port, for `LeaseKey.address`.
     * @internal
     */
    readonly address?: string;
    /** Ends the lease. Needs no master, and does nothing if the lease has ended. */
    release(options?: CallOptions): Promise<void>;
  };

type Parts = { readonly masters: MasterCalls; readonly dataPort: DataPort; readonly clock: Clock };
type Contact = { readonly worker: WorkerId; readonly key: string; address?: string | undefined };

/**
 * Leases on exported models.
 *
 * @example
 * await using lease = await client.leases.acquire({ worker, path, directory, holder: "my engine" });
 */
export class Leases {
  readonly #parts: Parts;
  /** The next renewal of each renewed lease, by key. */
  readonly #renewals = new Map<string, Timer>();

  /** @internal */
  constructor(parts: Parts) {
    this.#parts = parts;
  }

  /**
   * Returns once the worker has stored the lease. Throws `not-found` if the worker does not export the model in that
   * directory, e.g. because it was just evicted. If the
   * worker is still verifying or syncing the model's files at the timeout, throws `unavailable` with the progress. With access
   * control on it needs `read` on the model, or `load` for a permanent lease.
   */
  acquire(options: AcquireLeaseOptions): Promise<Lease> {
    return this.#acquire(options, { directory: options.directory });
  }

  /**
   * Like `acquire`, for a version that is READY on the worker.
   * @internal
   */
  acquireVersion(options: VersionLeaseOptions): Promise<Lease> {
    return this.#acquire(options, { version: options.version, ...defined({ subset: options.subset }) });
  }

  async #acquire(
    options: Omit<AcquireLeaseOptions, "directory">,
    wanted: { readonly directory: string } | { readonly version: string; readonly subset?: string },
  ): Promise<Lease> {
    const { worker, kind = "renewed", durationMs = durationMsDefault, key = crypto.randomUUID() } = options;
    if (!(durationMs >= 1 && durationMs <= leaseDurationMaxMs)) {
      const longest = formatDuration(leaseDurationMaxMs);
      throw new HeadpondError("invalid", `a lease cannot last ${durationMs} ms: choose between 1 ms and ${longest}`);
    }
    const holder = options.holder.slice(0, holderLengthMax).toWellFormed();
    const { endsWithBoot = kind === "permanent" && options.address !== undefined } = options;
    const contact: Contact = { worker, key };
    // With an address no master is asked, so a retry would lack a ticket too.
    const retrying = { ...options, isRetried: options.address === undefined ? isTemporary : isUnreachable };
    const status = await this.#retrying(retrying, async (call) => {
      const { path, address, ticket, owner, team } = await this.#prepare(options, kind, call);
      contact.address = address;
      const request = { worker, key, path, kind, durationMs: Math.ceil(durationMs), holder, endsWithBoot };
      const caller = { ...(ticket && { ticket }), ...(owner && { owner }), ...(team && { team }) };
      const { dataPort } = this.#parts;
      return "version" in wanted
        ? dataPort.call(
            address,
            leaseVersion,
            { ...request, ...caller, ...wanted, ...defined({ start: options.start }) },
            call,
          )
        : dataPort.call(address, acquireLease, { ...request, ...caller, ...wanted }, call);
    });
    return this.#held(status, contact, durationMs, options.onLost);
  }

  /**
   * Asks the worker once for a renewed lease on what it last knew under a name. It refuses while it has a leader.
   * @internal
   */
  async acquireWithoutMasters(
    options: Required<Pick<AcquireLeaseOptions, "address" | "key" | "holder" | "start">> & CallOptions,
  ): Promise<Lease> {
    const { address, key, start, holder, ...call } = options;
    const request = {
      key,
      start,
      holder: holder.slice(0, holderLengthMax).toWellFormed(),
      durationMs: durationMsDefault,
    };
    const status = await this.#parts.dataPort.call(address, workerService.methods.leaseWithoutMasters, request, call);
    return this.#held(status, { worker: status.worker, key, address }, durationMsDefault, undefined);
  }

  #held(status: LeaseStatus, contact: Contact, durationMs: number, onLost: AcquireLeaseOptions["onLost"]): Lease {
    this.#stopRenewing(contact.key);
    if (status.kind === "renewed") this.#renewEvery(durationMs / renewalsPerDuration, contact, onLost);
    const release = (call: CallOptions = {}): Promise<void> => this.#release(contact, call);
    return { ...status, ...defined({ address: contact.address }), release, [Symbol.asyncDispose]: () => release() };
  }

  /**
   * Waits at the worker, for a few seconds, until its directories of a model change. Returns the next `tag`, and the
   * directory of `version` and `subset` if the worker has it and is recent enough to say so.
   * @internal
   */
  async awaitExport(
    request: {
      readonly worker: WorkerId;
      readonly path: string;
      readonly tag: string;
      readonly version?: string;
      readonly subset?: string | undefined;
      readonly commit?: string | undefined;
    },
    options: CallOptions,
  ): Promise<{ readonly tag: string; readonly directory?: string }> {
    const { worker, tag, version, subset, commit } = request;
    const call = { ...options, timeoutMs: attemptMs };
    const { path, address, ticket } = await this.#prepare(request, "renewed", call);
    return this.#parts.dataPort.call(
      address,
      awaitExport,
      { worker, path, tag, ...defined({ ticket, version, subset, commit }) },
      call,
    );
  }

  /** Renews a lease that another client acquired, by its key. Throws `not-found` if it has ended. */
  renew(lease: LeaseKey, options: CallOptions = {}): Promise<void> {
    const contact = { ...lease };
    return this.#retrying(options, (call) => this.#send(renewLease, contact, call));
  }

  /** Ends a lease by its key. Does nothing if it has ended. */
  release(lease: LeaseKey, options: CallOptions = {}): Promise<void> {
    return this.#release({ ...lease }, options);
  }

  /**
   * Lets the worker evict or free the files of a lease, which then only keeps its version from being pruned. Acquiring
   * it again with its key undoes that. Needs no master.
   * @internal
   */
  makeEvictable(lease: LeaseKey, options: CallOptions = {}): Promise<void> {
    const contact = { ...lease };
    return this.#retrying(options, (call) => this.#send(workerService.methods.makeLeaseEvictable, contact, call));
  }

  /** Lists the leases of the attached workers, oldest first: all, or those at or below `path`, or on one worker. */
  async list(
    options: CallOptions & { readonly path?: string; readonly worker?: WorkerId } = {},
  ): Promise<readonly LeaseStatus[]> {
    const { path, worker } = options;
    const request = defined({ path, worker });
    return (await this.#parts.masters.call(methods.leases, request, { ...options, readOnly: true })).leases;
  }

  /**
   * Ends a lease by its id, and returns it. Its files can then be evicted, even if its holder still reads them. Needs
   * `admin` on the model, unless the caller acquired the lease. Throws `not-found`.
   */
  revoke(id: string, options: CallOptions = {}): Promise<LeaseStatus> {
    return this.#parts.masters.call(methods.revokeLease, { id }, options);
  }

  /**
   * Reports how the holder of a lease follows an alias.
   * @internal
   */
  reportEngine(report: EngineReport, options: CallOptions): Promise<EngineReply> {
    return this.#parts.masters.call(methods.reportEngine, report, { ...options, retryUnknown: true });
  }

  /**
   * Reports how far an engine under plain `run` has got.
   * @internal
   */
  async reportStart(report: StartReport, options: CallOptions): Promise<void> {
    await this.#parts.masters.call(methods.reportStart, report, options);
  }

  /**
   * Returns the tag of an alias of the model at `path`, when it differs from `tag` or after some seconds.
   * @internal
   */
  async awaitAlias(
    request: { readonly path: string; readonly alias: string; readonly tag?: string },
    options: CallOptions,
  ): Promise<string> {
    return (await this.#parts.masters.call(methods.awaitAlias, request, { ...options, retryUnknown: true })).tag;
  }

  /**
   * Stops all renewals, so that the renewed leases expire.
   * @internal
   */
  close(): void {
    for (const key of this.#renewals.keys()) this.#stopRenewing(key);
  }

  async #prepare(
    { worker, path, address, team }: Pick<AcquireLeaseOptions, "worker" | "path" | "address" | "team">,
    kind: LeaseKind,
    call: CallOptions,
  ) {
    if (address !== undefined)
      return { path: path as LeaseStatus["path"], address, ticket: undefined, owner: undefined, team };
    const request = { path, worker, isPermanent: kind === "permanent", ...(team && { team }) };
    return this.#parts.masters.call(methods.prepareLease, request, { ...call, readOnly: true });
  }

  async #release(contact: Contact, options: CallOptions): Promise<void> {
    this.#stopRenewing(contact.key);
    await this.#retrying(options, (call) => this.#send(releaseLease, contact, call));
  }

  #renewEvery(intervalMs: number, contact: Contact, onLost: AcquireLeaseOptions["onLost"]): void {
    const renew = async (): Promise<void> => {
      const error = await this.#send(renewLease, contact, { timeoutMs: attemptMs }).catch(toHeadpondError);
      if (this.#renewals.get(contact.key) !== timer) return;
      // An unreachable worker keeps the lease, so only its own answer ends the renewals.
      if (error?.code !== "not-found") return this.#renewEvery(intervalMs, contact, onLost);
      this.#stopRenewing(contact.key);
      onLost?.(error);
    };
    const timer = this.#parts.clock.timer(intervalMs, () => void renew());
    this.#renewals.set(contact.key, timer);
  }

  #stopRenewing(key: string): void {
    this.#renewals.get(key)?.clear();
    this.#renewals.delete(key);
  }

  /** Tries the last known address first, so that no master is needed unless the worker has moved. */
  async #send(method: typeof renewLease, contact: Contact, call: CallOptions): Promise<undefined> {
    const { masters, dataPort } = this.#parts;
    const { worker, key, address: known } = contact;
    let failure: unknown = new HeadpondError("unavailable", `worker ${worker} is not attached`);
    if (known !== undefined) {
      try {
        return void (await dataPort.call(known, method, { worker, key }, call));
      } catch (error) {
        if (!isTemporary(error)) throw error;
        failure = error;
      }
    }
    const list = await masters.call(methods.workers, {}, { ...call, readOnly: true }).catch((error: unknown) => {
      // Without an address of its own, a caller that the masters refuse would wait for nothing.
      if (known === undefined && isHeadpondError(error, "unauthenticated", "denied", "not-leader")) throw error;
    });
    const address = list?.workers.find(({ id }) => id === worker)?.data;
    if (address === undefined || address === known) throw failure;
    contact.address = address;
    return void (await dataPort.call(address, method, { worker, key }, call));
  }

  /** All lease requests are idempotent. */
  async #retrying<T>(
    options: CallOptions & { readonly isRetried?: (error: unknown) => boolean },
    attempt: (call: CallOptions) => Promise<T>,
  ): Promise<T> {
    const { clock } = this.#parts;
    const { signal, timeoutMs = timeoutMsDefault, isRetried = isTemporary } = options;
    const untilMs = clock.monotonicMs() + timeoutMs;
    let verifying: HeadpondError | undefined;
    for (;;) {
      const leftMs = Math.max(1, Math.ceil(untilMs - clock.monotonicMs()));
      try {
        return await attempt({ timeoutMs: Math.min(leftMs, attemptMs), ...defined({ signal }) });
      } catch (error) {
        if (!isRetried(error) || signal?.aborted === true) throw error;
        const failure = toHeadpondError(error);
        // The deadline may cut the last attempt short, which says less than the worker's progress.
        if (failure.code === "unavailable")
          verifying = exportProblemOf(failure)?.code === "verifying" ? failure : undefined;
        if (clock.monotonicMs() + retryMs >= untilMs) throw verifying ?? error;
      }
      await clock.sleep(retryMs, signal);
    }
  }
}

/** Includes a ticket from a master whose signing key the worker has not received yet. */
function isTemporary(error: unknown): boolean {
  return toHeadpondError(error).details?.["ticket"] === true || isUnreachable(error);
}

function isUnreachable(error: unknown): boolean {
  return ["unavailable", "timeout", "unknown-outcome"].includes(toHeadpondError(error).code);
}
