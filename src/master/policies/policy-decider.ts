/** Reads the versions that policies and aliases cover, and has the core decide on them, for the leader's loop or a request. */

import { teamOfPolicy } from "../../base/models/policies.ts";
import { isWithin, type Path, rootPath } from "../../base/path.ts";
import { decideModel, restrictToHome } from "../rollout/decide-model.ts";
import type { Decision } from "../rollout/decisions.ts";
import type { Verdict } from "../rollout/evaluate.ts";
import { Evaluation } from "../rollout/evaluation.ts";
import type { RolloutFacts } from "../rollout/facts.ts";
import { NameLoads } from "../rollout/name-loads.ts";
import type { ModelVersions, Rule } from "../rollout/versions.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { PollOptions } from "../sync/store-polling.ts";
import type { AliasStore } from "./alias-store.ts";
import { foreignPaths } from "./name-index.ts";
import type { PolicyStore } from "./policy-store.ts";
import type { PolicyVersions, Scope } from "./policy-versions.ts";
import type { Publishing } from "./publishing.ts";
import type { Rules } from "./rule-index.ts";

export type PolicyDeciderDependencies = {
  readonly facts: () => RolloutFacts;
  readonly policies: Pick<PolicyStore, "rules">;
  readonly aliases: AliasStore;
  readonly lines: PolicyVersions;
  readonly publishing: Pick<Publishing, "waits">;
  readonly slices: Pick<TimeSlices, "forEach">;
  /** Takes from the decisions about the models at or below `within` what exceeds a team's quota. */
  readonly withinQuotas: (decisions: Decision[], within: readonly Path[], signal: AbortSignal) => Promise<Decision[]>;
};

/** One path or several. */
type Within = Path | readonly Path[];

type DecideOptions = Pick<Scope, "onLongSeries"> & {
  /** Only the models at or below these paths, or that contain them. Default: all. */
  readonly within?: Within;
  /** Default: those that are set. */
  readonly rules?: Rules;
  /** Takes unread files for sound, as previews do. */
  readonly assumeValid?: boolean;
};

export class PolicyDecider {
  readonly #deps: PolicyDeciderDependencies;

  constructor(dependencies: PolicyDeciderDependencies) {
    this.#deps = dependencies;
  }

  /** Changes nothing. Other models take their part of the quotas as they were last evaluated. */
  async decide(signal: AbortSignal, options: DecideOptions = {}): Promise<Decision[]> {
    return this.#deps.withinQuotas(await this.#decide(signal, options), [options.within ?? rootPath].flat(), signal);
  }

  /** The decisions of a team's policies, before its quota. */
  async ofTeam(team: string, signal: AbortSignal): Promise<Decision[]> {
    const { policies, lines } = this.#deps;
    const decisions = await this.#decide(signal, { within: lines.rootsOf(policies.rules.ofTeam(team)) });
    return decisions.filter(({ governing }) => governing && teamOfPolicy(governing.rule.policy) === team);
  }

  /** See `PolicyVersions.directoryOf`. */
  directoryOf(path: Path): Promise<Path> {
    return this.#deps.lines.directoryOf(path, this.#deps.policies.rules);
  }

  /** The verdicts that follow from these decisions, and from the names of their models and of those at or below `within`. */
  async evaluation(decisions: readonly Decision[], within: Within, signal: AbortSignal): Promise<Evaluation> {
    const { aliases, facts } = this.#deps;
    const decided = new Set(decisions.map(({ series }) => series));
    const roots = [within].flat();
    const names = [
      ...new Set([
        ...roots.flatMap((root) => aliases.names.index.within(root)),
        ...[...decided].flatMap((series) => aliases.names.of(series)),
      ]),
    ];
    const foreign: Decision[] = [];
    for (const path of new Set(names.flatMap(foreignPaths))) {
      if (roots.some((root) => isWithin(path, root))) continue;
      const others = (await this.decide(signal, { within: path })).filter(({ series }) => !decided.has(series));
      for (const { series } of others) decided.add(series);
      foreign.push(...others);
    }
    return new Evaluation(decisions, names, facts(), foreign);
  }

  /** Evaluates all models of an evaluation, without blocking the main thread. */
  async verdicts(evaluation: Evaluation, signal: AbortSignal): Promise<Verdict[]> {
    const verdicts: Verdict[] = [];
    await this.#deps.slices.forEach(evaluation.models, (series) => void verdicts.push(evaluation.of(series)), signal);
    return verdicts;
  }

  /** The decisions about one model, made now: the last evaluation may be stale or another leader's. */
  async loadsOf(series: Path, signal: AbortSignal): Promise<NameLoads> {
    return new NameLoads(await this.decide(signal, { assumeValid: true, within: series }), this.#deps.facts());
  }

  rootsOf(rules: readonly Rule[]): Path[] {
    return this.#deps.lines.rootsOf(rules);
  }

  /** Lists the new versions below a root in their stores, and those in use. */
  poll(root: Path, options: PollOptions, signal: AbortSignal, rules = this.#deps.policies.rules): Promise<void> {
    return this.#deps.lines.poll(root, options, this.#scopeOf(rules, signal));
  }

  /** Describes a version that the policies no longer visit. Nothing loads or retains it. */
  async unvisited(version: Path, signal: AbortSignal): Promise<Decision[]> {
    const lines = await this.#deps.lines.unvisited(version, this.#scopeOf(this.#deps.policies.rules, signal));
    const { home } = this.#deps.facts();
    const idle = { newest: undefined, candidate: undefined, wanted: [], held: [], leaving: [], againMs: undefined };
    return lines.flatMap((line) => restrictToHome(line, home) ?? []).map((line) => ({ ...line, ...idle }));
  }

  async #decide(signal: AbortSignal, options: DecideOptions): Promise<Decision[]> {
    const { policies, aliases, lines, slices } = this.#deps;
    const { rules = policies.rules, assumeValid = false, within: roots = rootPath, onLongSeries } = options;
    const found = new Map<Path, ModelVersions[]>();
    for (const within of [roots].flat()) {
      const own = await lines.lines({ ...this.#scopeOf(rules, signal), within, onLongSeries });
      for (const [series, each] of Map.groupBy(own, (line) => line.series)) found.set(series, each);
    }
    const facts = this.#deps.facts();
    const decisions: Decision[] = [];
    const visit = ([series, own]: [Path, ModelVersions[]]): void =>
      void decisions.push(...decideModel(own, aliases.names.of(series), facts, { assumeValid }));
    await slices.forEach(found, visit, signal);
    return decisions;
  }

  #scopeOf(rules: Rules, signal: AbortSignal): Scope {
    return { rules, waits: (model, rule) => this.#deps.publishing.waits(model, rule), signal };
  }
}
