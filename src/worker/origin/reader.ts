/**
 * Reads blocks from under stores. One read passes, in this order: the egress budget, the mount's concurrency limit,
 * the egress meter, and the store with its retries (source.ts). It moves to another path with the same content if the
 * file has disappeared, and yields its slot while the file is stalled.
 */

import type { PriceLocation } from "../../base/egress/prices.ts";
import type { MountId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Allowances } from "../egress/allowances.ts";
import type { EgressMeter } from "../egress/meter.ts";
import type { Fill } from "../fill/fill.ts";
import type { FillResources } from "../fill/resources.ts";
import type { Priority } from "../slots.ts";
import { AlternatePaths } from "./alternate-paths.ts";
import { changedContent, type OriginDependencies, readOrigin, silentAttemptsMax } from "./source.ts";
import { StalledFiles, StoodAside } from "./stalled-files.ts";
import { StragglerReads } from "./straggler-reads.ts";

/** The kernel receive buffer of an unread connection: `net.ipv4.tcp_rmem` of most systems. */
const receiveBytesMax = 6 * MiB;

export type EgressDependencies = {
  readonly egress: Pick<EgressMeter, "begin" | "moved">;
  readonly allowances: Pick<Allowances, "enter">;
};

export type OriginReaderDependencies = EgressDependencies & {
  readonly origin: OriginDependencies;
  /** Where the under store of a mount is. */
  readonly placeOf: (mountId: MountId) => PriceLocation;
};

export class OriginReader {
  /** When bytes last came from any under store. */
  receivedMs = 0;
  readonly #deps: OriginReaderDependencies;
  readonly #stalled = new StalledFiles();
  readonly #stragglers = new Map<MountId, StragglerReads>();
  readonly #paths: AlternatePaths;

  constructor(dependencies: OriginReaderDependencies) {
    const { origin } = dependencies;
    const onBytes = (fill: Pick<Fill, "file">, bytes: number): void => {
      this.receivedMs = origin.clock.monotonicMs();
      origin.onBytes(fill, bytes);
    };
    this.#deps = { ...dependencies, origin: { ...origin, onBytes } };
    this.#paths = new AlternatePaths(origin.places ?? (() => Promise.resolve([])));
  }

  /** Reads the missing bytes of the block and stores it. After a failure the received bytes stay. */
  async read(resources: FillResources, signal: AbortSignal): Promise<void> {
    const { fill } = resources;
    const { file } = fill;
    for (;;) {
      const path = file.descriptor;
      try {
        while (!(await this.#attempt(resources, signal))) await untilAborted(this.#stalled.end(file), signal);
        return await resources.store(fill.digest());
      } catch (error) {
        if (signal.aborted || !(await this.#paths.move(file, path, error))) throw error;
        // The received bytes are from the previous path.
        resources.giveUp();
      }
    }
  }

  /** How long the mount's under store may send nothing before a read fails, all attempts together. */
  async silenceMs(mountId: MountId): Promise<number> {
    const { underStore, limits } = this.#deps.origin;
    // A failure to open the store surfaces in the read itself.
    const store = await underStore(mountId).catch(() => undefined);
    return silentAttemptsMax * (store?.traits.silenceMsMax ?? limits.stallTimeoutMs);
  }

  /** False if the read received nothing and yielded its slot. */
  async #attempt(resources: FillResources, signal: AbortSignal): Promise<boolean> {
    const { fill } = resources;
    const { mountId } = fill.file.descriptor;
    // By mount: an under store that hangs keeps its own slots only.
    const share = this.#deps.origin.shares.of(mountId);
    const leave = await enterBudget(this.#deps, fill, this.#deps.placeOf(mountId), signal);
    try {
      share.want();
      await resources.takeSlot(share.slots);
      await resources.takeBuffer();
      if (fill.file.isStale) throw changedContent(fill);
      askAgainForTheLastByte(fill);
      return await this.#transfer(resources, signal);
    } finally {
      leave?.();
    }
  }

  async #transfer(resources: FillResources, signal: AbortSignal): Promise<boolean> {
    const { origin, placeOf } = this.#deps;
    const { fill } = resources;
    const { mountId } = fill.file.descriptor;
    const late = this.#stragglers.get(mountId) ?? new StragglerReads();
    this.#stragglers.set(mountId, late);
    const patience = {
      late,
      standsAside: (silentMs: number) =>
        this.#stalled.isSecond(fill, silentMs, origin.limits.quietMs) && resources.isCrowding,
      onFirstBytes: (afterMs: number) => this.#stalled.firstBytes(fill, afterMs),
    };
    const end = await beginEgress(this.#deps, fill, placeOf(mountId), true);
    try {
      await readOrigin(fill, origin, patience, signal);
      return true;
    } catch (error) {
      // An aborted attempt says nothing about the store.
      this.#stalled.failed(fill, signal.aborted ? undefined : error);
      if (!(error instanceof StoodAside)) throw error;
      resources.giveUp();
      return false;
    } finally {
      end();
    }
  }
}

/** Undefined, or a function to call when the read ends. Rejects when an egress budget forbids the read. */
export function enterBudget(
  { allowances }: EgressDependencies,
  fill: Fill,
  from: PriceLocation,
  signal: AbortSignal,
): Promise<() => void> | undefined {
  const { file, filledBytes, length } = fill;
  const priority = (): Priority => fill.priority;
  return allowances.enter({ file: file.descriptor, from, bytes: length - filledBytes, read: fill, priority, signal });
}

/** Announces the rest of the block to the egress meter. Resolves with a function to call when the read ends. */
export async function beginEgress(
  { egress }: EgressDependencies,
  fill: Fill,
  from: PriceLocation,
  store: boolean,
): Promise<() => void> {
  const { file, filledBytes, length, aheadBytes } = fill;
  // Later bytes of the same response may reach this machine before they are read.
  const bytes = length - filledBytes + (store ? Math.min(aheadBytes, receiveBytesMax) : 0);
  fill.awaitsResources = true;
  try {
    return await egress.begin({ file: file.descriptor, from, store, bytes, read: fill });
  } finally {
    fill.awaitsResources = false;
  }
}

/** The stream broke after the last byte but before the checksum, and no source serves an empty range. */
export function askAgainForTheLastByte(fill: Fill): void {
  if (fill.filledBytes > 0 && fill.filledBytes === fill.length) fill.rewind(fill.length - 1);
}
