/**
 * Measures an origin by reading ranges of files and discarding them. The reads keep to the mount's concurrency, rate
 * limits and egress budgets, and are counted as egress, like those of a load.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { MiB } from "../../base/units.ts";
import { loadPriority } from "../../base/urgency.ts";
import type { Clock } from "../../io/clock.ts";
import { cpuTimes } from "../../io/system/cpu-times.ts";
import type { FileRange, OriginProbeReply } from "../../rpc/bench-schemas.ts";
import type { Allowances } from "../egress/allowances.ts";
import type { EgressMeter } from "../egress/meter.ts";
import { admitRead } from "../egress/read-admission.ts";
import type { Descriptors } from "../masters/descriptors.ts";
import type { OriginShares } from "../origin/shares.ts";
import type { UnderStores } from "../origin/under-stores.ts";

/** Size of a request. Smaller ones are used if there would be too few to keep all connections busy. */
const requestBytesMax = 32 * MiB;
const requestBytesMin = MiB;
/** How long the origin may take to send its first byte. */
const firstByteTimeoutMs = 30_000;
const saturatedShare = 0.85;
const priority = (): number => loadPriority(0);
const timeIsUp = new HeadpondError("cancelled", "the measurement is over");

export type OriginProbeDependencies = {
  readonly clock: Clock;
  readonly descriptors: Pick<Descriptors, "find">;
  readonly stores: UnderStores;
  readonly origins: OriginShares;
  readonly allowances: Allowances;
  readonly egress: EgressMeter;
  /** `worker.originConcurrency`. */
  readonly readsMax: number;
};

type Piece = { readonly file: FileDescriptor; readonly position: number; readonly length: number };

/** Reads the ranges, or as much of them as arrives within `durationMs` of the first byte. */
export async function probeOrigin(
  deps: OriginProbeDependencies,
  ranges: readonly FileRange[],
  durationMs: number,
  cancelled: AbortSignal,
): Promise<OriginProbeReply> {
  const { clock, readsMax, origins } = deps;
  const parts: Piece[] = [];
  for (const { id, position, length } of ranges) {
    const file = await deps.descriptors.find(id);
    if (position + length > file.sizeBytes) throw new HeadpondError("invalid", `a range is beyond the end of ${id}`);
    parts.push({ file, position, length });
  }
  const stop = new AbortController();
  const signal = AbortSignal.any([cancelled, stop.signal]);
  const silent = new HeadpondError("timeout", `the origin sent nothing for ${firstByteTimeoutMs / 1000} s`);
  let timer = clock.timer(firstByteTimeoutMs, () => stop.abort(silent));
  const began = cpuTimes();
  let first = began;
  let bytes = 0;
  const onBytes = (count: number): void => {
    if (bytes === 0) {
      first = cpuTimes();
      timer.clear();
      timer = clock.timer(durationMs, () => stop.abort(timeIsUp));
    }
    bytes += count;
  };
  await forEachConcurrently(split(parts, readsMax), readsMax, async (piece) => {
    if (!signal.aborted) await readPiece(deps, piece, signal, onBytes).catch((error: unknown) => stop.abort(error));
  });
  timer.clear();
  if (signal.reason !== timeIsUp) signal.throwIfAborted();
  const ended = cpuTimes();
  const elapsedMs = ended.elapsedMs - first.elapsedMs;
  return {
    read: { bytes, seconds: elapsedMs / 1000 },
    firstByteMs: first.elapsedMs - began.elapsedMs,
    isRateLimited: parts.some(({ file }) => origins.of(file.mountId).isLimited),
    isCpuBound: ended.mainThreadMs - first.mainThreadMs >= saturatedShare * elapsedMs,
  };
}

function* split(parts: readonly Piece[], connections: number): Generator<Piece> {
  const totalBytes = parts.reduce((sum, { length }) => sum + length, 0);
  const step = Math.min(requestBytesMax, Math.max(requestBytesMin, Math.ceil(totalBytes / connections)));
  for (const { file, position, length } of parts) {
    for (let at = 0; at < length; at += step)
      yield { file, position: position + at, length: Math.min(step, length - at) };
  }
}

async function readPiece(
  deps: OriginProbeDependencies,
  piece: Piece,
  signal: AbortSignal,
  onBytes: (bytes: number) => void,
): Promise<void> {
  signal.throwIfAborted();
  const { file, position, length } = piece;
  const { stores, origins } = deps;
  const share = origins.of(file.mountId);
  const store = await stores.get(file.mountId);
  const from = stores.locationOf(file.mountId);
  using admission = await admitRead(deps, { file, from, store: true, bytes: () => length, priority, signal });
  share.want();
  await share.slots.run({ priority, signal }, async () => {
    const { limitRate, ...budget } = share.budget(priority, signal);
    const onChunk = ({ length: bytes }: Uint8Array): Promise<void> | undefined => {
      admission.moved(bytes);
      onBytes(bytes);
      return limitRate(bytes);
    };
    const onUnused = (bytes: number): void => admission.moved(bytes);
    await store.read(file.key, { position, length, etag: file.etag, signal, budget, onChunk, onUnused });
  });
}
