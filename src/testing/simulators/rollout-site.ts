/** A site of the rollout simulator: its link to home, and its copy of home's state. */

import assert from "node:assert/strict";
import { mainName } from "../../base/models/aliases.ts";
import type { HomeModel } from "../../base/models/home-state.ts";
import { homeOwner, type StoredPolicy } from "../../base/models/policies.ts";
import type { ReportedVersion, SiteHealth } from "../../base/status/site-reports.ts";
import type { Evaluation } from "../../master/rollout/evaluation.ts";
import { mirroredName } from "../../master/rollout/orders.ts";
import type { Rule } from "../../master/rollout/versions.ts";
import { numberOf, ruleOf, SimulatedCluster, series, versionOf } from "./rollout-cluster.ts";

/** What was true at home when it sent a message. */
export type HomeTruth = {
  readonly restores: number;
  readonly rejected: ReadonlySet<number>;
  /** While a restore holds the name: the last version that was published before it. */
  readonly heldUpTo: number | undefined;
  readonly isPaused: boolean;
  /** The last version that was uploaded while the policy had no waves, or the name no version. */
  readonly ungatedUpTo: number;
};

export type Message = {
  readonly model: HomeModel | undefined;
  readonly policy: StoredPolicy | undefined;
  readonly truth: HomeTruth;
};

export type Report = { readonly health: SiteHealth; readonly versions: ReportedVersion[] };

const noSites = { sharing: () => [], rolloutsOf: () => [], reportOf: () => assert.fail("a site has no sites") };

export class Site extends SimulatedCluster {
  isCut = false;
  delayTicks = 0;
  /** When the site or its link last had a fault. */
  troubledMs = 0;
  /** In flight, oldest first. */
  down: Message[] = [];
  up: Report[] = [];
  /** The site's journaled copy. */
  message: Message | undefined;
  /** Returns the journal to its last backup. */
  revert: (() => void) | undefined;

  get rule(): Rule | undefined {
    const { alias: _alias, waves: _waves, ...policy } = this.message?.policy ?? {};
    return "name" in policy ? ruleOf({ ...policy, name: mirroredName(policy.name), owner: homeOwner }) : undefined;
  }

  /** What a new reader of `main` gets. */
  get main(): number {
    return numberOf(this.stateOf(mainName).serving);
  }

  protected get listed(): number[] {
    return [...this.journal.published.keys()].sort((a, b) => a - b);
  }

  protected get links() {
    return { sites: noSites, home: { covers: () => true, model: () => this.message?.model } };
  }

  protected isReachable(version: number): boolean {
    return !this.isCut && this.world.store.includes(version);
  }

  /** Lists home's versions and creates its names, as follow/mirror-applier.ts does. */
  receive(message: Message): void {
    this.message = message;
    const { versions = [], aliases = [], mainAlias, main } = message.model ?? {};
    for (const version of versions) this.record(numberOf(version));
    const upload = main !== undefined &&
      this.rule !== undefined && { target: versionOf(Number(main.slice(1))), history: [] };
    const names = [[this.alias, aliases[0]] as const, [mainName, mainAlias ?? upload] as const];
    for (const [name, alias] of names) {
      const now = this.stateOf(name);
      if (alias && now.serving === undefined)
        this.write({ ...now, serving: alias.target, history: alias.history, isFromHome: true });
    }
  }

  report(evaluation: Evaluation): Report {
    const { core } = this.world;
    const { loads } = evaluation;
    const verdict = evaluation.of(series);
    const driven = verdict.policies.flatMap((policy) => core.reportedVersions(policy, verdict.names, loads));
    const others = verdict.names.flatMap(({ state: { serving } }): ReportedVersion[] => {
      if (serving === undefined || driven.some(({ path }) => path === serving.path)) return [];
      const aliases = verdict.names.flatMap(({ state }) => (state.serving?.path === serving.path ? state.name : []));
      return [{ ...versionOf(numberOf(serving)), state: "ready", readyWorkers: 0, wantedWorkers: 0, aliases }];
    });
    const workers = this.caches.live.length;
    const findings = workers === 0 ? [{ code: "workers", state: "problem", message: "no worker runs" } as const] : [];
    return {
      versions: [...driven, ...others],
      health: {
        workers,
        pendingModels: 0,
        findings,
        waits: [],
        ...core.reportedRollouts([core.openRollouts([verdict], loads)]),
      },
    };
  }
}
