/**
 * Keeps the last report of each site, in the memory of home's leader, for rollouts and their status.
 * A new leader starts without reports, and counts each site's silence from the start of its term.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { defined } from "../../base/defined.ts";
import { type ModelVersion, mainName } from "../../base/models/aliases.ts";
import { snapshotOf } from "../../base/models/hub-layout.ts";
import { drivesSite, type SiteRollout, type StoredPolicy, waitForSitesMsDefault } from "../../base/models/policies.ts";
import { type RolloutRow, rolloutLimits } from "../../base/models/rollouts.ts";
import { hasSameContents, isSameVersion } from "../../base/models/version-identity.ts";
import { isVersionName } from "../../base/models/version-names.ts";
import { baseName, isWithin, type Path, parentPath, pathsOverlap, rootPath } from "../../base/path.ts";
import { PathMap } from "../../base/path-index.ts";
import {
  describeSilence,
  type ReportedVersion,
  reportedText,
  type SiteHealth,
  type SiteView,
  silentSiteRemedy,
  siteReportLimits,
} from "../../base/status/site-reports.ts";
import { type Wait, waitCauses } from "../../base/status/waits.ts";
import type { Clock } from "../../io/clock.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { RequestOf } from "../../rpc/method.ts";
import type { NameStore } from "../policies/name-store.ts";
import type { SiteReport } from "../rollout/facts.ts";
import { type NameState, pathOf, targetAt } from "../rollout/state.ts";
import type { Terms } from "../state/term.ts";
import type { Site } from "./desired-state.ts";

type TrackedSite = {
  /** Monotonic time of the last report, or since when one is expected. */
  atMs: number;
  health?: SiteHealth;
  versionsTag: string;
  versions: PathMap<readonly ReportedVersion[]>;
  /** The version of each name, according to `versions`. */
  readonly served: Map<Path, ModelVersion>;
  /** The names of `served` that may differ from what home wants. */
  readonly unconfirmed: Set<Path>;
  /** Whether the site had the whole desired state when it last asked. */
  hasState: boolean;
  /** The pages so far of each sender's next list of versions. */
  readonly incoming: BoundedMap<string, { readonly tag: string; readonly rows: CleanRows }>;
  /** The senders of the latest reports, without repeats in a row. */
  senders: readonly string[];
  /** Monotonic time. */
  clonedUntilMs: number;
};
/** Undefined stands for a row that was dropped. */
type CleanRows = readonly (ReportedVersion | undefined)[];
type Report = RequestOf<MasterMethods["reportSite"]>;

const sendersMax = 8;
/** After a failover, a late report of the old leader makes two senders return. Only copies of a site cause more. */
const returnsMax = 2;

export type SiteTrackerDependencies = {
  readonly terms: Terms;
  /** The sites that have joined and are not revoked. */
  readonly sites: () => readonly Site[];
  readonly aliases: { readonly names: Pick<NameStore, "find" | "refresh" | "onChange"> };
  readonly clock: Pick<Clock, "monotonicMs">;
  /** Called with the paths of which a site has said something new. */
  readonly onModelChanged?: (path: Path) => void;
};

class TermState {
  readonly tracked = new Map<string, TrackedSite>();
}

export class SiteTracker {
  readonly #deps: SiteTrackerDependencies;
  readonly #state: () => TermState;

