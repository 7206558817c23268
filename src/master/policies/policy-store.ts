/** Stores and validates policies, and keeps their index current. */

import { isTeam } from "../../base/auth/quotas.ts";
import { HeadpondError } from "../../base/errors.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import { parseSpread } from "../../base/models/placement.ts";
import type { Policy, StoredPolicy } from "../../base/models/policies.ts";
import { drivesSite, waitForSitesMsMin } from "../../base/models/policies.ts";
import { normalizePolicySelection } from "../../base/models/training-state.ts";
import { type Path, rootPath } from "../../base/path.ts";
import { PathPattern } from "../../base/path-pattern.ts";
import { formatDuration } from "../../base/units.ts";
import type { Rule } from "../rollout/versions.ts";
import { RuleIndex, type Rules } from "./rule-index.ts";
import { type FollowedDocumentsParts, StoredDocuments } from "./stored-documents.ts";

const policiesMax = 20_000;

export class PolicyStore {
  readonly #stored: StoredDocuments<StoredPolicy>;
  readonly #rules = new WeakMap<StoredPolicy, Rule>();
  readonly #index = new RuleIndex();
  readonly #listeners: ((before: Rule | undefined, after: Rule | undefined) => void)[] = [];
  /** Brings the index up to date, and calls the listeners. */
  readonly refresh: () => void;

  constructor(parts: FollowedDocumentsParts) {
    this.#stored = new StoredDocuments(parts, "policy/", policiesMax);
    this.refresh = this.#stored.follow(parts.changedSettings, (before, after) => {
      const [was, now] = [before && this.ruleOf(before), after && this.ruleOf(after)];
      this.#index.set((after ?? before)?.name ?? "", now);
      for (const listener of this.#listeners) listener(was, now);
    });
  }

  onChange(listener: (before: Rule | undefined, after: Rule | undefined) => void): void {
    this.#listeners.push(listener);
  }

  get(name: string): StoredPolicy | undefined {
    return this.#stored.get(name);
  }

  get rules(): Rules {
    this.refresh();
    return this.#index;
  }

  /** Throws `invalid`. */
  ruleOf(policy: StoredPolicy): Rule {
    return this.#rules.getOrInsertComputed(policy, () => {
      const patterns = policy.match.map((text) => PathPattern.parse(text, rootPath));
      return { policy, patterns, spread: policy.to === undefined ? undefined : parseSpread(policy.to) };
    });
  }

  /** Builds the policy that `set` would store. Throws `invalid`, or `already-exists` for another policy's pattern. */
  draft(name: string, policy: Policy, by: string): StoredPolicy {
    const now = this.#stored.get(name);
    const draft = {
      name,
      ...normalized(policy),
      version: (now?.version ?? 0) + 1,
      changedMs: this.#stored.nowMs,
      changedBy: by,
    };
    const { patterns } = this.ruleOf(draft);
    if (policy.siteTo !== undefined) parseSpread(policy.siteTo);
    if ((policy.waitForSitesMs ?? waitForSitesMsMin) < waitForSitesMsMin) {
      const least = formatDuration(waitForSitesMsMin);
      throw new HeadpondError(
        "invalid",
        `policy ${name} would skip sites between their reports: wait at least ${least}`,
      );
    }
    checkWaves(name, policy);
    checkVerdictTeams(name, policy);
    if (policy.autoAbort === true && policy.alias === undefined) {
      const remedy = "add --alias prod, or --alias main";
      throw new HeadpondError("invalid", `policy ${name} has --auto-abort, but moves no name: ${remedy}`);
    }
    if (policy.abortWindowMs !== undefined && policy.autoAbort !== true)
      throw new HeadpondError("invalid", `policy ${name} has --abort-window, but never aborts: add --auto-abort`);
    // Validates the alias name.
    if (policy.alias !== undefined) splitAlias(`/any@${policy.alias}` as Path);
    if (policy.owner !== undefined) {
      if (policy.marker === undefined) return draft;
      const remedy = "a version is published once for all owners, so set the marker in a policy without an owner";
      throw new HeadpondError("invalid", `policy ${name} has an owner and a marker: ${remedy}`);
    }
    for (const other of new Set(patterns.flatMap(({ base }) => this.rules.above(base)))) {
      if (other.policy.name === name || other.policy.owner !== undefined) continue;
      const same = patterns.find(({ text }) => other.patterns.some((pattern) => pattern.text === text));
      if (same === undefined) continue;
      const message = `policy ${other.policy.name} has the pattern ${same.text} already: change that one, write another pattern, or give this one an owner`;
      throw new HeadpondError("already-exists", message);
    }
    return draft;
  }

  /** Idempotent. Durable when it resolves. */
  set(name: string, given: Policy, by: string, ifVersion?: number): Promise<StoredPolicy> {
    return this.#stored.change(name, (now) => {
      // A script that sends back only the fields that it knows must not make all teams count.
      const kept = ifVersion === undefined || given.alias === undefined ? undefined : now?.verdictTeams;
      const policy = { ...given, verdictTeams: given.verdictTeams ?? kept ?? [] };
      if (now !== undefined && isSame(now, normalized(policy))) return now;
      const version = now?.version ?? 0;
      if (ifVersion !== undefined && ifVersion !== version) {
        const message = `policy ${name} has version ${version}, not ${ifVersion}: ${now === undefined ? "it does not exist" : `${now.changedBy} has changed it`}`;
        throw new HeadpondError("version-mismatch", message, { details: { version } });
      }
      return this.draft(name, policy, by);
    }) as Promise<StoredPolicy>;
  }

  /** Returns false if the policy did not exist. */
  async remove(name: string): Promise<boolean> {
    let wasThere = false;
    await this.#stored.change(name, (now) => {
      wasThere = now !== undefined;
      return undefined;
    });
    return wasThere;
  }
}

