/**
 * Reads runs of blocks from under stores. One read passes, in this order: the egress budget, the mount's concurrency limit,
 * the egress meter, and the store with its retries (source.ts). It moves to another path with the same content if the
 * file has disappeared, and yields its slot while the file is stalled.
 */

import type { PriceLocation } from "../../base/egress/prices.ts";
import type { MountId } from "../../base/ids.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { isAwaited, type Priority } from "../../base/urgency.ts";
import { type EgressDependencies, ReadAdmission } from "../egress/read-admission.ts";
import type { Fill } from "../fill/fill.ts";
import type { FillResources } from "../fill/resources.ts";
import { type OnBlock, Run } from "../fill/run.ts";
import { AlternatePaths } from "./alternate-paths.ts";
import { changedContent, type OriginDependencies, readOrigin, type StallPolicy, silentAttemptsMax } from "./source.ts";
import { SlotYielded, StalledFiles } from "./stalled-files.ts";
import { StragglerReads } from "./straggler-reads.ts";

export type OriginReaderDependencies = EgressDependencies & {
  readonly origin: OriginDependencies;
  /** The location of a mount's under store. */
  readonly placeOf: (mountId: MountId) => PriceLocation;
  readonly events: { readonly onOriginBlock: (fill: Fill) => void };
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
    const onBytes: OriginDependencies["onBytes"] = (run, bytes, plainBytes, relay) => {
      this.receivedMs = origin.clock.monotonicMs();
      origin.onBytes(run, bytes, plainBytes, relay);
    };
    this.#deps = { ...dependencies, origin: { ...origin, onBytes } };
    this.#paths = new AlternatePaths(origin.places ?? (() => Promise.resolve([])));
  }

  /**
   * Reads the missing bytes of consecutive blocks. After a failure the received bytes stay. If the disk refuses a run, it
   * resolves early: one by one, the blocks can still be served from memory.
   */
  async read(
    blocks: readonly FillResources[],
    { signal }: { readonly signal: AbortSignal },
    onBlock: OnBlock,
  ): Promise<void> {
    const run = new Run(blocks, (resources, stored) => {
      const counted = stored.then(() => this.#deps.events.onOriginBlock(resources.fill));
      onBlock(resources, counted);
    });
    const { file } = run;
    try {
      for (;;) {
        const path = file.descriptor;
        try {
          while (!(await this.#attempt(run, signal))) await untilAborted(this.#stalled.end(file), signal);
          return;
        } catch (error) {
          if (run.hasDiskFailed && blocks.length > 1) return;
          if (signal.aborted || run.isComplete || !(await this.#paths.move(file, path, error))) throw error;
          // The received bytes are from the previous path.
          run.giveUp();
          // A removed file has no manifest any more.
          if (file.published === undefined) this.#deps.origin.manifests?.noteMoved(file);
          await this.#deps.origin.manifests?.learn([file]);
        }
      }
    } finally {
      run.end();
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
  async #attempt(run: Run, signal: AbortSignal): Promise<boolean> {
    const { origin, placeOf } = this.#deps;
    const { mountId } = run.file.descriptor;
    // By mount: an under store that hangs keeps its own slots only.
    const share = origin.shares.of(mountId);
    using admission = admissionOf(this.#deps, run, { from: placeOf(mountId), store: true, signal });
    const admit = (relay?: PriceLocation): Promise<void> => admission.reserve(relay);
    try {
      await admit();
    } catch (error) {
      // Another cluster may name a relay, whose link has other budgets. Each of its requests is admitted separately.
      const store = await origin.underStore(mountId).catch(() => undefined);
      if (signal.aborted || store?.readBlocks === undefined) throw error;
    }
    try {
      share.want(isAwaited(run.priority));
      await run.begin(share.slots);
      if (run.file.isStale) throw changedContent(run);
      await announce(admission, run);
      await readOrigin(run, origin, { admit, ...this.#stallPolicy(run) }, signal);
      return true;
    } catch (error) {
      // An attempt that was aborted or never began says nothing about the store.
      if (admission.isAnnounced) this.#stalled.failed(run, signal.aborted ? undefined : error);
      if (!(error instanceof SlotYielded)) throw error;
      run.giveUp();
      return false;
    }
  }

  #stallPolicy(run: Run): StallPolicy {
    const { origin } = this.#deps;
    return {
      late: this.#stragglers.getOrInsertComputed(run.file.descriptor.mountId, () => new StragglerReads()),
      yieldsSlot: (silentMs) => this.#stalled.isSecond(run, silentMs, origin.limits.quietMs) && run.isBlockingOthers,
      onFirstBytes: (afterMs) => {
        this.#stalled.firstBytes(run, afterMs);
        origin.onFirstBytes?.(run, afterMs);
      },
    };
  }
}

export function admissionOf(
  dependencies: EgressDependencies,
  run: Fill | Run,
  { from, store, signal }: { readonly from: PriceLocation; readonly store: boolean; readonly signal: AbortSignal },
): ReadAdmission {
  const bytes = (): number => run.length - run.filledBytes;
  const priority = (): Priority => run.priority;
  return new ReadAdmission(dependencies, {
    file: run.file.descriptor,
    from,
    store,
    bytes,
    read: run,
    priority,
    signal,
  });
}

/** The wait for the meter's disk does not count against the source. */
export async function announce(admission: ReadAdmission, run: Fill | Run): Promise<void> {
  run.awaitsResources = true;
  await admission.announce().finally(() => (run.awaitsResources = false));
}
