/** Finds the reason why a version of a model must stay in its store, here or at a site. */

import { HeadpondError } from "../../base/errors.ts";
import { splitAlias } from "../../base/models/aliases.ts";
import type { VersionNeed } from "../../base/models/pruning.ts";
import { versionBefore } from "../../base/models/version-identity.ts";
import { isWithin, type Path, pathsOverlap, rootPath } from "../../base/path.ts";
import { backticked } from "../../base/shell.ts";
import { formatDuration } from "../../base/units.ts";
import type { SiteTracker } from "../follow/site-tracker.ts";
import type { Jobs } from "../jobs/jobs.ts";
import type { Model } from "../models/unit-scan.ts";
import type { VersionDirectories } from "../models/version-directories.ts";
import type { AliasStore } from "../policies/alias-store.ts";
import type { Rollouts } from "../policies/make-rollouts.ts";
import { neededByAlias } from "../policies/visited-versions.ts";
import { previousOf } from "../rollout/commands.ts";
import { neededByRollout } from "../rollout/state.ts";
import type { KnownWorkers } from "../workers/known-workers.ts";
import type { WorkerRegistry } from "../workers/worker-registry.ts";
import { type RecordedUse, type RecordedUses, usedBySite } from "./recorded-uses.ts";

/** Reads the aliases, leases, loads and reports of the moment of the call. */
export type NeedOf = (version: Model) => VersionNeed | undefined;

export type VersionNeedsDependencies = {
  readonly aliases: Pick<AliasStore, "all" | "near" | "names" | "isRejected">;
  readonly rollouts: Pick<Rollouts, "decider" | "reports">;
  readonly versionDirectories: Pick<VersionDirectories, "main">;
  readonly registry: Pick<WorkerRegistry, "all">;
  readonly known: Pick<KnownWorkers, "unheard">;
  readonly jobs: Pick<Jobs, "active">;
  readonly recorded: Pick<RecordedUses, "ofSite" | "ofAbsentWorkers">;
  readonly sites: Pick<SiteTracker, "views">;
};

export class VersionNeeds {
  readonly #deps: VersionNeedsDependencies;

  constructor(dependencies: VersionNeedsDependencies) {
    this.#deps = dependencies;
  }

  /** Throws `unavailable` if the needs of a worker or a site are not known. */
  async of(series: Path, signal: AbortSignal): Promise<NeedOf> {
    const { aliases, rollouts, versionDirectories } = this.#deps;
    this.#requireReports(series);
    const main = await versionDirectories.main(series);
    const decisions = await rollouts.decider.decide(signal, { within: series });
    const kept = new Map(
      decisions.flatMap(({ governing, held, wanted, newest, candidate }) =>
        [...held, ...wanted, newest, candidate].map((version) => [version?.path, governing?.rule.policy.name] as const),
      ),
    );
    const absent = this.#deps.recorded.ofAbsentWorkers();
    return ({ path, files, unfinished }) => {
      const need = this.#ofAliases(path) ?? this.#ofWorkers(path, absent) ?? this.#ofSites(path);
      if (need !== undefined) return need;
      if (path === main) return { kind: "main", detail: "main leads to it" };
      if (kept.get(path) !== undefined) return { kind: "policy", detail: `policy ${kept.get(path)} keeps it` };
      const names = aliases.names.of(series);
      const returning = names.find(
        (name) => previousOf(name, (each) => aliases.isRejected(series, each))?.path === path,
      );
      if (returning !== undefined)
        return { kind: "rollback", detail: `the next rollback of @${returning.name} returns to it` };
      const rolledOut = names.flatMap((name) => [name.serving, ...neededByRollout(name)]);
      if (rolledOut.some((each) => each?.path === path))
        return { kind: "alias", detail: "a rollout serves it, here or at a site, or has it next" };
      if (files.some(({ pinned }) => pinned)) return { kind: "pin", detail: "it is pinned" };
      return unfinished === undefined ? undefined : { kind: "upload", detail: unfinished };
    };
  }