function checkWaves(name: string, policy: Policy): void {
  if (policy.waves === undefined) return;
  const refuse = (why: string): HeadpondError => new HeadpondError("invalid", `policy ${name} has waves, but ${why}`);
  if (policy.alias === undefined) throw refuse("moves no name: add --alias prod, or --alias main");
  const sites = policy.waves.flatMap((wave) => wave.sites);
  for (const [i, site] of sites.entries()) {
    if (sites.indexOf(site) < i) throw refuse(`names site ${site} twice`);
    if (!drivesSite(policy, site)) throw refuse(`--sites leaves out their site ${site}`);
  }
}

function checkVerdictTeams(name: string, { verdictTeams = [], alias }: Policy): void {
  const refuse = (why: string): HeadpondError =>
    new HeadpondError("invalid", `policy ${name} has --verdict-teams, but ${why}`);
  if (verdictTeams.length > 0 && alias === undefined) throw refuse("moves no name: add --alias prod, or --alias main");
  const wrong = verdictTeams.find((team) => !isTeam(team));
  if (wrong !== undefined)
    throw refuse(`${JSON.stringify(wrong.slice(0, 128))} is not a team: write a Kubernetes namespace or user:NAME`);
}

/** Throws `invalid` for a malformed selection. */
function normalized({ selection: given, verdictTeams = [], ...rest }: Policy): Policy {
  const policy = verdictTeams.length === 0 ? rest : { ...rest, verdictTeams };
  const selection = normalizePolicySelection(given);
  return selection === undefined ? policy : { ...policy, selection };
}

function isSame(now: StoredPolicy, policy: Policy): boolean {
  const { name: _name, version: _version, changedMs: _ms, changedBy: _by, ...rest } = now;
  const text = (one: Policy): string => JSON.stringify(Object.entries(one).sort(([a], [b]) => (a < b ? -1 : 1)));
  return text(rest) === text(policy);
}
