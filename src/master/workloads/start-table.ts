/**
 * The outcomes of the last starts of the engines under plain `run` (rollout/exits.ts). The leader has them in memory. It
 * journals some of those that keep exiting, because they cannot tell the next leader what they had served.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { engineLimits, type StartReport } from "../../base/models/engine-report.ts";
import { isSameOrChanged } from "../../base/models/version-identity.ts";
import { workloadLimits } from "../../base/models/workload-report.ts";
import { type Path, parsePath } from "../../base/path.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import { afterStart, keepsExiting } from "../rollout/exits.ts";
import type { EngineStarts } from "../rollout/facts.ts";
import { pathOf } from "../rollout/state.ts";
import type { Term } from "../state/term.ts";

type Dependencies = StoredDocumentsParts & {
  readonly aliases: Pick<AliasStore, "names">;
  readonly onChange: (model: Path) => void;
};

type Engines = BoundedMap<string, EngineStarts>;
/** Each team has its own limit and document, so that its reports push out no other team's. */
type Teams = Map<string | undefined, Engines>;
type Stored = { readonly alias: Path; readonly engines: readonly (readonly [string, EngineStarts])[] };

const journalEveryMs = 1000;
const journaledMax = 4;
/** Of all aliases. Those that have had no start for the longest time are forgotten first. */
const rememberedMax = 200_000;

export class StartTable {
  readonly #deps: Dependencies;
  readonly #stored: StoredDocuments<Stored>;
  /** `exiting`: the aliases that have, or have just had, an engine that keeps exiting. */
  readonly #state: () => { readonly byAlias: BoundedMap<Path, Teams>; readonly exiting: Set<Path> };

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#stored = new StoredDocuments(dependencies, "exiting-engines/", workloadLimits.rowsMax);
    this.#state = dependencies.terms.local(() => {
      const weight = {
        max: rememberedMax,
        of: (teams: Teams) => teams.values().reduce((sum, { size }) => sum + size, 0),
      };
      const byAlias = new BoundedMap<Path, Teams>({ entriesMax: rememberedMax, weight });
      const stored = this.#stored.all();
      for (const { alias, engines } of stored) {
        // The journal does not have each further exit.
        for (const [key, { exits, ...rest }] of engines) {
          const renewed = exits && { ...exits, timeMs: this.#stored.nowMs };
          const teams = byAlias.getOrInsertComputed(alias, () => new Map());
          teams.getOrInsertComputed(rest.team, noEngines).set(key, { ...rest, exits: renewed });
        }
      }
      return { byAlias, exiting: new Set(stored.map(({ alias }) => alias)) };
    });
  }

  lead(term: Term): void {
    term.loop("engine-exits", { everyMs: journalEveryMs, isDue: () => this.#state().exiting.size > 0 }, async () => {
      const { byAlias, exiting } = this.#state();
      for (const alias of [...exiting]) {
        const teams = [...(byAlias.get(alias) ?? [])].map(([team, engines]) => ({
          name: team === undefined ? alias : `${alias}/${team}`,
          all: [...engines].filter(([, each]) => keepsExiting(each, this.#stored.nowMs)),
        }));
        const hasEnded = teams.every(({ all }) => all.length === 0);
        if (hasEnded) exiting.delete(alias);
        for (const { name, all } of teams) {
          const current = new Map(all);
          await this.#stored.change(name, (stored) => {
            const isCurrent = stored?.engines.every(
              ([key, { exits }]) => current.get(key)?.exits?.version.commit === exits?.version.commit,
            );
            return all.length === 0 ? undefined : isCurrent ? stored : { alias, engines: all.slice(-journaledMax) };
          });
        }
        if (hasEnded) this.#deps.onChange(splitAlias(alias).series);
      }
    });
  }

  of(alias: Path): EngineStarts[] {
    const teams = this.#state().byAlias.get(alias)?.values() ?? [];
    return [...teams].flatMap((engines) => Array.from(engines, ([, engine]) => engine));
  }

  /** Ignores a version that no such name has served. `owner` is the caller, and `team` is that of the caller. */
  receive(report: StartReport, owner: string | undefined, team: string | undefined): void {
    const { byAlias, exiting } = this.#state();
    const { nowMs } = this.#stored;
    const started = { path: parsePath(report.path), commit: report.commit };
    const key = JSON.stringify([owner, report.worker, report.command]);
    for (const name of this.#deps.aliases.names.index.near(started.path)) {
      const version = name.history.findLast(({ to }) => isSameOrChanged(to, started, name.series))?.to;
      if (name.name !== report.alias || version === undefined) continue;
      const alias = pathOf(name);
      const teams: Teams = byAlias.get(alias) ?? new Map();
      const engines = teams.getOrInsertComputed(team, noEngines);
      const after = afterStart(engines.get(key), { ...report, version, team }, name.series, nowMs);
      if (after === undefined) engines.delete(key);
      else engines.set(key, after);
      byAlias.set(alias, teams);
      if (after !== undefined && keepsExiting(after, nowMs)) exiting.add(alias);
      if (exiting.has(alias)) this.#deps.onChange(name.series);
    }
  }
}

function noEngines(): Engines {
  return new BoundedMap({ entriesMax: engineLimits.enginesMax });
}
