/**
 * Tells bulk reads from incidental ones, such as of a header or a footer, by the distinct bytes of a file that were
 * recently requested. A download in many ranges adds up; the same header read a thousand times does not.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";

export const readDemandLimits = {
  /** Reads of a file are bulk reads once they cover half of it, or both this many bytes and this share of it. */
  bulkBytes: 64 * MiB,
  bulkShare: 1 / 8,
  /** Files whose requested ranges are remembered, and for how long after the last request. */
  filesMax: 4096,
  rememberedMs: 60_000,
  /** Disjoint ranges remembered per file. Further ones only add their length. */
  rangesMax: 256,
} as const;

export type ByteRange = { readonly position: number; readonly length: number };

type Demand = { ranges: ByteRange[]; bytes: number };

export class ReadDemand {
  readonly #demands: BoundedMap<FileVersionId, Demand>;

  constructor(clock: Clock) {
    const expiry = { afterMs: readDemandLimits.rememberedMs, nowMs: () => clock.monotonicMs() };
    this.#demands = new BoundedMap({ entriesMax: readDemandLimits.filesMax, expiry });
  }

  /** Records a request. If the file is now read in bulk, returns the ranges that were requested, with this one. */
  note(descriptor: FileDescriptor, range: ByteRange): readonly ByteRange[] | undefined {
    const { id } = descriptor;
    const { rangesMax } = readDemandLimits;
    const demand = this.#demands.get(id) ?? { ranges: [], bytes: 0 };
    this.#demands.set(id, demand);
    let from = range.position;
    let to = range.position + range.length;
    const ranges: ByteRange[] = [];
    for (const other of demand.ranges) {
      const end = other.position + other.length;
      if (other.position > to || end < from) ranges.push(other);
      else {
        [from, to] = [Math.min(from, other.position), Math.max(to, end)];
        demand.bytes -= other.length;
      }
    }
    ranges.push({ position: from, length: to - from });
    demand.bytes += to - from;
    if (ranges.length <= rangesMax) demand.ranges = ranges;
    return this.isBulk(descriptor) ? ranges : undefined;
  }

  isBulk({ id, sizeBytes }: FileDescriptor): boolean {
    const { bulkBytes, bulkShare } = readDemandLimits;
    const bytes = this.#demands.get(id)?.bytes ?? 0;
    return bytes >= Math.min(sizeBytes / 2, Math.max(bulkBytes, bulkShare * sizeBytes));
  }

  /** After an eviction, earlier reads must not make the next header read a bulk read. */
  forget(id: FileVersionId): void {
    this.#demands.delete(id);
  }
}
