/**
 * Counts the leader's own reads from another cluster, such as the headers of weights, which are a noticeable part of a
 * small delta. Masters have no location, so the reads go to the region with the most workers. The counts are not
 * persisted before their report, and are lost if it fails.
 */

import type { EgressCount } from "../../base/egress/egress.ts";
import { locationOfPlace, microDollars, type PriceView } from "../../base/egress/prices.ts";
import { type Path, parentPath, rootPath } from "../../base/path.ts";
import { hourMs } from "../../base/units.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { locationOfMount } from "../state/mount-options.ts";
import type { MountedSource } from "../state/under-stores.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { type EgressRecorder, mastersMeter } from "./recorder.ts";

export type MasterReadsDependencies = {
  readonly namespace: Pick<Namespace, "ledger">;
  readonly recorder: Pick<EgressRecorder, "take">;
  readonly registry: Pick<WorkerRegistry, "live">;
  readonly prices: PriceView;
  readonly nowMs: () => number;
  readonly leads: () => boolean;
  readonly logger: Logger;
};

type Unreported = { readonly mount: MountedSource; readonly directory: Path; readonly bytes: number };

/** Directories in one report. Reads of further ones count for their mount. */
const directoriesMax = 100;

export class MasterReads {
  readonly #deps: MasterReadsDependencies;
  readonly #unreported = new Map<Path, Unreported>();
  #isReporting = false;

  constructor(dependencies: MasterReadsDependencies) {
    this.#deps = dependencies;
  }

  count(mount: MountedSource, file: Path, bytes: number): void {
    if (!/^headpond:/i.test(mount.uri)) return;
    const directory = this.#unreported.size < directoriesMax ? (parentPath(file) ?? rootPath) : mount.path;
    const before = this.#unreported.get(directory)?.bytes ?? 0;
    this.#unreported.set(directory, { mount, directory, bytes: before + bytes });
    if (!this.#isReporting) void this.#report();
  }

  /** Never rejects. */
  async #report(): Promise<void> {
    const { namespace, recorder, leads, logger } = this.#deps;
    this.#isReporting = true;
    try {
      while (this.#unreported.size > 0 && leads()) {
        const counts = this.#takeCounts();
        if (counts.length === 0) break;
        const report = { meter: mastersMeter, sequence: namespace.ledger.reported(mastersMeter) + 1, counts };
        await recorder.take({ meter: mastersMeter, report });
      }
    } catch (error) {
      logger.debug("could not record the leader's own reads in the egress ledger", { error });
    } finally {
      this.#isReporting = false;
    }
  }

  /** Empty while there is no worker. */
  #takeCounts(): EgressCount[] {
    const { registry, prices, nowMs } = this.#deps;
    const regions = Map.groupBy(registry.live(), ({ address }) => locationOfPlace(address.place));
    const [to] = [...regions].sort(([, a], [, b]) => b.length - a.length)[0] ?? [];
    if (to === undefined) return [];
    const reads = [...this.#unreported.values()];
    this.#unreported.clear();
    return reads.map(({ mount, directory, bytes }) => {
      const from = locationOfMount(mount);
      return {
        hourMs: Math.floor(nowMs() / hourMs) * hourMs,
        mount: mount.path,
        store: mount.uri,
        directory,
        from,
        to,
        way: "store",
        bytes,
        microDollars: microDollars(bytes, prices.current.dollarsPerGb(from, to, "store")),
        copyBytes: 0,
        copyMicroDollars: 0,
      };
    });
  }
}
