/**
 * The Kubernetes workloads that follow aliases. The leader has the controller's rows in memory, and journals which
 * workload follows which alias. A row never expires: only a report without it removes it. An election or a silent
 * controller therefore cannot make a rollout forget a workload.
 */

import {
  type WorkloadReport,
  type WorkloadReportRow,
  type WorkloadRow,
  workloadLimits,
} from "../../base/models/workload-report.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import { WorkloadRecords } from "./workload-records.ts";

type Follower = Pick<WorkloadReportRow, "workload" | "alias">;
type StoredFollowers = { readonly model: Path; readonly followers: readonly Follower[] };

/** `confirmedMs` is monotonic, and absent for a row from the journal. */
type Entry = { readonly row: WorkloadReportRow; readonly confirmedMs?: number };

type Dependencies = StoredDocumentsParts & {
  readonly clock: Clock;
};

export class WorkloadTable {
  readonly records: WorkloadRecords;
  readonly #deps: Dependencies;
  readonly #stored: StoredDocuments<StoredFollowers>;
  /** `byModel` is absent until the first report of a term. */
  readonly #state: () => { byModel?: ReadonlyMap<Path, readonly Entry[]> };
  readonly #listeners: ((model: Path) => void)[] = [];

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.records = new WorkloadRecords(dependencies);
    this.#stored = new StoredDocuments(dependencies, "workloads/", workloadLimits.rowsMax);
    this.#state = dependencies.terms.local(() => ({}));
  }

  /** The rows of all aliases of one model, ordered by workload and alias. */
  of(model: Path): readonly WorkloadRow[] {
    const { byModel } = this.#state();
    return this.#rowsOf(byModel === undefined ? entriesOf(this.#stored.get(model)) : (byModel.get(model) ?? []));
  }

  all(): readonly WorkloadRow[] {
    return this.#rowsOf(this.#entries());
  }

  /** Those whose new ranks wait for the controller. */
  dependents(): string[] {
    const known = new Set(this.#entries().map(({ row }) => row.workload));
    const records = this.records.all().filter(({ needsController }) => needsController === true);
    return records.map(({ workload }) => workload).filter((workload) => known.has(workload));
  }

  /** Calls `listener` when a model's rows change in more than their age, or are confirmed after `staleMs`. */
  onChange(listener: (model: Path) => void): void {
    this.#listeners.push(listener);
  }

  /** The rows take effect at once. Resolves when the journal has their workloads. */
  async receive({ rows, incomplete = [], updates = [] }: WorkloadReport): Promise<void> {
    const confirmedMs = this.#deps.clock.monotonicMs();
    const former = this.#entries();
    const staying = new Set(incomplete);
    const updated = new Map(updates.map((row) => [keyOf(row), row]));
    const entries = new Map<string, Entry>(rows.map((row) => [keyOf(row), { row, confirmedMs }]));
    for (const entry of former) {
      const key = keyOf(entry.row);
      if (entries.has(key) || entries.size >= workloadLimits.rowsMax) continue;
      const row = updated.get(key);
      if (row !== undefined) entries.set(key, { row, confirmedMs });
      else if (staying.has(entry.row.workload)) entries.set(key, entry);
    }
    const ordered = [...entries].sort(([a], [b]) => (a < b ? -1 : 1)).map(([, entry]) => entry);
    const before = Map.groupBy(former, ({ row }) => row.model);
    const after = Map.groupBy(ordered, ({ row }) => row.model);
    this.#state().byModel = after;
    for (const model of new Set([...before.keys(), ...after.keys()])) {
      if (textOf(before.get(model), confirmedMs) === textOf(after.get(model), confirmedMs)) continue;
      for (const listener of this.#listeners) listener(model);
    }
    await this.#journal(after.keys());
  }

  async #journal(reported: Iterable<Path>): Promise<void> {
    // Stored models come first, so that removals make room.
    for (const model of new Set([...this.#stored.all().map((stored) => stored.model), ...reported])) {
      await this.#stored.change(model, (stored) => {
        // A later report or the end of the term may have come meanwhile.
        const followers = this.of(model).map(({ workload, alias }) => ({ workload, alias }));
        if (followers.length === 0) return undefined;
        return JSON.stringify(followers) === JSON.stringify(stored?.followers) ? stored : { model, followers };
      });
    }
  }

  #entries(): readonly Entry[] {
    const { byModel } = this.#state();
    return byModel === undefined ? this.#stored.all().flatMap(entriesOf) : [...byModel.values()].flat();
  }

  #rowsOf(entries: readonly Entry[]): WorkloadRow[] {
    const nowMs = this.#deps.clock.monotonicMs();
    return entries.map(({ row, confirmedMs }) =>
      confirmedMs === undefined ? row : { ageMs: Math.round(nowMs - confirmedMs), ...row },
    );
  }
}

function entriesOf(stored: StoredFollowers | undefined): Entry[] {
  if (stored === undefined) return [];
  const unknown = { model: stored.model, wantedPods: 0, readyPods: 0, otherPods: 0, state: "progressing" } as const;
  return stored.followers.map((follower) => ({ row: { ...follower, ...unknown } }));
}

function keyOf({ model, workload, alias }: WorkloadReportRow): string {
  return `${model}\0${workload}\0${alias}`;
}

function textOf(entries: readonly Entry[] | undefined, nowMs: number): string | undefined {
  const isFresh = ({ confirmedMs }: Entry) => confirmedMs !== undefined && nowMs - confirmedMs < workloadLimits.staleMs;
  return entries && JSON.stringify(entries.map((entry) => [entry.row, isFresh(entry)]));
}
