/**
 * Separates files that share a content although the sharing rule forbids it: after an upgrade, a change of grants or
 * mounts, or a rename. A loop checks the contents below the changed paths. Until it has finished, each load and open checks its own files.
 * separation-plan.ts decides, and separated-copies.ts brings the workers up to date.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { defined } from "../../base/defined.ts";
import { type FileDescriptor, sha256Of } from "../../base/file.ts";
import { forEachConcurrently } from "../../base/for-each-concurrently.ts";
import { type FileVersionId, parseFileVersionId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import { isHubMount } from "../../base/models/hub-uri.ts";
import { type Path, rootPath } from "../../base/path.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Logger } from "../../io/logger.ts";
import { separationKeys } from "../../namespace/command.ts";
import type { ContentName } from "../../namespace/content-names.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { SharingRule } from "../state/sharing-rule.ts";
import type { Term } from "../state/term.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { ClusterScopes } from "./cluster-scopes.ts";
import type { ContentProofs } from "./content-proofs.ts";
import type { SeparatedCopies, Separation } from "./separated-copies.ts";
import { planSeparation, type ScopeFacts } from "./separation-plan.ts";

type Dependencies = {
  readonly leadership: Pick<Leadership, "namespace" | "proposer" | "mountById" | "terms" | "clock">;
  readonly sharing: SharingRule;
  readonly scopes: ClusterScopes;
  readonly proofs: ContentProofs;
  readonly copies: Pick<SeparatedCopies, "add">;
  readonly slices: TimeSlices;
  /** Resolves when a new leader knows what the workers have cached. */
  readonly settled: () => Promise<unknown>;
  readonly logger: Logger;
};

/** The names of a content by scope. */
type Division = { readonly groups: readonly ContentName[][]; readonly isSuspect: boolean };

const passEveryMs = 100;
/** A pass does this much of a sweep. */
const passMs = 50;
const contentsAtOnce = 16;
const checkedMax = 200_000;
/** Names of one scope in one command. Further ones get a further id. */
const namesMax = 2000;
const recordedPathsMax = 8;
const askClustersEveryMs = 30_000;

/** One check of the contents at and below some paths. */
class Sweep {
  /** Of what applies to all paths. */
  readonly tag: string;
  readonly roots = new Set<Path>();
  /** Replaced when the rule changes. */
  checked = new BoundedMap<FileVersionId, true>({ entriesMax: checkedMax });
  /** Counts the changes of the rule. */
  changes = 0;
  /** Empty when it has finished. */
  readonly rest: Iterator<FileVersionId | undefined>[] = [];
  /** Contents that it has found in several scopes. */
  found = 0;

  constructor(tag: string) {
    this.tag = tag;
  }
}

