/** Remembers why the loads of policies and aliases fail or do not fit, and sends one notice for each cause. */

import type { WorkerId } from "../../base/ids.ts";
import type { JobStatus } from "../../base/jobs.ts";
import type { Path } from "../../base/path.ts";
import { tooLarge } from "../../base/status/problem-codes.ts";
import { formatBytes, formatCount } from "../../base/units.ts";
import { sizeOf } from "../models/subsets.ts";
import type { CopyTask } from "../replication/demand.ts";
import { nameOf } from "../rollout/demand-names.ts";
import type { LoadProblem } from "../rollout/facts.ts";
import { type Version, wantedFiles } from "../rollout/versions.ts";
import type { Notices } from "../state/notices.ts";
import type { Terms } from "../state/term.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";

const remembersMax = 100_000;

export type LoadProblemsDependencies = {
  readonly terms: Terms;
  readonly registry: Pick<WorkerRegistry, "live" | "get">;
  /** The reason why a budget keeps loads of a path waiting, if one does. */
  readonly budgetWait: (path: Path) => string | undefined;
  readonly notices: Notices;
};

class TermState {
  /** The reason why each demand is unmet, by its name. */
  readonly problems = new Map<string, LoadProblem>();
  lacking = new Set<string>();
}

export class LoadProblems {
  readonly #deps: LoadProblemsDependencies;
  /** Since this master started. */
  failedCount = 0;
  readonly #state: () => TermState;

  constructor(dependencies: LoadProblemsDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
  }

  of(version: Version): LoadProblem | undefined {
    const budget = this.#deps.budgetWait(version.path);
    if (budget !== undefined) return { cause: "budget", reason: budget };
    const problem = this.#state().problems.get(nameOf(version));
    return problem?.cause === "room" && !this.#state().lacking.has(nameOf(version)) ? undefined : problem;
  }

  /** For demands that are met, or have ended. */
  forget(names: Iterable<string>): void {
    for (const name of names) this.#state().problems.delete(name);
  }

  onReady(version: Version): void {
    this.#state().problems.delete(nameOf(version));
  }

  /** Returns the demands that have begun or ceased to lack space. */
  onShortage(tasks: readonly CopyTask[]): Iterable<string> {
    const before = this.#state().lacking;
    this.#state().lacking = new Set(tasks.flatMap(({ demand }) => demand.name ?? []));
    for (const { demand, path, bytes, lacking } of tasks) {
      if (demand.name === undefined) continue;
      const copies = lacking === 1 ? "a copy" : `${lacking} copies`;
      const targets = this.#deps.registry.live().filter(({ id }) => demand.within?.has(id) ?? true);
      const small = targets.filter(({ capacityBytes }) => capacityBytes < bytes).length;
      const isTooLarge = small > 0 && targets.length - small < demand.copies;
      const excess = isTooLarge ? `, ${tooLarge.model} of ${formatCount(small, "worker")}` : "";
      this.#fail(demand.name, {
        cause: "room",
        reason: `no worker has room for ${copies} of ${path}, which take ${formatBytes(bytes)} each${excess}`,
        ...(isTooLarge && { code: "model-too-large" }),
      });
    }
    return before.symmetricDifference(this.#state().lacking);
  }

  onLoadEnded(name: string, { state, reason, failed }: JobStatus): void {
    if (state === "succeeded" || state === "cancelled") return;
    const remaining = failed.filter(({ worker }) => this.#deps.registry.get(worker as WorkerId) !== undefined);
    // It failed only on workers that were removed on purpose.
    if (failed.length > 0 && remaining.length === 0) return;
    const [first] = remaining;
    const why = first === undefined ? (reason ?? state) : `${first.path} on ${first.worker}: ${first.message}`;
    this.#fail(name, {
      cause: "load",
      reason: `a load ${state === "partial" ? "succeeded only in part" : state}: ${why}`,
    });
  }

  /** Whether freeing other versions could help. It cannot if the version is larger than every cache. */
  lacksSpace(version: Version): boolean {
    if (!this.#state().lacking.has(nameOf(version))) return false;
    const bytes = sizeOf(wantedFiles(version));
    return this.#deps.registry.live().some(({ capacityBytes }) => capacityBytes >= bytes);
  }

  /** Notifies once per cause. */
  #fail(name: string, problem: LoadProblem): void {
    const { cause, reason } = problem;
    const isKnown = this.#state().problems.get(name)?.cause === cause;
    if (this.#state().problems.size >= remembersMax) this.#state().problems.clear();
    this.#state().problems.set(name, problem);
    // The load is retried every minute, with a slightly different error each time.
    if (isKnown) return;
    this.failedCount++;
    const [commit = ""] = name.split(/[: ]/, 1);
    this.#deps.notices.emit({ kind: "failed", path: name.slice(name.indexOf(" ") + 1) as Path, commit, reason });
  }
}
