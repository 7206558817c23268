/**
 * The engines under `run --reload`. A lease on the model admits one, so it needs no administrator. The leader has their
 * reports in memory, and journals only how many follow each alias, so that the next leader waits for them.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { mainName, splitAlias } from "../../base/models/aliases.ts";
import { type EngineReply, type EngineReport, engineLimits } from "../../base/models/engine-report.ts";
import type { LeaseStatus } from "../../base/models/leases.ts";
import { type WorkloadRow, workloadLimits } from "../../base/models/workload-report.ts";
import { isWithin, type Path, parsePath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { Metrics } from "../../io/metrics.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Term, Terms } from "../state/term.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { type Engine, EngineFleet } from "./engine-fleet.ts";

type Dependencies = StoredDocumentsParts & {
  readonly terms: Terms;
  readonly clock: Clock;
  readonly metrics: Metrics;
  readonly registry: Pick<WorkerRegistry, "get">;
  readonly aliases: Pick<AliasStore, "get" | "names">;
  readonly onChange: (model: Path) => void;
};

type Followed = Pick<EngineReport, "path" | "alias">;

const expiryCheckMs = 1000;
const phaseSeconds = [0.01, 0.03, 0.1, 0.3, 1, 3, 10, 30, 100, 300, 1000];

export class EngineTable {
  readonly #deps: Dependencies;
  readonly #stored: StoredDocuments<{ readonly alias: Path; readonly engines: number; readonly team?: string }>;
  /** By the path of their alias, like the waiters. */
  readonly #fleets: () => Map<Path, EngineFleet>;
  readonly #waiters = new Map<Path, Set<() => void>>();
  readonly #observe: ReturnType<Metrics["histogram"]>;

  constructor(dependencies: Dependencies) {
    const { terms, clock, metrics, aliases } = dependencies;
    this.#deps = dependencies;
    this.#stored = new StoredDocuments(dependencies, "engines/", workloadLimits.rowsMax);
    this.#fleets = terms.local(
      () =>
        new Map(
          this.#stored
            .all()
            .map((each) => [
              each.alias,
              new EngineFleet(each.engines, clock.monotonicMs(), () => this.#tagOf(each.alias), each.team),
            ]),
        ),
    );
    this.#observe = metrics.histogram(
      "headpond_master_engine_phase_seconds",
      "Time that engines under `run --reload` took to `fetch` and `compare` a version (including the test before a first reload), to `drain`, `reload` and `resume`, or to `stop` and `start`. The outcome is `ok` or `failed`",
      phaseSeconds,
      ["phase", "outcome"],
    );
    aliases.names.onChange((before, after) => {
      const { series, name } = after ?? before ?? {};
      for (const wake of this.#waiters.get(`${series}@${name}` as Path) ?? []) wake();
    });
  }

  lead(term: Term): void {
    term.loop("engines", { everyMs: expiryCheckMs, isDue: () => this.#fleets().size > 0 }, async () => {
      const fleets = this.#fleets();
      const isLeased = (engine: Engine): boolean => this.#leaseOf(engine) !== undefined;
      for (const [alias, fleet] of fleets) {
        if (fleet.expire(this.#deps.clock.monotonicMs(), isLeased)) this.#deps.onChange(modelOf(alias));
        await this.#journal(alias, fleet);
        if (fleet.size === 0) fleets.delete(alias);
      }
    });
  }

  /** Of one model, or of all. */
  rows(model?: Path): WorkloadRow[] {
    const fleets = this.#fleets();
    if (fleets.size === 0) return [];
    const names = model && [mainName, ...this.#deps.aliases.names.of(model).map(({ name }) => name)];
    const paths =
      names === undefined ? [...fleets.keys()] : [...new Set(names)].map((name) => `${model}@${name}` as Path);
    return paths.flatMap((path) => {
      const alias = path.slice(path.lastIndexOf("@") + 1);
      return (fleets.get(path)?.rows() ?? []).map((row) => ({ model: modelOf(path), alias, ...row }));
    });
  }

  /** `owner` is the caller, as its leases name it, and `team` is that of the caller. */
  async receive(report: EngineReport, owner: string | undefined, team: string | undefined): Promise<EngineReply> {
    const { engine, worker, lease, version, commit, timings } = report;
    const standing = this.#standingOf(report);
    const alias = pathOf(report);
    const key = JSON.stringify([owner, worker, engine]);
    const nowMs = this.#deps.clock.monotonicMs();
    // A known engine stays while its worker restarts.
    const isKnown = this.#fleets().get(alias)?.has(key) === true;
    if (!isKnown && !this.#admits(report, alias, owner)) return { isCounted: false, mayRestart: false };
    const fleet = this.#fleets().getOrInsertComputed(alias, () => new EngineFleet(0, nowMs, () => this.#tagOf(alias)));
    for (const { phase, durationMs, hasFailed } of timings)
      this.#observe(durationMs / 1000, { phase, outcome: hasFailed ? "failed" : "ok" });
    if (standing === undefined) fleet.remove(key);
    const result =
      standing &&
      fleet.report(key, { engine, worker, lease, version, commit, ...standing, ...defined({ team }) }, nowMs);
    if (result?.hasChanged !== false) this.#deps.onChange(modelOf(alias));
    if (!isKnown) await this.#journal(alias, fleet);
    return {
      isCounted: true,
      mayRestart: result?.mayRestart === true,
      ...(result?.mayTest === true && { mayTest: true }),
    };
  }

  /** Resolves when the alias no longer has this tag, or after `aliasWaitMs`. The tag is empty if there is no alias. */
  async awaitAlias(request: Followed & { readonly tag?: string }, signal: AbortSignal): Promise<{ tag: string }> {
    const { clock, terms } = this.#deps;
    const alias = pathOf(request);
    const tag = (): string => this.#tagOf(alias);
    const ended = Promise.withResolvers<void>();
    const check = (): void => (tag() === request.tag ? undefined : ended.resolve());
    const waiters = this.#waiters.getOrInsertComputed(alias, () => new Set()).add(check);
    const timer = clock.timer(engineLimits.aliasWaitMs, ended.resolve);
    try {
      check();
      await untilAborted(ended.promise, signal, terms.current.signal);
      return { tag: tag() };
    } finally {
      timer.clear();
      waiters.delete(check);
      if (waiters.size === 0) this.#waiters.delete(alias);
    }
  }

  #tagOf(alias: Path): string {
    const { target, version } = this.#deps.aliases.get(alias) ?? {};
    return target === undefined ? "" : `${target.commit} ${version}`;
  }

  /** The engine itself waits a minute for its worker before it reports a problem. */
  #standingOf({ standing: given, worker }: EngineReport): EngineReport["standing"] {
    if (given === undefined) return undefined;
    // The JSON API passes unknown fields on, and one named `team` must not count.
    const { state, isExcused, turn, problem, reload, isEarly } = given;
    const standing = { state, isExcused, turn, ...defined({ problem, reload, isEarly }) };
    const isCutOff = state === "fetching" && this.#deps.registry.get(worker)?.state === "lost";
    return isCutOff ? { ...standing, problem: `worker ${worker} is lost` } : standing;
  }

  #admits(report: EngineReport, alias: Path, owner: string | undefined): boolean {
    const fleet = this.#fleets().get(alias);
    if (fleet === undefined ? this.#fleets().size >= workloadLimits.rowsMax : fleet.size >= engineLimits.enginesMax) {
      const limits = `${engineLimits.enginesMax} engines for each of ${workloadLimits.rowsMax} aliases`;
      throw new HeadpondError("overloaded", `the cluster follows at most ${limits}: start this one without --reload`);
    }
    const lease = this.#leaseOf(report);
    if (lease === undefined || lease.owner !== owner) return false;
    // An alias may point into another model.
    const { target, history = [] } = this.#deps.aliases.get(alias) ?? {};
    const isServed = [target, ...history.map(({ to }) => to)].some((version) => version?.path === lease.path);
    return isServed || isWithin(lease.path, parsePath(report.path));
  }

  #leaseOf({ worker, lease }: Pick<Engine, "worker" | "lease">): LeaseStatus | undefined {
    const found = this.#deps.registry.get(worker);
    if (found === undefined || found.state === "lost") return undefined;
    return found.leases?.find(({ id }) => id === lease);
  }

  async #journal(alias: Path, fleet: EngineFleet): Promise<void> {
    await this.#stored.change(alias, (stored) => {
      if (fleet.size === 0) return undefined;
      const { size: engines, team } = fleet;
      return stored?.engines === engines && stored.team === team ? stored : { alias, engines, ...defined({ team }) };
    });
  }
}

/** Throws `invalid`, also for a name that would lead out of the model that the caller may read. */
function pathOf({ path, alias }: Followed): Path {
  const joined = parsePath(`${parsePath(path)}@${alias}`);
  if (splitAlias(joined).name !== alias) throw new HeadpondError("invalid", `${alias} is not the name of an alias`);
  return joined;
}

function modelOf(alias: Path): Path {
  return alias.slice(0, alias.lastIndexOf("@")) as Path;
}