  /** The versions of all models that are served, leased or kept, here or at a site. */
  usedPaths(): Set<Path> {
    const { aliases, rollouts, registry, recorded, sites } = this.#deps;
    const onWorkers = [...registry.all()].flatMap(({ leases = [], shown = [] }) => [
      ...leases,
      ...shown.filter(({ inUse }) => inUse !== undefined),
    ]);
    const ofNames = aliases.names.all().flatMap((name) => [name.serving ?? [], neededByRollout(name)].flat());
    const kept = rollouts.reports
      .decisionsWithin(rootPath)
      .flatMap(({ held, wanted, newest, latest }) => [held, wanted, newest ?? [], latest ?? []].flat());
    const atSites = sites
      .views(rootPath)
      .flatMap((site) => (site.health === undefined ? (recorded.ofSite(site.name)?.paths ?? []) : usedBySite(site)));
    return new Set([
      ...aliases.all().flatMap(neededByAlias),
      ...[...onWorkers, ...ofNames, ...kept].map(({ path }) => path),
      ...recorded.ofAbsentWorkers().flatMap(({ paths = [] }) => paths),
      ...atSites,
    ] as Path[]);
  }

  /** The alias may belong to another model. */
  #ofAliases(version: Path): VersionNeed | undefined {
    const all = this.#deps.aliases.near(version);
    const alias = all.find((each) => neededByAlias(each).some((path) => isWithin(path, version)));
    if (alias === undefined) return undefined;
    const { series, name } = splitAlias(alias.path);
    const shown = isWithin(version, series) ? `@${name}` : "an alias of another model";
    if (isWithin(alias.target.path, version)) return { kind: "alias", detail: `${shown} leads to it` };
    return versionBefore(alias)?.path === version
      ? { kind: "rollback", detail: `the next rollback of ${shown} returns to it` }
      : { kind: "alias", detail: `${shown} waits for it, or is held at it` };
  }

  /** A lost worker counts with its last report. */
  #ofWorkers(version: Path, absent: readonly RecordedUse[]): VersionNeed | undefined {
    const { registry, jobs } = this.#deps;
    const isMeant = ({ path }: { readonly path: string }): boolean => isWithin(path, version);
    for (const { id, leases = [], shown = [] } of registry.all()) {
      if (leases.some(isMeant)) return { kind: "lease", detail: `it is leased on worker ${id}` };
      if (shown.some((model) => model.inUse !== undefined && isMeant(model))) {
        return { kind: "lease", detail: `a program on worker ${id} has it open` };
      }
    }
    const { name } = absent.find((record) => isUsed(version, record)) ?? {};
    if (name !== undefined) {
      return {
        kind: "lease",
        detail: `lost worker ${name} leases it; if it is gone, run ${backticked`headpond cluster forget ${name}`}`,
      };
    }
    const job = jobs.active().find((each) => isMeant(each) || isWithin(version, each.path));
    return job && { kind: "load", detail: `job ${job.id} is loading it` };
  }

  #ofSites(version: Path): VersionNeed | undefined {
    const { sites, recorded } = this.#deps;
    for (const site of sites.views(version)) {
      const use = site.health === undefined ? recorded.ofSite(site.name) : { paths: usedBySite(site) };
      if (use === undefined || !isUsed(version, use)) continue;
      const when = site.health === undefined ? "to an earlier leader" : `${formatDuration(site.ageMs)} ago`;
      const age = site.state === "silent" || site.health === undefined ? `, as it reported ${when}` : "";
      return { kind: "site", detail: `site ${site.name} uses it${age}` };
    }
    return undefined;
  }

  #requireReports(series: Path): void {
    const [worker] = this.#deps.known.unheard();
    if (worker !== undefined) {
      const message = `worker ${worker} has not reported to this leader, so it may lease any version of ${series}: try again when it is back`;
      throw new HeadpondError("unavailable", message, { retryable: false });
    }
    const isShared = (root: Path): boolean => pathsOverlap(series, root);
    const site = this.#deps.sites
      .views()
      .find(
        ({ name, paths, health }) => (health ?? this.#deps.recorded.ofSite(name)) === undefined && paths.some(isShared),
      );
    if (site === undefined) return;
    const remedy = `wait until it is connected, or run ${backticked`headpond sites revoke ${site.name}`} if it is gone`;
    const message = `site ${site.name} has not reported to this leader, so it may need any version of ${series}: ${remedy}`;
    throw new HeadpondError("unavailable", message, { retryable: false });
  }
}

function isUsed(version: Path, { paths }: Pick<RecordedUse, "paths">): boolean {
  return paths?.some((path) => isWithin(path, version)) ?? true;
}
