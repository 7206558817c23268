/** Finds the policies of a path by the bases of their patterns, and selects those that apply to a model. Pure. */

import { compareCodePoints } from "../../base/compare.ts";
import { teamOfPolicy } from "../../base/models/policies.ts";
import { type Path, rootPath } from "../../base/path.ts";
import { PathIndex } from "../../base/path-index.ts";
import type { PathPattern } from "../../base/path-pattern.ts";
import { ReverseIndex } from "../../base/reverse-index.ts";
import type { Governing, Rule } from "../rollout/versions.ts";

export type Rules = Omit<RuleIndex, "set">;

/** Lists are in the order of the policies' names. */
export class RuleIndex {
  readonly #byName = new Map<string, Rule>();
  readonly #byBase = new PathIndex<Rule>();
  readonly #teams = new ReverseIndex<string, string>();

  constructor(rules: Iterable<Rule> = []) {
    for (const rule of rules) this.set(rule.policy.name, rule);
  }

  get size(): number {
    return this.#byName.size;
  }

  get bases(): Pick<PathIndex<Rule>, "touches" | "outermost" | "childrenOf"> {
    return this.#byBase;
  }

  /** Undefined removes the rule. */
  set(name: string, rule: Rule | undefined): void {
    const before = this.#byName.get(name);
    if (before !== undefined) for (const { base } of before.patterns) this.#byBase.delete(base, before);
    if (rule !== undefined) for (const { base } of rule.patterns) this.#byBase.add(base, rule);
    if (rule === undefined) this.#byName.delete(name);
    else this.#byName.set(name, rule);
    this.#teams.set(name, [(rule && teamOfPolicy(rule.policy)) ?? []].flat());
  }

  get(name: string): Rule | undefined {
    return this.#byName.get(name);
  }

  all(): Rule[] {
    return inOrder(this.#byName.values());
  }

  /** In no order. */
  values(): Iterable<Rule> {
    return this.#byName.values();
  }

  /** Those that may match the path, or anything below it. */
  near(path: Path): Rule[] {
    return path === rootPath ? this.all() : inOrder(this.#byBase.near(path));
  }

  /** Those that may match the path itself. */
  above(path: Path): Rule[] {
    return inOrder(new Set(this.#byBase.above(path)));
  }

  ofTeam(team: string): Rule[] {
    return inOrder([...this.#teams.ownersOf(team)].flatMap((name) => this.#byName.get(name) ?? []));
  }

  /** The rules with an owner that match a path. They apply in addition to the governing one. */
  owned(path: Path): Rule[] {
    return this.above(path).filter(
      ({ policy, patterns }) => policy.owner !== undefined && patterns.some((each) => each.matches(path)),
    );
  }

  /** The most specific rule without an owner that matches a path, if any. */
  governing(path: Path): Governing | undefined {
    let best: { readonly rule: Rule; readonly pattern: PathPattern } | undefined;
    let rivals: string[] = [];
    for (const rule of this.above(path)) {
      if (rule.policy.owner !== undefined) continue;
      const [pattern] = rule.patterns.filter((each) => each.matches(path)).sort((a, b) => a.compare(b));
      if (pattern === undefined) continue;
      const order = best === undefined ? -1 : pattern.compare(best.pattern);
      if (order < 0) {
        best = { rule, pattern };
        rivals = [];
      } else if (order === 0) rivals.push(rule.policy.name);
    }
    return best === undefined ? undefined : { rule: best.rule, rivals };
  }
}

function inOrder(rules: Iterable<Rule>): Rule[] {
  return [...rules].sort((a, b) => compareCodePoints(a.policy.name, b.policy.name));
}
