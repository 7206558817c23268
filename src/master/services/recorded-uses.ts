/**
 * Journals which versions each worker and each site uses. Reports live in the leader's memory; these records let one
 * that has fallen silent count with its last report, also after an election.
 */

import { leavingLabel } from "../../base/labels.ts";
import { leaseDurationMaxMs } from "../../base/models/leases.ts";
import { isOrderedName } from "../../base/models/version-names.ts";
import { rootPath } from "../../base/path.ts";
import type { SiteView } from "../../base/status/site-reports.ts";
import type { Clock } from "../../io/clock.ts";
import { documentBytesMax } from "../../namespace/apply/documents.ts";
import type { SiteTracker } from "../follow/site-tracker.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Term } from "../state/term.ts";
import { isServing, type RegisteredWorker, type WorkerRegistry } from "../workers/worker-registry.ts";
import type { ForgottenWorkers } from "./forgotten-workers.ts";

const compareEveryMs = 2000;
/** Minimum age of a serving worker's record before it is replaced, because a fleet's leases change all the time. */
const rewriteAfterMs = 60_000;
const recordsMax = 100_000;
/** Leaves room for the other fields. */
const pathsBytesMax = documentBytesMax - 4096;

export type RecordedUse = {
  readonly name: string;
  /** Absent if there were too many: then any version may be in use. */
  readonly paths?: readonly string[];
  readonly timeMs: number;
  /** The worker has had no report since `timeMs`. */
  readonly isAway?: true;
};

export type RecordedUsesDependencies = StoredDocumentsParts & {
  readonly registry: Pick<WorkerRegistry, "all">;
  readonly forgotten: Pick<ForgottenWorkers, "has">;
  readonly sites: Pick<SiteTracker, "views">;
  readonly clock: Clock;
};

export class RecordedUses {
  readonly #deps: RecordedUsesDependencies;
  readonly #workers: StoredDocuments<RecordedUse>;
  readonly #sites: StoredDocuments<RecordedUse>;

  constructor(dependencies: RecordedUsesDependencies) {
    this.#deps = dependencies;
    this.#workers = new StoredDocuments(dependencies, "worker-uses/", recordsMax);
    this.#sites = new StoredDocuments(dependencies, "site-uses/", recordsMax);
  }

  lead(term: Term): void {
    const { clock } = this.#deps;
    term.loop(
      "version-uses",
      { everyMs: compareEveryMs, after: clock.sleep(compareEveryMs, term.signal) },
      async () => {
        await this.#recordSites();
        await this.#recordWorkers();
      },
    );
  }

  ofSite(name: string): RecordedUse | undefined {
    return this.#sites.get(name);
  }

  /** The records of the workers of which this leader has no report. */
  ofAbsentWorkers(): RecordedUse[] {
    const present = new Set<string>(this.#reporting().map(({ id }) => id));
    return this.#workers.all().filter(({ name }) => !present.has(name));
  }

  /** Returns whether the worker had a record. */
  async forgetWorker(id: string): Promise<boolean> {
    const wasKnown = this.#workers.get(id) !== undefined;
    await this.#workers.change(id, () => undefined);
    return wasKnown;
  }

  #reporting(): RegisteredWorker[] {
    return [...this.#deps.registry.all()].filter(({ leases }) => leases !== undefined);
  }

  async #recordSites(): Promise<void> {
    const views = this.#deps.sites.views(rootPath);
    for (const view of views.filter(({ health }) => health !== undefined)) {
      await this.#sites.change(view.name, (known) => this.#updated(known, view.name, usedBySite(view)));
    }
    for (const { name } of this.#sites.all()) {
      if (!views.some((view) => view.name === name)) await this.#sites.change(name, () => undefined);
    }
  }

  async #recordWorkers(): Promise<void> {
    const { nowMs } = this.#workers;
    for (const worker of this.#reporting()) {
      await this.#workers.change(worker.id, (known) => {
        if (Object.hasOwn(worker.labels, leavingLabel) || this.#deps.forgotten.has(worker)) return undefined;
        if (known !== undefined && isServing(worker.state) && nowMs - known.timeMs < rewriteAfterMs) return known;
        const { leases = [], shown = [] } = worker;
        const paths = [...leases, ...shown.filter(({ inUse }) => inUse !== undefined)].map(({ path }) => path);
        const record = this.#updated(known, worker.id, paths);
        return record.paths?.length === 0 ? undefined : record;
      });
    }
    for (const { name, isAway, timeMs } of this.ofAbsentWorkers()) {
      if (isAway !== true)
        await this.#workers.change(name, (known) => known && { ...known, isAway: true, timeMs: nowMs });
      else if (nowMs - timeMs > leaseDurationMaxMs) await this.forgetWorker(name);
    }
  }

  /** Returns `known` if it says the same. */
  #updated(known: RecordedUse | undefined, name: string, used: readonly string[]): RecordedUse {
    const paths = recordedPaths(used);
    const isSame = known !== undefined && known.isAway !== true && known.paths?.join("\0") === paths?.join("\0");
    return isSame ? known : { name, ...(paths && { paths }), timeMs: this.#workers.nowMs };
  }
}

/** Undefined if they exceed the limit. */
function recordedPaths(used: readonly string[]): string[] | undefined {
  const paths = new Set<string>();
  let bytes = 1;
  for (const path of used) {
    if (paths.has(path) || !path.split("/").reverse().some(isOrderedName)) continue;
    paths.add(path);
    bytes += Buffer.byteLength(JSON.stringify(path)) + 1;
    if (bytes > pathsBytesMax) return undefined;
  }
  return [...paths].sort();
}

/** The paths that a site serves, keeps, loads or waits for. */
export function usedBySite({ versions, health }: SiteView): string[] {
  const named = (health?.names ?? []).flatMap(({ row }) => [row.serving ?? [], row.next ?? []].flat());
  const used = versions.filter(({ isUnused }) => isUnused !== true);
  return [...used, ...named, ...(health?.waits ?? [])].map(({ path }) => path);
}
