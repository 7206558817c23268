/**
 * One pod's compile cache volume. It is mounted with the matching set, or else empty, with an event that says why.
 * Afterwards a background task saves it, and keeps its set from expiring.
 */

import { ArtifactSets, type FoundSet } from "../../artifacts/artifact-sets.ts";
import { filesOf } from "../../artifacts/manifest.ts";
import { HeadpondError, ignoring, toHeadpondError } from "../../base/errors.ts";
import type { Mutex } from "../../base/mutex.ts";
import { formatBytes, formatCount, formatDuration } from "../../base/units.ts";
import type { HeadpondClient } from "../../client/connect.ts";
import type { Logger } from "../../io/logger.ts";
import type { CompileCacheRequest } from "../csi/volume-request.ts";
import type { PodEvent, PodEvents, PodReference } from "../pod-events.ts";
import type { CacheRecord, CacheRecords } from "./cache-records.ts";
import { CacheRestore, type RestoreDependencies } from "./cache-restore.ts";
import { CacheSave } from "./cache-save.ts";
import { keepsCrashing } from "./crash-loop.ts";
import type { CompileCacheMetrics } from "./metrics.ts";
import type { PodKeys } from "./pod-keys.ts";

export type CacheVolumeDependencies = Omit<RestoreDependencies, "keys" | "reserve"> & {
  /** Absent unless compile caches are enabled. */
  readonly keys: PodKeys | undefined;
  /** Authenticates as this node. */
  readonly node: HeadpondClient;
  readonly keepUnusedMs: number;
  readonly records: CacheRecords;
  readonly uploads: Mutex;
  readonly restoredBytesOnNode: () => number;
  readonly events: PodEvents;
  readonly metrics: CompileCacheMetrics;
  readonly logger: Logger;
};

/** A set survives this many failed renewals, less one. */
const renewalsPerTtl = 4;

export class CacheVolume {
  restoredBytes = 0;
  readonly #target: string;
  readonly #pod: PodReference | undefined;
  readonly #deps: CacheVolumeDependencies;
  readonly #stop = new AbortController();
  readonly #sets: ArtifactSets;
  #emptying: Promise<void> | undefined;

  constructor({ target, pod }: CompileCacheRequest | CacheRecord, dependencies: CacheVolumeDependencies) {
    const { node: client, root, clock, keepUnusedMs, limits } = dependencies;
    this.#target = target;
    this.#pod = pod;
    this.#deps = dependencies;
    const { manifestBytesMax } = limits;
    this.#sets = new ArtifactSets({ client, root, clock, keepUnusedMs, manifestBytesMax, signal: this.#stop.signal });
  }

