/**
 * Journals the cluster's workers in one job document of kind `workers`. After an outage of all masters, it tells the
 * new leader which workers to wait for before planning loads or assigning owners. Otherwise the first to arrive would
 * be taken for the whole fleet. The document may lag: brief arrivals and absences are not recorded.
 */

import type { Static } from "typebox";
import { Compile } from "typebox/schema";
import { defined } from "../../base/defined.ts";
import type { JobId, WorkerId } from "../../base/ids.ts";
import { parseJson } from "../../base/lenient.ts";
import { Type, WorkerIdSchema } from "../../base/schema.ts";
import type { Clock } from "../../io/clock.ts";
import { type StoredJob } from "../state/job-document.ts";
import type { Proposer } from "../state/proposer.ts";
import type { Terms } from "../state/term.ts";
import { isServing, type WorkerRegistry } from "./worker-registry.ts";

const WorkersDocument = Type.Object({
  format: Type.Literal(1),
  kind: Type.Literal("workers"),
  workers: Type.Array(WorkerIdSchema),
});
type WorkersDocument = Static<typeof WorkersDocument>;
const check = Compile(WorkersDocument);

export type KnownWorkersLimits = {
  /** A worker is added after being present for `steadyMs`, and removed after being absent for `forgetMs`. */
  readonly steadyMs: number;
  readonly forgetMs: number;
  /** Minimum interval between writes. */
  readonly writeIntervalMs: number;
};

export const knownWorkersLimits: KnownWorkersLimits = { steadyMs: 5000, forgetMs: 60_000, writeIntervalMs: 15_000 };

/** Undefined for other kinds of job document. */
export function readWorkers(text: string): readonly WorkerId[] | undefined {
  const value = parseJson(text);
  return check.Check(value) ? value.workers : undefined;
}

type KnownWorkersDependencies = {
  readonly stored: () => Iterable<StoredJob>;
  readonly proposer: Pick<Proposer, "propose" | "nowMs">;
  readonly registry: Pick<WorkerRegistry, "get" | "all">;
  readonly clock: Clock;
  readonly terms: Terms;
  readonly limits?: Partial<KnownWorkersLimits>;
};

class TermState {
  jobId: JobId | undefined;
  written: ReadonlySet<WorkerId> = new Set();
  writtenAtMs = Number.NEGATIVE_INFINITY;
  /** Monotonic time since which each worker has been present or absent. */
  readonly hereMs = new Map<WorkerId, number>();
  readonly awayMs = new Map<WorkerId, number>();
  /** Recorded workers that had not attached to this master at any check of its term. */
  unheard: readonly WorkerId[];

  constructor(stored: Iterable<StoredJob>) {
    for (const { id, document } of stored) {
      const workers = readWorkers(document);
      if (workers === undefined) continue;
      this.jobId = id;
      this.written = new Set(workers);
    }
    this.unheard = [...this.written];
  }
}

export class KnownWorkers {
  readonly #deps: KnownWorkersDependencies;
  readonly #limits: KnownWorkersLimits;
  readonly #state: () => TermState;

  constructor(dependencies: KnownWorkersDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...knownWorkersLimits, ...dependencies.limits };
    const { terms, stored } = dependencies;
    const ofTerm = terms.local(() => new TermState(stored()));
    // Until this master leads, another one may change the document.
    this.#state = () => (terms.isLeading ? ofTerm() : new TermState(stored()));
  }

  /** Recorded workers of which this leader has had no report. */
  unheard(): WorkerId[] {
    const state = this.#state();
    return state.unheard.filter((id) => state.written.has(id) && this.#deps.registry.get(id) === undefined);
  }

  /** Recorded workers that are not serving. */
  missing(): WorkerId[] {
    const state = this.#state();
    return [...state.written].filter((id) => !isServing(this.#deps.registry.get(id)?.state));
  }

  /** Whether at least half of the recorded workers serve, and none of the others is registering. */
  lacksOnlyAbsent(): boolean {
    const missing = this.missing();
    const isRegistering = missing.some((id) => this.#deps.registry.get(id)?.state === "registering");
    return !isRegistering && 2 * missing.length <= this.#state().written.size;
  }

  /** Called periodically while this master leads. */
  async refresh(): Promise<void> {
    const state = this.#state();
    const { clock, proposer } = this.#deps;
    const nowMs = clock.monotonicMs();
    state.unheard = this.unheard();
    const wanted = this.#wanted(nowMs);
    const isSame = wanted.length === state.written.size && wanted.every((id) => state.written.has(id));
    if (isSame || nowMs - state.writtenAtMs < this.#limits.writeIntervalMs) return;
    const document: WorkersDocument = { format: 1, kind: "workers", workers: wanted };
    const { jobId } = await proposer.propose({
      kind: "put-job",
      document: JSON.stringify(document),
      timeMs: proposer.nowMs(),
      ...defined({ jobId: state.jobId }),
    });
    state.jobId = jobId;
    state.written = new Set(wanted);
    state.writtenAtMs = nowMs;
  }

  /** Workers that have been present for a while, and recorded ones that have not been absent for long. */
  #wanted(nowMs: number): WorkerId[] {
    const state = this.#state();
    const here = new Set<WorkerId>();
    for (const worker of this.#deps.registry.all()) if (isServing(worker.state)) here.add(worker.id);
    for (const id of state.hereMs.keys()) if (!here.has(id)) state.hereMs.delete(id);
    for (const id of here) {
      state.awayMs.delete(id);
      if (!state.hereMs.has(id)) state.hereMs.set(id, nowMs);
    }
    for (const id of state.written) if (!here.has(id) && !state.awayMs.has(id)) state.awayMs.set(id, nowMs);
    const wanted: WorkerId[] = [];
    for (const [id, sinceMs] of state.hereMs) {
      if (state.written.has(id) || nowMs - sinceMs >= this.#limits.steadyMs) wanted.push(id);
    }
    for (const [id, sinceMs] of state.awayMs) {
      if (!state.written.has(id)) state.awayMs.delete(id);
      else if (nowMs - sinceMs < this.#limits.forgetMs) wanted.push(id);
    }
    return wanted.sort();
  }
}