export class Separator {
  /** Since this master started. */
  separatedCount = 0;
  readonly #deps: Dependencies;
  readonly #state: () => { sweep?: Sweep | undefined };
  readonly #checking = new SingleFlight<string, boolean>();

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#state = dependencies.leadership.terms.local(() => ({}));
  }

  lead(term: Term): void {
    const { scopes } = this.#deps;
    const isDue = (): boolean => this.#sweep.rest.length > 0;
    term.loop("separation", { everyMs: passEveryMs, isDue }, (signal) => this.#pass(signal));
    term.loop("cluster-scopes", { everyMs: askClustersEveryMs }, () => scopes.refresh().then(() => term.notify()));
  }

  /** Whether every content is known to be in one scope. */
  get isComplete(): boolean {
    const { rest, found } = this.#sweep;
    return rest.length + found === 0;
  }

  /** Whether this master leads, and has contents left to check. */
  get isChecking(): boolean {
    return this.#deps.leadership.terms.isLeading && this.#sweep.rest.length > 0;
  }

  /** Whether the merges of earlier releases are still being checked. */
  get isRepairing(): boolean {
    return this.#deps.leadership.terms.isLeading && this.#hasEarlierMerges;
  }

  /** Call before files are handed out. Returns whether any of them may now have another id. */
  async check(files: readonly FileDescriptor[], signal: AbortSignal | undefined): Promise<boolean> {
    if (!this.#deps.leadership.terms.isLeading || this.isComplete) return false;
    const before = this.separatedCount;
    await untilAborted(
      this.#checkAll(
        files.map(({ id }) => id),
        this.#sweep,
      ),
      signal,
    );
    return this.separatedCount !== before || this.#sweep.found > 0;
  }

  get #hasEarlierMerges(): boolean {
    const { documents } = this.#deps.leadership.namespace;
    return documents.setting(separationKeys.unchecked) !== undefined;
  }

  get #sweep(): Sweep {
    const { leadership, sharing, scopes } = this.#deps;
    const state = this.#state();
    const tag = `${leadership.namespace.policy.isOn} ${scopes.tag}`;
    const doubts = sharing.takeDoubts();
    if (state.sweep?.tag === tag) return this.#extend(state.sweep, doubts);
    const isNeeded = sharing.tag + scopes.tag !== "" || this.#hasEarlierMerges;
    state.sweep = new Sweep(tag);
    return this.#extend(state.sweep, isNeeded ? [rootPath] : []);
  }

  #extend(sweep: Sweep, paths: readonly Path[]): Sweep {
    if (paths.length === 0) return sweep;
    const { namespace, terms } = this.#deps.leadership;
    // The files of a mount's earlier roots are not in the tree.
    const isWhole = (path: Path): boolean =>
      path === rootPath ||
      [namespace.mountOf(path), ...namespace.mountsWithin(path)].some((mount) => mount?.root !== undefined);
    const roots = paths.some(isWhole) ? [rootPath] : paths;
    if (roots[0] === rootPath) {
      sweep.rest.length = 0;
      sweep.found = 0;
    }
    for (const path of roots) {
      sweep.roots.add(path);
      sweep.rest.push(path === rootPath ? namespace.namedContents() : namespace.contentsWithin(path));
    }
    sweep.checked = new BoundedMap({ entriesMax: checkedMax });
    sweep.changes++;
    terms.current.notify();
    return sweep;
  }

  async #pass(signal: AbortSignal): Promise<void> {
    const { clock, proposer } = this.#deps.leadership;
    const sweep = this.#sweep;
    const untilMs = clock.monotonicMs() + passMs;
    for (let [rest] = sweep.rest; rest !== undefined && clock.monotonicMs() < untilMs; [rest] = sweep.rest) {
      signal.throwIfAborted();
      try {
        const next = Array.from({ length: 4 * contentsAtOnce }, () => rest.next());
        await this.#checkAll(
          next.flatMap(({ value }) => (value as FileVersionId | undefined) ?? []),
          sweep,
        );
        if (next.at(-1)?.done !== true) continue;
        const isLast = sweep === this.#sweep && sweep.rest.length === 1 && sweep.rest[0] === rest;
        if (isLast) {
          const [roots, isClean] = [[...sweep.roots], sweep.found === 0];
          sweep.roots.clear();
          sweep.found = 0;
          // A revision that was being recorded may have brought a former id back, so only a clean sweep is the last.
          if (!isClean) this.#extend(sweep, roots);
          else if (this.#hasEarlierMerges)
            await proposer.propose({
              kind: "set-setting",
              key: separationKeys.unchecked,
              value: null,
              timeMs: proposer.nowMs(),
            });
        }
        if (sweep.rest[0] === rest) sweep.rest.shift();
      } catch (error) {
        this.#state().sweep = undefined;
        throw error;
      }
    }
  }

  #checkAll(ids: readonly FileVersionId[], sweep: Sweep): Promise<void> {
    const check = async (id: FileVersionId): Promise<boolean> => {
      if ((await this.#divide(id, false)) === undefined) return false;
      await this.#separate(id);
      return true;
    };
    return forEachConcurrently(ids, contentsAtOnce, async (id) => {
      await this.#deps.slices.pauseIfDue();
      const { checked, tag, changes } = sweep;
      if (checked.has(id)) return;
      const isFound = await this.#checking.run(`${id} ${tag} ${changes}`, () => check(id));
      if (isFound && !checked.has(id)) sweep.found++;
      checked.set(id, true);
    });
  }

  /** Undefined if the content can stay as it is. */
  async #divide(id: FileVersionId, isExact: boolean): Promise<Division | undefined> {
    const { leadership, sharing, scopes, proofs, slices } = this.#deps;
    const names: ContentName[] = [];
    await slices.forEach(leadership.namespace.namesOf(id, isExact), (name) => void names.push(name));
    const mounts = [...new Set(names.map(({ mountId }) => mountId))];
    // Such a file is never merged, and the workers have its only copies.
    if (mounts.some((mountId) => isWorkerStorage(leadership.mountById(mountId)))) return undefined;
    // The tag of a silent cluster changes when it answers, which starts another sweep.
    const remote = names.some(({ path }) => path !== names[0]?.path) ? await scopes.of(names).catch(() => []) : [];
    // Earlier releases merged without regard to readers.
    const isStrict = this.#hasEarlierMerges;
    const abroad = remote.map((scope) => (isStrict ? scope.users : scope.writers));
    const scopeOf = isStrict ? sharing.scopesBy("readers", "writers") : sharing.scopesBy("writers");
    const byScope = new Map<string, ContentName[]>();
    const isOnePath = mounts.length === 1 && names.every(({ path }) => path === names[0]?.path);
    await slices.forEach(names.entries(), ([at, name]) =>
      appendTo(byScope, isOnePath ? "" : `${scopeOf(name)} ${abroad[at]}`, name),
    );
    const groups = [...byScope.values()];
    if (groups.length > 1) return { groups, isSuspect: isStrict || new Set(abroad).size > 1 };
    const file = this.#hasEarlierMerges ? names[0]?.describe() : undefined;
    if (file?.id !== id) return undefined;
    // The index of digests still has the mounts of files that were removed since.
    const former = leadership.namespace.contentsLike(file).flatMap((each) => (each.id === id ? each.mountId : []));
    if (!sharing.maySpan([...mounts, ...former])) return { groups, isSuspect: true };
    if (mounts.length === 1 || !names.some((name) => proofs.hasManifest(name))) return undefined;
    await this.#deps.settled();
    if ((await proofs.hasDigest(file)) !== false) return undefined;
    return { groups: [...Map.groupBy(names, ({ mountId }) => mountId).values()], isSuspect: true };
  }

  async #separate(id: FileVersionId): Promise<void> {
    const { leadership, copies, settled, logger } = this.#deps;
    const { proposer } = leadership;
    await settled();
    const { groups = [], isSuspect = false } = (await this.#divide(id, true)) ?? {};
    const described = groups.flatMap((names) =>
      names.slice(0, recordedPathsMax).flatMap((name) => name.describe() ?? []),
    );
    const { digest, sizeBytes = 0 } = described.find(sha256Of) ?? {};
    const facts = await Promise.all(groups.map((names) => this.#factsOf(id, names)));
    const outcomes = planSeparation(facts, isSuspect);
    for (let from = 0; groups.some(({ length }) => length > from); from += namesMax) {
      const timeMs = proposer.nowMs();
      const leaving = groups.flatMap((all, at) => {
        const names = outcomes[at] === "keep" ? [] : all.slice(from, from + namesMax);
        const paths = [...new Set(names.map(({ path }) => path))].slice(-recordedPathsMax);
        const [mayCopy, isWrong] = [outcomes[at] === "copy", facts[at]?.sample === "differs"];
        const record = JSON.stringify({ from: id, timeMs, paths, mayCopy, isWrong } satisfies Separation);
        return names.length === 0 ? [] : { names: names.map(({ reference }) => reference), record };
      });
      if (leaving.length === 0 && from > 0) break;
      const { ids } = await proposer.propose({
        kind: "separate-contents",
        id,
        groups: leaving,
        sizeBytes,
        ...defined({ digest }),
        timeMs,
      });
      this.separatedCount += ids.length;
      copies.add(ids);
      const paths = groups.slice(0, recordedPathsMax).map(([first]) => first?.path ?? rootPath);
      logger.info("separated files that may no longer share a cached copy", { id, ids, paths, outcomes });
    }
  }

  async #factsOf(id: FileVersionId, names: readonly ContentName[]): Promise<ScopeFacts> {
    const { leadership, sharing, proofs } = this.#deps;
    const files = names.filter(({ reference }) => typeof reference === "number");
    const first = files.find(({ reference }) => reference === parseFileVersionId(id).inodeId);
    const mount = first && leadership.mountById(first.mountId);
    // The newest file is the least likely to be archived.
    const sampled = (files.at(-1) ?? names.at(-1))?.describe();
    return {
      sample: sampled === undefined ? "unknown" : await proofs.sample({ ...sampled, ...parseFileVersionId(id) }),
      fileCount: files.length,
      isHashed: first !== undefined && mount !== undefined && isHubMount(mount) && sharing.isCommon(first),
    };
  }
}
