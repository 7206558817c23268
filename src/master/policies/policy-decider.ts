/** Reads the versions that policies and aliases cover, and has the core decide on them, for a pass or for a request. */

import { type Path } from "../../base/path.ts";
import { decideModel, restrictToHome } from "../rollout/decide-model.ts";
import type { Decision } from "../rollout/decisions.ts";
import type { Verdict } from "../rollout/evaluate.ts";
import { Evaluation } from "../rollout/evaluation.ts";
import type { RolloutFacts } from "../rollout/facts.ts";
import { NameLoads } from "../rollout/name-loads.ts";
import { neededByRollout } from "../rollout/state.ts";
import type { ModelVersions, Rule } from "../rollout/versions.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { AliasStore } from "./alias-store.ts";
import type { HomeMirror } from "./home-mirror.ts";
import type { PolicyStore } from "./policy-store.ts";
import type { PolicyVersions, Scope } from "./policy-versions.ts";
import type { Publishing } from "./publishing.ts";
import type { RolloutReports } from "./rollout-reports.ts";

export type PolicyDeciderDependencies = {
  readonly facts: () => RolloutFacts;
  readonly policies: Pick<PolicyStore, "rules">;
  readonly aliases: AliasStore;
  readonly mirror: Pick<HomeMirror, "entries">;
  readonly lines: PolicyVersions;
  readonly publishing: Pick<Publishing, "waits">;
  readonly reports: Pick<RolloutReports, "decisions">;
  readonly slices: Pick<TimeSlices, "forEach">;
  /** Takes from the decisions what exceeds a team's quota. */
  readonly withinQuotas: (decisions: Decision[], isBinding: boolean) => Promise<Decision[]>;
};

type DecideOptions = Pick<Scope, "within" | "onLongSeries"> & {
  /** Default: those that are set. */
  readonly rules?: readonly Rule[];
  /** Takes unread files for sound, as previews do. */
  readonly assumeValid?: boolean;
  /** Charges the result to the teams' quotas. Without it, nothing changes. */
  readonly isBinding?: boolean;
};

export class PolicyDecider {
  readonly #deps: PolicyDeciderDependencies;

  constructor(dependencies: PolicyDeciderDependencies) {
    this.#deps = dependencies;
  }

  async decide(signal: AbortSignal, options: DecideOptions = {}): Promise<Decision[]> {
    const { policies, aliases, lines, reports, slices, withinQuotas } = this.#deps;
    const { rules = policies.rules(), assumeValid = false, isBinding = false, ...scope } = options;
    const found = await lines.lines({ ...this.#scopeOf(rules, signal), ...scope });
    const facts = this.#deps.facts();
    const names = Map.groupBy(aliases.names.all(), ({ series }) => series);
    const decisions: Decision[] = [];
    const visit = ([series, own]: [Path, ModelVersions[]]): void =>
      void decisions.push(...decideModel(own, names.get(series) ?? [], facts, { assumeValid }));
    await slices.forEach(
      Map.groupBy(found, ({ series }) => series),
      visit,
      signal,
    );
    if (scope.within === undefined) return withinQuotas(decisions, isBinding);
    // The other models take their part of the quotas as in the last pass.
    const asked = new Set(decisions.map(({ series }) => series));
    const others = reports.decisions.filter(({ series }) => !asked.has(series));
    return (await withinQuotas([...others, ...decisions], false)).filter(({ series }) => asked.has(series));
  }

  /** The verdicts that follow from these decisions, and from the names as they are now. */
  evaluation(decisions: readonly Decision[]): Evaluation {
    return new Evaluation(decisions, this.#deps.aliases.names.all(), this.#deps.facts());
  }

  /** Evaluates all models of an evaluation, without blocking the main thread. */
  async verdicts(evaluation: Evaluation, signal: AbortSignal): Promise<Verdict[]> {
    const verdicts: Verdict[] = [];
    await this.#deps.slices.forEach(evaluation.models, (series) => void verdicts.push(evaluation.of(series)), signal);
    return verdicts;
  }

  /** The decisions about one model, made now: the last pass may be stale or another leader's. */
  async loadsOf(series: Path, signal: AbortSignal): Promise<NameLoads> {
    return new NameLoads(await this.decide(signal, { assumeValid: true, within: series }), this.#deps.facts());
  }

  rootsOf(rules: readonly Rule[]): Path[] {
    return this.#deps.lines.rootsOf(rules);
  }

  /** Lists the new versions below a root in their stores, and those in use. */
  poll(
    root: Path,
    maxAgeMs: number,
    signal: AbortSignal,
    rules: readonly Rule[] = this.#deps.policies.rules(),
  ): Promise<void> {
    return this.#deps.lines.poll(root, maxAgeMs, this.#scopeOf(rules, signal));
  }

  /** Describes a version that the policies no longer visit. Nothing loads or retains it. */
  async unvisited(version: Path, signal: AbortSignal): Promise<Decision[]> {
    const lines = await this.#deps.lines.unvisited(version, this.#scopeOf(this.#deps.policies.rules(), signal));
    const { home } = this.#deps.facts();
    const idle = { newest: undefined, candidate: undefined, wanted: [], held: [], leaving: [], againMs: undefined };
    return lines.flatMap((line) => restrictToHome(line, home) ?? []).map((line) => ({ ...line, ...idle }));
  }

  #scopeOf(rules: readonly Rule[], signal: AbortSignal): Scope {
    const { aliases, publishing, mirror } = this.#deps;
    const ofHome = mirror.entries
      .all("model ")
      .flatMap(({ model }) => [model?.policies ?? [], model?.good ?? []].flat());
    return {
      rules,
      aliases: aliases.all(),
      rolledOut: [...aliases.names.all().flatMap(neededByRollout), ...ofHome].map(({ path }) => path),
      waits: (model, rule) => publishing.waits(model, rule),
      signal,
    };
  }
}
