/**
 * One volume of one pod. A background task admits the pod, loads the model, leases its directory and mounts it. The
 * task outlives the kubelet's calls, which only wait for it, and it records each step, so that a restarted driver or a
 * rebooted node continues with the same load and the same commit.
 *
 * A lazy volume takes the same steps, but once its load has started, the pod gets the commit through a FUSE mount.
 */

import { exponentialMs } from "../../base/backoff.ts";
import { HeadpondError, ignoring, isHeadpondError, isOutage, toHeadpondError } from "../../base/errors.ts";
import { type JobId, type WorkerId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import { exportProblemOf } from "../../base/models/export-problems.ts";
import { Mutex } from "../../base/mutex.ts";
import { formatBytes, formatDuration } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Lease, Leases } from "../../client/leases.ts";
import type { AdapterVersions } from "../../gateway/hub/engine-repositories.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { PodEvent, PodEvents } from "../pod-events.ts";
import { type ModelAccess, rejectedCommit } from "./model-access.ts";
import type { ModelLayers } from "./model-layers.ts";
import type { VolumeMounts } from "./volume-mounts.ts";
import type { Credentials } from "./volume-request.ts";
import { nextStep } from "./volume-steps.ts";
import {
  type AdmittedModel,
  type CachedModel,
  type ExportedModel,
  fetchedLeaseKey,
  type VolumeRecord,
  type VolumeStore,
} from "./volume-store.ts";

export const volumeLimits = {
  /** Interval between progress events of one volume. */
  progressEventMs: 15_000,
  /** The first and the longest pause before a failed step is tried again. */
  retryMinMs: 500,
  retryMaxMs: 30_000,
  /** Timeout of a request to this node's worker. */
  workerTimeoutMs: 5000,
};

/** A model that was mounted for a service account. */
export type KnownModel = { readonly model: AdmittedModel; readonly exported: ExportedModel };

export type VolumeDependencies = {
  readonly access: ModelAccess;
  readonly leases: Leases;
  /** The data port of this node's worker. */
  readonly workerAddress: string;
  readonly store: VolumeStore;
  readonly mounts: VolumeMounts;
  readonly events: PodEvents;
  readonly clock: Clock;
  readonly logger: Logger;
  /** The model of another volume with this `accessHash`, for use while no master responds. */
  readonly known: (accessHash: string) => KnownModel | undefined;
  /** What the name of that model means on this node now. */
  readonly followName: (earlier: KnownModel) => Promise<KnownModel | undefined>;
  /** Whether this node's worker last knew the version as rejected. */
  readonly isRejectedOnNode: (exported: ExportedModel) => Promise<boolean>;
  readonly onMounted: (waitedMs: number) => void;
};

type Loss = {
  readonly model: AdmittedModel;
  readonly commit: string;
  readonly layers: ModelLayers;
  readonly name: string | undefined;
};

/** `published` settles when the kubelet can be answered. `done` never rejects. */
type Task = { readonly published: Promise<void>; readonly done: Promise<void>; readonly stop: AbortController };

export class Volume {
  /** For the pod's mirror. */
  readonly adapters: AdapterVersions;
  readonly #deps: VolumeDependencies;
  readonly #startedMs: number;
  readonly #saving = new Mutex();
  readonly #removal = new AbortController();
  readonly #fetches = new Set<Promise<unknown>>();
  #record: VolumeRecord;
  #credentials: Credentials = {};
  #task: Task | undefined;
  /** What the task is doing or waiting for. */
  #status = "waiting for the masters";
  /** The last attempt has failed, and the next has made no progress yet. */
  #isFailing = false;
  #progressEventMs = Number.NEGATIVE_INFINITY;
  #waitingCalls = 0;
  #isMountingLazily = false;
  /** The worker lacks a version that the masters call READY. */
  #needsLoad = false;