  /** Rejects only if it is stopped, or if the kernel refuses an empty tmpfs. */
  async mount({ target, pod, name, token, problem }: CompileCacheRequest): Promise<void> {
    const { keys, mounts, records, metrics, clock } = this.#deps;
    const startedMs = clock.monotonicMs();
    const waitedMs = (): number => clock.monotonicMs() - startedMs;
    const fail = async (why: string): Promise<void> => {
      this.#stop.signal.throwIfAborted();
      this.restoredBytes = 0;
      await mounts.mountEmpty(target);
      metrics.mounted("failed", waitedMs());
      this.#event("Warning", "CompileCacheUnavailable", `Compile cache ${name} starts empty: ${why}`);
    };
    if (keys === undefined) return fail("set the chart's csi.compileCaches.enabled to true");
    if (problem !== undefined) return fail(problem);
    if (pod === undefined || token === undefined)
      return fail("the CSIDriver object needs podInfoOnMount and tokenRequests");
    const cache = { target, pod, name };
    const restore = new CacheRestore(cache, { ...this.#deps, keys, reserve: (bytes) => this.#reserve(bytes) });
    const found = await restore.run(token, this.#stop.signal).catch((error: unknown) => toHeadpondError(error));
    let record: CacheRecord = { format: 1, ...cache, maySave: restore.maySave, restoredBytes: 0 };
    if (found instanceof HeadpondError) {
      await fail(found.message);
    } else if (found === undefined) {
      await mounts.mountEmpty(target);
      metrics.mounted("miss", waitedMs());
      const why = "no set matches this image, command, environment, model configuration and GPU";
      const next = restore.maySave
        ? "It is saved when the pod is ready"
        : `It is not saved, which needs: ${restore.grantCommand}`;
      this.#event("Normal", "CompileCacheMiss", `Compile cache ${name} starts empty: ${why}. ${next}`);
    } else {
      metrics.mounted("restored", waitedMs());
      this.#event(
        "Normal",
        "CompileCacheRestored",
        `Restored ${this.#describe(found)} in ${formatDuration(waitedMs())}`,
      );
      record = {
        ...record,
        restoredBytes: this.restoredBytes,
        restoredId: found.manifest.id,
        set: { owner: found.owner, key: found.key },
      };
    }
    await records.save(record);
    this.follow(record);
  }

  /** Starts the background task of a mounted volume. */
  follow(record: CacheRecord): void {
    const { keys, logger } = this.#deps;
    this.restoredBytes = record.restoredBytes;
    if (keys === undefined) return;
    this.#saveAndRenew(record, keys).catch((error: unknown) => {
      if (!this.#stop.signal.aborted) logger.error("a compile cache is not saved", { target: this.#target, error });
    });
  }

  /** Waits for a mount of the background task, but not for the rest, which may need the masters to clean up. */
  async stop(): Promise<void> {
    this.#stop.abort(new HeadpondError("unavailable", "the volume's preparation was interrupted"));
    await Promise.allSettled([this.#emptying]);
  }

  async #saveAndRenew(mounted: CacheRecord, keys: PodKeys): Promise<void> {
    const { records, keepUnusedMs, limits, clock } = this.#deps;
    const { signal } = this.#stop;
    const dependencies = { ...this.#deps, keys, sets: this.#sets, signal };
    let record = mounted;
    const use = ({ owner, key }: FoundSet): void => {
      record = { ...record, set: { owner, key } };
    };
    const save = async (): Promise<void> => {
      if (record.isFinished) return;
      if (record.restoredId !== undefined && !record.isEmptied && (await keepsCrashing(record, dependencies, signal))) {
        record = { ...record, isEmptied: true };
        this.#emptying = this.#empty(record);
        await this.#emptying;
      }
      if (!record.maySave) return;
      const onSaved = (saved: FoundSet, leftOut: readonly string[]): void => {
        use(saved);
        this.#noteSaved(saved, leftOut);
      };
      const onFailed = (error: HeadpondError): void => this.#noteNotSaved(record, error);
      const rejectedId = record.isEmptied && record.restoredId;
      const serving = await new CacheSave(record, { ...dependencies, rejectedId, onSaved, onFailed }).run();
      signal.throwIfAborted();
      if (serving !== undefined) use(serving);
      await records.save({ ...record, isFinished: true });
    };
    const renew = async (): Promise<void> => {
      for (;;) {
        if (record.set !== undefined) await this.#renew(record.set);
        await clock.sleep(Math.min(limits.renewMs, keepUnusedMs / renewalsPerTtl || limits.renewMs), signal);
      }
    };
    await Promise.all([save(), renew()]);
  }

  /** Covers the restored files with a new tmpfs, which the container gets at its next start. */
  async #empty(record: CacheRecord): Promise<void> {
    this.#stop.signal.throwIfAborted();
    await this.#deps.mounts.mountEmpty(record.target);
    await this.#deps.records.save(record);
    const why = "the container keeps crashing, and the restored set may be the cause";
    this.#event("Warning", "CompileCacheEmptied", `Compile cache ${record.name} is empty from the next start: ${why}`);
  }

  async #renew({ owner, key }: NonNullable<CacheRecord["set"]>): Promise<void> {
    try {
      await this.#sets.noteUse(owner, key).catch(ignoring("not-found"));
    } catch (error) {
      this.#stop.signal.throwIfAborted();
      this.#deps.logger.warn("could not renew a compile cache's TTL", { target: this.#target, error });
    }
  }

  #reserve(bytes: number): void {
    const { restoredBytesOnNode, limits } = this.#deps;
    if (restoredBytesOnNode() + bytes > limits.restoredBytesMax) {
      const limit = formatBytes(limits.restoredBytesMax);
      throw new HeadpondError("no-space", `the restored sets on this node would take more than ${limit} of memory`);
    }
    this.restoredBytes = bytes;
  }

  #noteSaved(set: FoundSet, leftOut: readonly string[]): void {
    const without =
      leftOut.length === 0 ? "" : `, without ${formatCount(leftOut.length, "file")} such as ${leftOut[0]}`;
    this.#deps.metrics.saved("saved");
    this.#event("Normal", "CompileCacheSaved", `Saved ${this.#describe(set)}${without}`);
  }

  #noteNotSaved({ name }: CacheRecord, { message }: HeadpondError): void {
    this.#deps.metrics.saved("failed");
    this.#event("Warning", "CompileCacheNotSaved", `Compile cache ${name} was not saved: ${message}`);
  }

  #describe({ owner, key, manifest }: FoundSet): string {
    const size = `${formatCount(filesOf(manifest).length, "file")}, ${formatBytes(manifest.sizeBytes)}`;
    return `${this.#sets.pathOf(owner, key)} (${size})`;
  }

  #event(type: PodEvent["type"], reason: string, message: string): void {
    const { events, logger } = this.#deps;
    logger.info("compile cache", { target: this.#target, reason, text: message });
    if (this.#pod !== undefined) events.record(this.#pod, { subject: this.#target, type, reason, message });
  }
}