  constructor(dependencies: SiteTrackerDependencies) {
    this.#state = dependencies.terms.local(() => new TermState());
    this.#deps = dependencies;
    dependencies.aliases.names.onChange((_, after) => {
      const path = after && pathOf(after);
      for (const { served, unconfirmed } of this.#state().tracked.values())
        if (path && served.has(path)) unconfirmed.add(path);
    });
  }

  /** A site's silence counts from now. */
  lead(): void {
    for (const { name } of this.#deps.sites()) this.#of(name);
  }

  onCompared(site: Site, hasState: boolean): void {
    this.#of(site.name).hasState = hasState;
  }

  /** Returns the tag of the versions that are now known. Drops what lies outside the site's paths. */
  receive(site: Site, report: Report): string {
    const { health, versionsTag } = report;
    const tracked = this.#of(site.name);
    this.#noteSender(tracked, report);
    const isShared = ({ path }: { readonly path: Path }): boolean => covers(site, path) && path === reportedPath(path);
    // Page by page, because a whole list would block the leader.
    const clean = (row: ReportedVersion) =>
      isShared(row) ? { ...withCleanTexts(row), aliases: row.aliases.map(reportedText) } : undefined;
    const versions = assemble(tracked, report, report.versions?.map(clean));
    // Without its versions, a report would vouch for outdated ones.
    const changes = report.changes?.since === tracked.versionsTag ? report.changes : undefined;
    if (versions === undefined && changes === undefined && versionsTag !== tracked.versionsTag)
      return tracked.versionsTag;
    // The site then sends the whole list, which has a limit.
    if (tracked.versions.size > siteReportLimits.versionsMax && changes !== undefined) return "";
    const namesBefore = tracked.health?.names;
    const { egress, findings, waits, names, loading, deleted, ...counts } = health;
    const isValid = egress !== undefined && Object.values(egress).every(Number.isFinite);
    tracked.atMs = this.#deps.clock.monotonicMs();
    tracked.health = {
      ...counts,
      ...(isValid && { egress }),
      findings: findings.map(withCleanTexts),
      ...(names && {
        names: names.flatMap(({ path, row }) =>
          isShared({ path: path.replace(/@[\w.-]+$/, "") as Path }) ? { path, row: cleanRow(row, isShared) } : [],
        ),
      }),
      ...(loading && { loading: loading.filter(isShared).map(withCleanTexts) }),
      ...(deleted && { deleted: deleted.filter(isShared).map(withCleanTexts) }),
      waits: waits.filter(isShared).map(withCleanTexts),
    };
    tracked.versionsTag = versionsTag;
    const rows = (versions ?? changes?.versions.map(clean) ?? []).filter((row) => row !== undefined);
    const byPath = Map.groupBy(rows, ({ path }) => path);
    const gone =
      versions === undefined ? (changes?.gone ?? []) : [...tracked.versions.keys()].filter((path) => !byPath.has(path));
    // The first report to a leader is news only to the rollouts that wait, which are evaluated anyway.
    const isFirst = tracked.versions.size === 0 && versions !== undefined;
    const changed = [...gone, ...byPath.keys()].filter((path) => replaceRows(tracked, path, byPath.get(path)));
    for (const path of [...(isFirst ? [] : changed), ...changedNames(namesBefore, tracked.health.names)])
      this.#deps.onModelChanged?.(path);
    return versionsTag;
  }

  /** Whether several clusters have recently reported under this name. */
  isCloned(name: string): boolean {
    return this.#deps.clock.monotonicMs() < this.#of(name).clonedUntilMs;
  }

  /** The version directories that are READY at some site, as last reported. */
  cachedPaths(): Path[] {
    return this.#deps
      .sites()
      .flatMap(({ name }) => [...this.#of(name).versions.values()])
      .flatMap((rows) => rows.find(({ readyWorkers }) => readyWorkers > 0)?.path ?? []);
  }

  /** With the versions at or below `path`, if one is given. */
  views(path?: Path): SiteView[] {
    return this.#deps.sites().map(({ name, paths }) => {
      const tracked = this.#of(name);
      const { state, ageMs } = this.#stateOf(tracked);
      const within =
        path === rootPath ? [...tracked.versions.values()] : path && tracked.versions.within(path).reverse();
      const versions = within?.flat() ?? [];
      return {
        name,
        paths: [...paths],
        state: state === "current" && this.#lags(name, tracked) ? "behind" : state,
        ageMs,
        ...defined({ health: tracked.health }),
        versions,
        ...(this.isCloned(name) && { isCloned: true }),
      };
    });
  }

  /** The state of a version at each site that the policy drives. */
  rolloutsOf(version: ModelVersion, policy: StoredPolicy): SiteRollout[] {
    const { path, commit } = version;
    // Housekeeping in a version directory reaches the sites a little later.
    const isIt = (each: ModelVersion): boolean =>
      isVersionName(baseName(path)) ? hasSameContents(each, version) : each.commit === commit;
    const driven = this.#deps.sites().filter((site) => drivesSite(policy, site.name) && covers(site, path));
    return driven.map(({ name: site }) => {
      const tracked = this.#of(site);
      const view = this.#stateOf(tracked);
      const row = tracked.versions.get(path)?.find((each) => isIt(each) && each.policy === policy.name);
      const silence = describeSilence(view);
      // A site that refuses to switch, or cannot, stops its wave, so that a newer version can replace this one.
      const held = tracked.health?.names?.find(
        (each) =>
          each.path.endsWith(`@${policy.alias}`) &&
          (each.row.state === "held" || (each.row.state === "blocked" && (row?.state ?? "loading") === "loading")) &&
          each.row.next?.path === path &&
          isIt(each.row.next),
      )?.row;
      const state = held === undefined ? (row?.state ?? "absent") : "blocked";
      const reason = silence ?? held?.reason ?? (row === undefined ? "has not taken up this version" : row.reason);
      const { waves, waitForSitesMs = waves && waitForSitesMsDefault } = policy;
      // A report from before this version may also be from before the first worker, so the next one decides.
      const isEmpty =
        row === undefined
          ? silence !== undefined && tracked.health?.workers === 0
          : row.state === "blocked" && row.wantedWorkers === 0;
      const { bytesDone, bytesTotal } =
        tracked.health?.loading?.find((each) => each.path === path && each.commit === commit) ?? {};
      const isMain = row !== undefined && policy.alias === mainName && row.aliases.includes(mainName);
      return {
        site,
        state: silence === undefined ? state : "silent",
        readyWorkers: row?.readyWorkers ?? 0,
        wantedWorkers: row?.wantedWorkers ?? (held === undefined ? 0 : (tracked.health?.workers ?? 0)),
        aliases: [...new Set([...(row?.aliases ?? []), ...(isMain ? [mainName] : [])])],
        ageMs: view.ageMs,
        isAwaited: waitForSitesMs !== undefined && view.ageMs < waitForSitesMs && !isEmpty,
        ...defined({ bytesDone, bytesTotal, cause: held === undefined ? row?.cause : undefined }),
        ...(reason && { reason }),
      };
    });
  }

  /** The sites that were invited to a model, or to a part of a directory. */
  sharing(path: Path): string[] {
    return this.#deps
      .sites()
      .flatMap((site) => (covers(site, path) || site.paths.some((root) => isWithin(root, path)) ? site.name : []));
  }

  caches(site: string, { path, commit }: ModelVersion): boolean {
    return (
      this.#of(site)
        .versions.get(path)
        ?.some((row) => row.commit === commit && row.readyWorkers > 0) === true
    );
  }

  /** What a site last said of one name. */
  reportOf(site: string, name: NameState): SiteReport {
    const tracked = this.#of(site);
    const path = pathOf(name);
    const row = tracked.health?.names?.find((each) => each.path === path)?.row;
    const wanted = targetAt(name, site);
    // The version may belong to another model.
    const isThere =
      wanted &&
      tracked.versions
        .get(wanted.path)
        ?.some((each) => isSameVersion(each, wanted, name.series) && each.aliases.includes(name.name));
    return {
      site,
      silence: describeSilence(this.#stateOf(tracked)),
      workers: tracked.health?.workers ?? 0,
      isIncomplete: tracked.health?.hasMoreWorkloads === true,
      row,
      serving: row?.serving ?? (isThere ? wanted : tracked.served.get(path)),
    };
  }

  /** Whether a name at the site is not where home wants it. */
  #lags(site: string, { health, served, unconfirmed }: TrackedSite): boolean {
    if (health?.names?.some(({ row }) => row.state !== "current") === true) return true;
    this.#deps.aliases.names.refresh();
    for (const path of unconfirmed) {
      const [version, state] = [served.get(path), this.#deps.aliases.names.find(path)];
      const wanted = state && targetAt(state, site);
      if (!version || !state || wanted === undefined || isSameVersion(version, wanted, state.series))
        unconfirmed.delete(path);
      else if (!isSameVersion(this.reportOf(site, state).serving, wanted, state.series)) return true;
    }
    return false;
  }

  /** The sites' waits that concern a path, for `why`. A silent site is a wait itself, and its old ones are left out. */
  waits(path: Path): Wait[] {
    const concerns = (other: Path): boolean => pathsOverlap(other, path);
    return this.views().flatMap(({ name: site, paths, health, ...view }): Wait[] => {
      const root = paths.find(concerns);
      const silence = describeSilence(view);
      if (root === undefined) return [];
      if (silence !== undefined) {
        const at = isWithin(path, root) ? path : root;
        const message = `site ${site} ${silence}, so its state is unknown`;
        const cause = view.state === "silent" ? "stalled" : "queued";
        return [{ kind: "rollout", path: at, cause, message, remedy: silentSiteRemedy, site }];
      }
      return (health?.waits ?? [])
        .filter((wait) => concerns(wait.path))
        .map(({ kind, cause, message, ...rest }) => ({
          ...rest,
          // Not `load`: the site's findings already count its stopped loads, and its job ids mean nothing here.
          kind: "rollout",
          cause: waitCauses.find((known) => known === cause) ?? "error",
          message: `site ${site}: ${message}`,
          detail: `a ${kind} at the site`,
          site,
        }));
    });
  }

  #noteSender(tracked: TrackedSite, { sender = "" }: Report): void {
    if (tracked.senders.at(-1) === sender) return;
    const returns = tracked.senders.includes(sender);
    tracked.senders = [...tracked.senders, sender].slice(-sendersMax);
    if (returns && tracked.senders.length - new Set(tracked.senders).size > returnsMax) {
      tracked.clonedUntilMs = this.#deps.clock.monotonicMs() + siteReportLimits.silentMs;
    }
  }

  #stateOf({ atMs, health, hasState }: TrackedSite): Pick<SiteView, "state" | "ageMs"> {
    const ageMs = Math.round(this.#deps.clock.monotonicMs() - atMs);
    if (ageMs >= siteReportLimits.silentMs) return { state: "silent", ageMs };
    if (health === undefined) return { state: "unknown", ageMs };
    return { state: hasState && health.pendingModels === 0 ? "current" : "behind", ageMs };
  }

  #of(name: string): TrackedSite {
    let tracked = this.#state().tracked.get(name);
    if (tracked === undefined) {
      tracked = {
        atMs: this.#deps.clock.monotonicMs(),
        versionsTag: "",
        versions: new PathMap(),
        served: new Map(),
        unconfirmed: new Set(),
        hasState: false,
        incoming: new BoundedMap({ entriesMax: 2 }),
        senders: [],
        clonedUntilMs: Number.NEGATIVE_INFINITY,
      };
      this.#state().tracked.set(name, tracked);
    }
    return tracked;
  }
}

/** The whole list of versions, once its last page has arrived. Pages may be repeated; after a gap they are dropped. */
function assemble({ incoming }: TrackedSite, report: Report, versions: CleanRows | undefined): CleanRows | undefined {
  const { page, versionsTag: tag, sender = "" } = report;
  if (versions === undefined || page === undefined) return versions;
  const known = incoming.get(sender);
  const before = known?.tag === tag ? known.rows : [];
  incoming.delete(sender);
  if (page.first > before.length || page.total > siteReportLimits.versionsMax) return undefined;
  const rows = [...before.slice(0, page.first), ...versions];
  if (rows.length >= page.total) return rows.slice(0, page.total);
  incoming.set(sender, { tag, rows });
  return undefined;
}

/** Returns whether the rows differ from those that the path had. */
function replaceRows(
  { versions, served, unconfirmed }: TrackedSite,
  path: Path,
  rows: readonly ReportedVersion[] | undefined,
): boolean {
  const before = versions.get(path);
  if (before === undefined ? rows === undefined : JSON.stringify(before) === JSON.stringify(rows)) return false;
  const nameOf = (name: string): Path => pathOf({ series: modelOf(path), name });
  for (const name of before?.flatMap(({ aliases }) => aliases.map(nameOf)) ?? [])
    if (served.get(name)?.path === path) for (const names of [served, unconfirmed]) names.delete(name);
  for (const { commit, contents, aliases } of rows ?? []) {
    for (const name of aliases.map(nameOf)) {
      served.set(name, { path, commit, ...defined({ contents }) });
      unconfirmed.add(name);
    }
  }
  versions.set(path, rows);
  return true;
}

/** The models of the names whose rows differ. */
function changedNames(before: SiteHealth["names"] = [], after: SiteHealth["names"] = []): Set<Path> {
  const textsOf = (names: typeof before) => new Map(names.map((name) => [JSON.stringify(name), name.path]));
  const [was, now] = [textsOf(before), textsOf(after)];
  const changed = [...was, ...now].filter(([text]) => !was.has(text) || !now.has(text));
  return new Set(changed.map(([, path]) => path.replace(/@[\w.-]+$/, "") as Path));
}

function modelOf(version: Path): Path {
  return (
    (snapshotOf(version)?.repository as Path | undefined) ??
    (isVersionName(baseName(version)) ? (parentPath(version) as Path) : version)
  );
}

function cleanRow(
  { state, bytesDone, bytesTotal, isRejected, reason, serving, next, outdated, ...rest }: RolloutRow,
  isShared: (version: ModelVersion) => boolean,
): RolloutRow {
  const clean = (version: ModelVersion | undefined) =>
    version && isShared(version) ? withCleanTexts(version) : undefined;
  const { workloads, engines, teams, exiting } = rest;
  const good = clean(exiting?.good);
  return {
    state,
    bytesDone,
    bytesTotal,
    isRejected,
    ...defined({ reason: reason && reportedText(reason), serving: clean(serving), next: clean(next) }),
    ...defined({
      engines,
      exiting: exiting && good && { ...withCleanTexts(exiting), good },
      teams: teams?.map(withCleanTexts),
      workloads: workloads?.slice(0, rolloutLimits.siteWorkloadsMax).map(withCleanTexts),
    }),
    outdated: outdated.flatMap((use) =>
      isShared(use.version)
        ? { ...use, version: withCleanTexts(use.version), holders: use.holders.map(reportedText) }
        : [],
    ),
  };
}

function covers({ paths }: Site, path: Path): boolean {
  return paths.some((root) => isWithin(path, root));
}

/** Differs from a path that has control characters or leaves its directory. */
function reportedPath(path: string): string {
  return path.replace(/\p{Cc}|\/\.\.?(?=\/|$)/gu, "");
}

function withCleanTexts<T extends object>(fields: T): T {
  const clean = ([name, value]: [string, unknown]): [string, unknown] => [
    name,
    typeof value === "string" && name !== "path" ? reportedText(value) : value,
  ];
  return Object.fromEntries(Object.entries(fields).map(clean)) as T;
}
