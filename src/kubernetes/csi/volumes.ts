/**
 * All volumes of a node, by target path. Unpublishing needs neither a master nor the worker: the lease is released
 * afterwards, and a periodic sweep repeats that, removes the volumes of pods that are gone, and replaces FUSE mounts
 * that have died. A second loop mounts a model again if the worker has replaced a file that the volume has lost.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { compareText } from "../../base/compare.ts";
import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { WorkerId } from "../../base/ids.ts";
import { earlierStartMs } from "../../base/models/node-names.ts";
import { Mutex } from "../../base/mutex.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { CsiMetrics } from "./metrics.ts";
import { type KnownModel, Volume, type VolumeDependencies, volumeLimits } from "./volume.ts";
import type { VolumeRequest } from "./volume-request.ts";
import { fetchedLeaseKey, type VolumeRecord } from "./volume-store.ts";

const volumesLimits = {
  /** Volumes on one node, including those whose leases are still to be released. */
  volumesMax: 2048,
  sweepMs: 10_000,
  /** The pause between two comparisons of all mounted files with the worker's: this multiple of the time that one takes. */
  comparePause: { perCost: 100, minMs: 10_000, maxMs: 120_000 },
};

type Dependencies = Omit<VolumeDependencies, "known" | "onMounted"> & {
  readonly worker: () => Promise<WorkerId>;
  readonly metrics: CsiMetrics;
};

export class Volumes {
  readonly #deps: Dependencies;
  readonly #volumes = new Map<string, Volume>();
  /** Unmounted volumes whose leases are not released yet, by id. */
  readonly #removed = new Map<string, VolumeRecord>();
  /** The models of recently removed volumes, by `accessHash`. */
  readonly #recent: BoundedMap<string, KnownModel>;
  /** Serializes the creation and removal of volumes. */
  readonly #changes = new Mutex();
  readonly #closing = new AbortController();
  #sweepSoon = new AbortController();
  #sweeping: Promise<unknown> = Promise.resolve();

  private constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    const expiry = { afterMs: earlierStartMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#recent = new BoundedMap({ entriesMax: volumesLimits.volumesMax, expiry });
  }

  /** Continues with the volumes of the previous run. Their mounts are not touched. */
  static async open(dependencies: Dependencies): Promise<Volumes> {
    const volumes = new Volumes(dependencies);
    for (const record of await dependencies.store.load()) {
      if (record.isRemoved === true) volumes.#removed.set(record.id, record);
      else if (await dependencies.mounts.isWanted(record.target)) volumes.#add(record).resume();
      else volumes.#add(record);
    }
    dependencies.metrics.counts = () => volumes.#counts();
    volumes.#sweeping = Promise.all([volumes.#sweepUntilClosed(), volumes.#compareUntilClosed()]);
    return volumes;
  }

  /** Idempotent. Throws `timeout` or `unavailable` if `signal` fires first; the load then continues. */
  async publish(request: VolumeRequest, signal: AbortSignal): Promise<void> {
    const volume = await this.#changes.run(() => this.#volumeFor(request));
    try {
      await volume.publish(request.credentials, signal);
    } catch (error) {
      // The kubelet does not unpublish a volume that has failed. One that is mounted may have a running pod.
      const hasFailed = !volume.isPreparing && !this.#closing.signal.aborted;
      if (hasFailed && !(await this.#deps.mounts.isMounted(request.target)))
        await this.unpublish(request.target, volume);
      throw error;
    }
  }

  /** Idempotent. With `only`, does nothing if the target has another volume by now. */
  unpublish(target: string, only?: Volume): Promise<void> {
    const { mounts, store, logger } = this.#deps;
    return this.#changes.run(async () => {
      const volume = this.#volumes.get(target);
      if (only !== undefined && volume !== only) return;
      await volume?.retire();
      await mounts.remove(target, volume?.record.id);
      if (volume === undefined) return;
      const record = { ...volume.record, isRemoved: true };
      this.#volumes.delete(target);
      this.#removed.set(record.id, record);
      const known = knownModel(record);
      if (known !== undefined) this.#recent.set(record.accessHash, known);
      // A failed cache disk must not keep a pod from terminating.
      await store.save(record).catch((error: unknown) => logger.warn("could not save a volume", { target, error }));
      logger.info("volume removed", { target });
      this.#sweepSoon.abort();
    });
  }

