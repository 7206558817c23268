/** The home of the rollout simulator: its policy, its view of the sites, and the commands of its operator. */

import { drivesSite, type StoredPolicy } from "../../base/models/policies.ts";
import type { RolloutStatus } from "../../base/models/rollouts.ts";
import { rootPath } from "../../base/path.ts";
import { checkSiteReports } from "../../base/status/site-reports.ts";
import type { SiteTracker } from "../../master/follow/site-tracker.ts";
import type { NameStore } from "../../master/policies/name-store.ts";
import { aliasOf } from "../../master/policies/name-store.ts";
import { neededByAlias } from "../../master/policies/visited-versions.ts";
import type { Operator } from "../../master/rollout/commands.ts";
import type { Rule } from "../../master/rollout/versions.ts";
import { usedBySite } from "../../master/services/recorded-uses.ts";
import { leadingTerms } from "../fixtures/terms.ts";
import {
  type ClusterOptions,
  numberOf,
  ruleOf,
  SimulatedCluster,
  type Surroundings,
  series,
  versionOf,
} from "./rollout-cluster.ts";
import type { Message, Report } from "./rollout-site.ts";

export class Home extends SimulatedCluster {
  policy: StoredPolicy | undefined;
  readonly #terms = leadingTerms();
  readonly #tracker: SiteTracker;
  /** Whether `main` follows the uploads, beside the alias of the policy. */
  readonly hasUploads: boolean;

  constructor(
    world: Surroundings,
    options: ClusterOptions & { readonly sites: readonly string[]; readonly hasUploads: boolean },
  ) {
    super(world, options);
    this.hasUploads = options.hasUploads;
    const sites = options.sites.map((name) => ({ name, paths: [series] }));
    let onName: Parameters<NameStore["onChange"]>[0] = () => {};
    this.#tracker = new world.core.SiteTracker({
      terms: this.#terms,
      sites: () => sites,
      aliases: {
        names: {
          find: (path) => this.journal.names.get(path.slice(series.length + 1)),
          // Any name may have changed.
          refresh: () => {
            for (const state of this.journal.names.values()) onName(undefined, state);
          },
          onChange: (listener) => void (onName = listener),
        },
      },
      clock: { monotonicMs: () => world.nowMs },
    });
  }

  get rule(): Rule | undefined {
    return this.policy && ruleOf(this.policy);
  }

  get operator(): Operator {
    return { by: "operator", nowMs: this.world.nowMs, epoch: this.restore?.epoch };
  }

  protected get listed(): number[] {
    return this.world.store;
  }

  protected get links() {
    return { sites: this.#tracker, home: { covers: () => false, model: () => undefined } };
  }

  protected isReachable(version: number): boolean {
    return this.world.store.includes(version);
  }

  override elect(untilMs: number): void {
    super.elect(untilMs);
    this.#terms.begin();
  }

  receive(site: string, report: Report): void {
    this.#tracker.receive({ name: site, paths: [series] }, { ...report, versionsTag: "" });
  }

  messageTo(site: string): Omit<Message, "truth"> {
    const { core, store, files } = this.world;
    const { policy, restore } = this;
    const names = [...this.journal.names.values()];
    const offers = this.decisions.map((decision) => core.offerOf(decision, names));
    const upload = this.hasUploads ? store.findLast((each) => !this.isRejected(each)) : undefined;
    const numbers = [...offers.flatMap(({ versions }) => versions.map(numberOf)), upload ?? []].flat();
    const isDriven = policy !== undefined && drivesSite(policy, site);
    const isSinceRestore = (files.get(upload ?? 0)?.[0]?.modifiedMs ?? 0) > (restore?.sinceWallMs ?? 0);
    const model = core.modelForSite(
      {
        path: series,
        versions: new Map(numbers.map((each) => [String(each), { ...versionOf(each), listing: "" }])),
        rollouts: offers.flatMap(({ rollout }) => rollout ?? []),
        names,
        ...(upload !== undefined && { main: { path: versionOf(upload).path, isSinceRestore } }),
      },
      { site, isShared: () => true, policies: new Set(isDriven ? [policy.name] : []), epoch: restore?.epoch },
    );
    return { model: model && { ...model, epoch: restore?.epoch ?? "" }, policy: isDriven ? policy : undefined };
  }

  isRejected(version: number): boolean {
    return this.state.rejected.some((each) => numberOf(each) === version);
  }

  /** `rollout abort`. Returns its events. */
  abort(): ReturnType<Home["write"]> {
    const { core } = this.world;
    const { loads } = this.evaluate();
    const { state } = this;
    const [version] = core.abortable({ ...core.stepOf(state, [state], loads), state });
    if (version === undefined) throw core.noRollout(state);
    return this.write(
      core.abort(state, { version, isUsable: (each) => core.isUsable(each, state, [state], loads) }, this.operator),
    );
  }

  /** The versions that `prune --keep 1` would delete, by the needs of services/version-needs.ts. */
  prunable(): number[] {
    const { core, store } = this.world;
    const views = this.#tracker.views(rootPath);
    if (views.some(({ health }) => health === undefined)) return [];
    const names = [...this.journal.names.values()];
    const needed = [
      ...names.flatMap((state) => aliasOf(state) ?? []).flatMap(neededByAlias),
      ...names.flatMap((state) => core.neededByRollout(state)).map(({ path }) => path),
      ...this.decisions.flatMap(({ held, wanted }) => [...held, ...wanted]).map(({ path }) => path),
      ...views.flatMap(usedBySite),
    ];
    return store
      .slice(0, -1)
      .filter((each) => !needed.includes(versionOf(each).path) && each !== this.workload?.running);
  }

  /** Whether `doctor` exits with an error. */
  doctorFails(status: RolloutStatus): boolean {
    const findings = [
      ...this.world.core.checkRollouts({ rollouts: [status] }),
      ...checkSiteReports({ sites: this.#tracker.views() }),
    ];
    return this.caches.live.length === 0 || findings.some(({ state }) => state === "problem");
  }
}