  constructor(record: VolumeRecord, dependencies: VolumeDependencies) {
    this.#record = record;
    this.#deps = dependencies;
    this.#startedMs = dependencies.clock.monotonicMs();
    const commits = new Map(record.adapters);
    const onMoved = (note: string): void => this.#event("Warning", "AdapterChanged", note);
    this.adapters = { commits, onMoved, save: () => this.#updateForMirror({ adapters: [...commits] }) };
  }

  get record(): VolumeRecord {
    return this.#record;
  }

  get isPreparing(): boolean {
    return this.#task !== undefined;
  }

  /**
   * If `signal` fires first, throws `timeout` with the progress, or `unavailable` with the error that is being retried.
   * The controller tells a slow load from a stuck pod by that. The task continues.
   */
  async publish(credentials: Credentials, signal: AbortSignal): Promise<void> {
    this.#credentials = credentials;
    this.#waitingCalls++;
    try {
      await untilAborted(this.#start().published, signal);
    } catch (error) {
      if (error !== signal.reason) throw error;
      const code = this.#isFailing ? "unavailable" : "timeout";
      throw new HeadpondError(code, `${this.#record.spec.model} is not ready yet: ${this.#status}`);
    } finally {
      this.#waitingCalls--;
    }
  }

  /** After a restart, continues a volume for which the kubelet will not call again. */
  resume(): void {
    if (this.#record.isPublished === true) this.#start();
  }

  /** Starts the task again if its FUSE mount has died, so that it makes a new one. */
  async repair(): Promise<void> {
    if (this.#isMountingLazily || !(await this.#deps.mounts.hasDeadMount(this.#record.target))) return;
    const credentials = this.#credentials;
    await this.stop();
    this.#credentials = credentials;
    this.resume();
  }

  /** Set if the mounted model has lost a file that the worker has, or its layers have changed. Waits for the model's drives. */
  async findLoss(): Promise<Loss | undefined> {
    const { mounts } = this.#deps;
    const { model, commit, exported, target } = this.#record;
    if (!model || !commit || !exported || this.isPreparing || !(await mounts.hasModel(target))) return undefined;
    // The worker reports a model that is still incomplete.
    const layers = await mounts.layersOf(exported.directory).catch(ignoring("unavailable", "unsupported"));
    if (layers === undefined) return undefined;
    // The record is of an earlier release, which noted no layers.
    if (this.#record.layers === undefined) this.#record = { ...this.#record, layers: layers.identity };
    const name = await mounts.lostFile(this.#record, model, commit, layers);
    return name === undefined && layers.identity === this.#record.layers ? undefined : { model, commit, layers, name };
  }

  /** Running containers keep the former mount. */
  async mountAgain({ model, commit, layers, name }: Loss): Promise<void> {
    if (this.isPreparing) return;
    await this.#deps.mounts.mountModel(this.#record, model, commit, layers);
    await this.#update({ layers: layers.identity });
    const loss = `the worker has replaced ${name ?? "a file"}, and running containers must restart to read the new copy`;
    this.#event("Warning", "ModelRemounted", `Mounted ${this.#record.spec.model} again: ${loss}`);
  }

  /** Runs `acquire` with the key of a further lease, which is released with the volume. `id` names what it protects. */
  async leaseFetched(id: string, acquire: (key: string, signal: AbortSignal) => Promise<unknown>): Promise<void> {
    const { signal } = this.#removal;
    signal.throwIfAborted();
    const { fetched = [] } = this.#record;
    const recorded = this.#update({ fetched: [...fetched.filter((each) => each !== id), id] });
    const fetch = recorded.then(() => acquire(fetchedLeaseKey(this.#record, id), signal));
    this.#fetches.add(fetch);
    await fetch.finally(() => this.#fetches.delete(fetch));
  }

  /** Ends a lease of `leaseFetched`, or only its claim on the cache. */
  async retireFetched(id: string, worker: WorkerId, how: "release" | "makeEvictable"): Promise<void> {
    const { leases, workerAddress: address } = this.#deps;
    const { signal } = this.#removal;
    const lease = { worker, address, key: fetchedLeaseKey(this.#record, id) };
    await leases[how](lease, { signal, timeoutMs: volumeLimits.workerTimeoutMs });
    if (how === "release")
      await this.#updateForMirror({ fetched: this.#record.fetched?.filter((each) => each !== id) ?? [] });
  }

  /** The record of a removed volume must not be written again. */
  async #updateForMirror(change: Pick<VolumeRecord, "fetched" | "adapters">): Promise<void> {
    if (this.#removal.signal.aborted) return;
    const saved = this.#update(change);
    this.#fetches.add(saved);
    await saved.finally(() => this.#fetches.delete(saved));
  }

  /** Like `stop`, and no further lease is acquired. */
  async retire(): Promise<void> {
    this.#removal.abort(new HeadpondError("cancelled", "the volume was removed"));
    await Promise.allSettled([this.stop(), ...this.#fetches]);
  }

  /** Ends the task. Mount, lease and load stay. */
  async stop(): Promise<void> {
    this.#task?.stop.abort(new HeadpondError("unavailable", "the volume's preparation was interrupted"));
    await this.#task?.done;
  }

  #start(): Task {
    if (this.#task !== undefined) return this.#task;
    const stop = new AbortController();
    const { promise: published, resolve, reject } = Promise.withResolvers<void>();
    published.catch(() => {});
    const done = this.#run(stop.signal, resolve).then(
      () => this.#finish(resolve),
      (error: unknown) => this.#finish(() => reject(error)),
    );
    this.#task = { published, done, stop };
    return this.#task;
  }

  #finish(answer: () => void): void {
    this.#task = undefined;
    this.#isFailing = false;
    this.#credentials = {};
    answer();
  }

  async #run(signal: AbortSignal, onPublished: () => void): Promise<void> {
    const { clock, logger } = this.#deps;
    for (let failures = 0; ; failures++) {
      try {
        return await this.#attempt(signal, onPublished);
      } catch (thrown) {
        signal.throwIfAborted();
        const error = toHeadpondError(thrown);
        const { spec, isPublished, target } = this.#record;
        logger.warn("a volume is not ready", { target, model: spec.model, error });
        // Each error that the kubelet gets doubles its pause, and after a success it does not call again.
        const isRetried = isTemporary(error) || isPublished === true;
        this.#status = error.message;
        this.#isFailing = true;
        // The kubelet records the errors that it gets as events.
        if (isRetried || this.#waitingCalls === 0) {
          this.#event("Warning", isRetried ? "ModelDelayed" : "ModelFailed", `${spec.model}: ${error.message}`);
        }
        if (!isRetried) throw error;
      }
      await clock.sleep(exponentialMs(failures, volumeLimits.retryMinMs, volumeLimits.retryMaxMs), signal);
    }
  }

  async #attempt(signal: AbortSignal, onPublished: () => void): Promise<void> {
    const { mounts } = this.#deps;
    if (await mounts.hasModel(this.#record.target)) return mounts.markPlaceholder(this.#record);
    await this.#update({});
    // The step right after the admission need not ask the masters again.
    for (let isJustAdmitted = false; ;) {
      if (this.#record.isPublished === true) await this.#publishEarly(signal, onPublished);
      const step = nextStep(this.#record);
      switch (step.kind) {
        case "admit":
          await this.#admit(signal);
          break;
        case "find":
          await this.#find(step.model, isJustAdmitted, signal);
          break;
        case "load":
          await this.#load(step.model, step.jobId, signal);
          break;
        case "mount": {
          const lease = await this.#lease(step.wanted, signal);
          if (lease === undefined) break;
          if (!isJustAdmitted) await this.#refuseRolledBack(step.model, lease, signal);
          await this.#mount(step.model, lease, signal);
          if (!this.#record.staysLazy) return;
          break;
        }
        case "stay lazy":
          return;
      }
      isJustAdmitted = step.kind === "admit";
    }
  }

  async #mount(model: AdmittedModel, lease: Lease, signal: AbortSignal): Promise<void> {
    const { mounts } = this.#deps;
    const { spec, pinned } = this.#record;
    const { commit, bytes, worker, path, directory } = lease;
    const exported = { worker, path, directory };
    if (pinned !== undefined && pinned.commit !== commit) return this.#stayLazy(worker, signal);
    this.#status = "waiting for the drives that have its files";
    // A hung drive must not hold up the volume's removal, and with it those of other pods.
    const layers = await untilAborted(mounts.layersOf(directory), signal);
    await this.#update({ commit, exported, cached: undefined, layers: layers.identity });
    await mounts.mountModel(this.#record, model, commit, layers);
    await mounts.markPlaceholder(this.#record);
    // After a reboot the pod waits for the model again, with its own token.
    if (this.#record.isPublished === true) await this.#update({ isPublished: false });
    if (pinned === undefined) return this.#noteMounted(commit, `(${formatBytes(bytes)})`);
    this.#event("Normal", "ModelLoaded", `Loaded ${spec.model} at commit ${commit} (${formatBytes(bytes)})`);
  }

  /** Lets the pod start before the model's directory is mounted. */
  async #publishEarly(signal: AbortSignal, onPublished: () => void): Promise<void> {
    const { mounts } = this.#deps;
    const { target, spec, model, pinned } = this.#record;
    if (pinned === undefined || model === undefined) {
      await mounts.mountPlaceholder(this.#record);
      return onPublished();
    }
    const isDead = await mounts.hasDeadMount(target);
    if (isDead || !(await mounts.isMounted(target))) {
      this.#status = "waiting for the keeper and the worker";
      this.#isMountingLazily = true;
      const call = { hubToken: this.#credentials.hubToken, signal };
      await mounts.mountLazily(this.#record, model, pinned, call).finally(() => (this.#isMountingLazily = false));
      const loss = "the keeper and the worker had both exited, so running containers must restart to read it";
      if (isDead) this.#event("Warning", "ModelRemounted", `Mounted ${spec.model} again: ${loss}`);
      else this.#noteMounted(pinned.commit, "through FUSE");
    }
    onPublished();
  }

  /** The model has changed during the load, so the directory has another commit than the pod has seen. */
  async #stayLazy(worker: WorkerId, signal: AbortSignal): Promise<void> {
    const { leases, workerAddress: address } = this.#deps;
    await leases.release({ worker, key: this.#record.leaseKey, address }, { signal });
    await this.#update({ staysLazy: true, isPublished: true, cached: undefined, exported: undefined });
  }

  #noteMounted(commit: string, detail: string): void {
    const { clock, logger, onMounted } = this.#deps;
    const { target, spec } = this.#record;
    const waitedMs = clock.monotonicMs() - this.#startedMs;
    onMounted(waitedMs);
    logger.info("volume mounted", { target, model: spec.model, commit });
    const message = `Mounted ${spec.model} at commit ${commit} ${detail} after ${formatDuration(waitedMs)}`;
    this.#event("Normal", "ModelMounted", message);
  }

  async #admit(signal: AbortSignal): Promise<void> {
    const { access, known, followName, isRejectedOnNode, logger } = this.#deps;
    try {
      const { warning, ...admitted } = await access.admit(this.#record.spec, this.#credentials, signal);
      if (warning !== undefined) this.#event("Warning", "ModelMayBeOutdated", `${this.#record.spec.model}: ${warning}`);
      await this.#update(admitted);
    } catch (error) {
      const earlier = isOutage(error) ? known(this.#record.accessHash) : undefined;
      const present = earlier && this.#record.spec.commit === undefined ? await followName(earlier) : earlier;
      if (present === undefined) throw error;
      const isUnderAlias = this.#record.spec.commit !== undefined && present.model.alias !== undefined;
      if (isUnderAlias && (await isRejectedOnNode(present.exported))) throw rejectedCommit(this.#record.spec);
      logger.warn("no master responds: reusing the service account's last admission", { target: this.#record.target });
      await this.#update(present);
    }
  }

  /** A load can outlast a rollback. A pod that has already seen the files keeps them. */
  async #refuseRolledBack(model: AdmittedModel, exported: ExportedModel, signal: AbortSignal): Promise<void> {
    const { access, isRejectedOnNode, leases, workerAddress: address } = this.#deps;
    const { commit, pinned, isPublished, leaseKey: key } = this.#record;
    if (commit !== undefined || pinned !== undefined) return;
    const isRolledBack = await access.isRolledBack(model, exported, signal).catch((error: unknown) => {
      if (!isOutage(error)) throw error;
      return isRejectedOnNode(exported);
    });
    if (!isRolledBack) return;
    const message = `${exported.path} was rejected by a rollback during its load`;
    await leases.release({ worker: exported.worker, key, address }, { signal });
    // The driver has restarted, and the kubelet will not send the token for another admission.
    if (isPublished === true && this.#credentials.token === undefined)
      throw new HeadpondError("invalid", `${message}: delete the pod`);
    await this.#update({ model: undefined, cached: undefined, exported: undefined, jobId: undefined });
    throw new HeadpondError("unavailable", `${message}: resolving the name again`);
  }

  async #find(model: AdmittedModel, isJustAdmitted: boolean, signal: AbortSignal): Promise<void> {
    const { access } = this.#deps;
    const { spec, isPublished } = this.#record;
    const cached = isJustAdmitted || this.#needsLoad ? undefined : await access.find(spec, model, signal);
    if (cached !== undefined) return this.#update({ cached });
    const caller = { ...this.#credentials, as: isPublished === true ? "node" : "pod" } as const;
    const pinned = this.#record.pinned ?? (spec.isLazy && (await access.pin(spec, model, signal)));
    this.#needsLoad = false;
    const jobId = await access.startLoad(spec, model, caller, signal);
    await this.#update(spec.waits ? { jobId } : { jobId, isPublished: true, ...(pinned && { pinned }) });
  }

  async #load(model: AdmittedModel, jobId: JobId, signal: AbortSignal): Promise<void> {
    const onProgress = (job: JobStatus): Promise<void> => this.#noteProgress(job, signal);
    try {
      const cached = await this.#deps.access.finishLoad(this.#record.spec, model, jobId, { signal, onProgress });
      await this.#update({ cached, jobId: undefined });
    } catch (error) {
      if (toHeadpondError(error).details?.["jobId"] !== undefined) await this.#update({ jobId: undefined });
      throw error;
    }
  }

  /**
   * Asks the worker directly, which needs no master. Without a node certificate it needs a master's ticket. Undefined
   * while a verification or a sync makes progress.
   */
  async #lease(wanted: ExportedModel | CachedModel, signal: AbortSignal): Promise<Lease | undefined> {
    const { leases, workerAddress: address } = this.#deps;
    const { pod, target, leaseKey: key } = this.#record;
    const holder = pod === undefined ? `volume ${target}` : `pod ${pod.namespace}/${pod.name}`;
    const request = {
      key,
      holder,
      ...(pod && { team: pod.namespace }),
      kind: "permanent",
      endsWithBoot: true,
      timeoutMs: volumeLimits.workerTimeoutMs,
      signal,
    } as const;
    const acquire = (route: { readonly address?: string }): Promise<Lease> =>
      "directory" in wanted
        ? leases.acquire({ ...request, ...wanted, ...route })
        : leases.acquireVersion({ ...request, ...wanted, ...route });
    try {
      return await acquire({ address }).catch((error: unknown) => {
        if (isHeadpondError(error, "not-found", "no-space") || exportProblemOf(error) !== undefined) throw error;
        return acquire({});
      });
    } catch (error) {
      const problem = exportProblemOf(error);
      if (problem?.code === "verifying" && problem.message !== this.#status) {
        this.#status = problem.message;
        this.#isFailing = false;
        return undefined;
      }
      if (!isHeadpondError(error, "not-found")) throw error;
      // After a crash, an earlier lease may protect a damaged directory.
      await leases.release({ worker: wanted.worker, key, address }, { signal });
      await this.#update({ cached: undefined, exported: undefined });
      this.#needsLoad = "version" in wanted;
      throw new HeadpondError(
        "unavailable",
        "the model left this node's cache before it was mounted: loading it again",
      );
    }
  }

  async #noteProgress(job: JobStatus, signal: AbortSignal): Promise<void> {
    const { clock, access } = this.#deps;
    const { pod, spec } = this.#record;
    this.#status = describeProgress(job);
    this.#isFailing = false;
    if (clock.monotonicMs() - this.#progressEventMs < volumeLimits.progressEventMs) return;
    this.#progressEventMs = clock.monotonicMs();
    const wait = await access.explain(job.id, pod && `${pod.namespace}/${pod.name}`, signal);
    const cause = wait === undefined ? "" : `; cause ${wait.cause}: ${wait.message}. ${wait.remedy ?? ""}`.trimEnd();
    this.#event("Normal", "ModelLoading", `Loading ${spec.model}: ${this.#status}${cause}`);
  }

  #event(type: PodEvent["type"], reason: string, message: string): void {
    const { pod, id } = this.#record;
    if (pod !== undefined) this.#deps.events.record(pod, { subject: id, type, reason, message });
  }

  async #update(changes: Partial<VolumeRecord>): Promise<void> {
    this.#record = { ...this.#record, ...changes };
    await this.#saving.run(() => this.#deps.store.save(this.#record));
  }
}

/** For example `12.0 GiB of 61.0 GiB (19 %), 1.1 GiB/s, 45s left, from caches (job 7)`. */
function describeProgress({ id, bytesDone, bytesTotal, rate, etaSeconds, originBytes, reason }: JobStatus): string {
  const percent = bytesTotal === 0 ? 0 : Math.floor((100 * bytesDone) / bytesTotal);
  const parts = [
    `${formatBytes(bytesDone)} of ${formatBytes(bytesTotal)} (${percent} %)`,
    ...(rate > 0 ? [`${formatBytes(rate)}/s`] : []),
    ...(etaSeconds === undefined ? [] : [`${formatDuration(Math.ceil(etaSeconds) * 1000)} left`]),
    ...(bytesDone === 0 ? [] : [originBytes === 0 ? "from caches" : `${formatBytes(originBytes)} from the origin`]),
    ...(reason === undefined ? [] : [reason]),
  ];
  return `${parts.join(", ")} (job ${id})`;
}

/** A lack of space is retryable too, but it needs an operator, so the kubelet gets it at once. */
function isTemporary({ retryable, code }: HeadpondError): boolean {
  return retryable && code !== "no-space";
}