  /** Throws `unsupported` if a mount at the target would not reach the kubelet. */
  async requireVisible(target: string): Promise<void> {
    if (await this.#deps.mounts.isWanted(target)) return;
    const remedy = "set the chart's csi.kubeletDir to the kubelet's real root directory";
    throw new HeadpondError("unsupported", `the driver does not see the directory of ${target}: ${remedy}`);
  }

  /** The volumes of a pod, in the same order after a restart. */
  ofPod(uid: string): Volume[] {
    const volumes = [...this.#volumes.values()].filter(({ record }) => record.pod?.uid === uid);
    return volumes.sort((a, b) => compareText(a.record.target, b.record.target));
  }

  /** Leaves all mounts and leases in place. */
  async close(): Promise<void> {
    this.#closing.abort();
    await this.#sweeping;
    await this.#changes.drained();
    await Promise.all(Array.from(this.#volumes.values(), (volume) => volume.stop()));
  }

  async #volumeFor({ credentials, ...request }: VolumeRequest): Promise<Volume> {
    const { target, spec, pod } = request;
    if (this.#closing.signal.aborted) throw new HeadpondError("unavailable", "the driver is stopping");
    const existing = this.#volumes.get(target);
    if (existing !== undefined) {
      if (JSON.stringify(existing.record.spec) === JSON.stringify(spec)) return existing;
      throw new HeadpondError("already-exists", `${target} is a volume with other attributes`);
    }
    if (spec.isLazy) this.#deps.mounts.requireLazy();
    await this.requireVisible(target);
    if (this.#volumes.size + this.#removed.size >= volumesLimits.volumesMax) {
      throw new HeadpondError("overloaded", `this node has the maximum of ${volumesLimits.volumesMax} model volumes`);
    }
    const id = crypto.randomUUID();
    const leaseKey = crypto.randomUUID();
    // A volume without a known service account shares no admission.
    const account = pod?.serviceAccount ? [pod.namespace, pod.serviceAccount] : id;
    const model = spec.commit === undefined ? spec.model : [spec.model, spec.commit];
    const accessHash = digestHex("sha256", JSON.stringify([account, model, spec.selection, credentials.hubToken]));
    return this.#add({ format: 1, id, ...request, leaseKey, accessHash });
  }

  #add(record: VolumeRecord): Volume {
    const volume = new Volume(record, {
      ...this.#deps,
      known: (accessHash) => this.#known(accessHash),
      onMounted: (waitedMs) => this.#deps.metrics.mounted(waitedMs),
    });
    this.#volumes.set(record.target, volume);
    return volume;
  }

  #known(accessHash: string): KnownModel | undefined {
    const same = Array.from(this.#volumes.values(), ({ record }) => record).filter(
      (each) => each.accessHash === accessHash,
    );
    return same.map(knownModel).findLast((known) => known !== undefined) ?? this.#recent.get(accessHash);
  }

  #counts(): ReturnType<CsiMetrics["counts"]> {
    const volumes = [...this.#volumes.values()];
    const isLoaded = ({ exported, staysLazy }: VolumeRecord): boolean => exported !== undefined || staysLazy === true;
    const mounted = volumes.filter(({ isPreparing, record }) => !isPreparing && isLoaded(record)).length;
    return { mounted, waiting: volumes.length - mounted, releasing: this.#removed.size };
  }

  async #sweepUntilClosed(): Promise<void> {
    const { clock, logger } = this.#deps;
    const { signal } = this.#closing;
    while (!signal.aborted) {
      this.#sweepSoon = new AbortController();
      for (const [target, volume] of [...this.#volumes]) {
        await this.#check(volume).catch((error: unknown) => {
          logger.warn("could not check whether a volume is still wanted and alive", { target, error });
        });
      }
      try {
        for (const record of [...this.#removed.values()]) await this.#release(record, signal);
      } catch (error) {
        if (!signal.aborted) logger.warn("could not release a lease yet", { error: toHeadpondError(error).message });
      }
      await clock.sleep(volumesLimits.sweepMs, AbortSignal.any([signal, this.#sweepSoon.signal])).catch(() => {});
    }
  }

  /** Apart from the sweep, because it waits for drives that hang. */
  async #compareUntilClosed(): Promise<void> {
    const { clock, logger } = this.#deps;
    const { signal } = this.#closing;
    const { perCost, minMs, maxMs } = volumesLimits.comparePause;
    while (!signal.aborted) {
      const startMs = clock.monotonicMs();
      for (const [target, volume] of [...this.#volumes]) {
        try {
          const loss = await untilAborted(volume.findLoss(), signal);
          if (loss)
            await this.#changes.run(async () => this.#volumes.get(target) === volume && volume.mountAgain(loss));
        } catch (error) {
          if (signal.aborted) return;
          logger.warn("could not check whether a volume has all its files", { target, error });
        }
      }
      const pauseMs = Math.min(maxMs, Math.max(minMs, perCost * (clock.monotonicMs() - startMs)));
      await clock.sleep(pauseMs, signal).catch(() => {});
    }
  }

  async #check(volume: Volume): Promise<void> {
    const { target, pinned } = volume.record;
    if (!(await this.#deps.mounts.isWanted(target))) return this.unpublish(target, volume);
    if (pinned !== undefined)
      await this.#changes.run(async () => this.#volumes.get(target) === volume && volume.repair());
  }

  async #release(record: VolumeRecord, signal: AbortSignal): Promise<void> {
    const { id, cached, exported, leaseKey, fetched = [] } = record;
    const { leases, worker, workerAddress: address, store } = this.#deps;
    const keys = [
      ...((exported ?? cached) === undefined ? [] : [leaseKey]),
      ...fetched.map((each) => fetchedLeaseKey(record, each)),
    ];
    for (const key of keys) {
      // The lease stays in the cache directory even if the worker has got another id.
      await leases.release(
        { worker: await worker(), key, address },
        { signal, timeoutMs: volumeLimits.workerTimeoutMs },
      );
    }
    await store.remove(id);
    this.#removed.delete(id);
  }
}

function knownModel({ model, exported }: VolumeRecord): KnownModel | undefined {
  return model === undefined || exported === undefined ? undefined : { model, exported };
}
