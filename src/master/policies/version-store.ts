/**
 * Journals when model versions were published and became READY, so that a new leader resumes without repeating
 * notifications. A version directory has one entry for each of its contents, and a model that is overwritten in place one
 * for each commit.
 */

import { defined } from "../../base/defined.ts";
import type { Path } from "../../base/path.ts";
import { type EarlierCommits } from "../models/earlier-commits.ts";
import { StoredDocuments, type StoredDocumentsParts } from "./stored-documents.ts";

export type PublishedVersion = {
  readonly path: Path;
  readonly commit: string;
  /** Of a version directory. Absent if a release before 0.11.0 has published it. */
  readonly contents?: string;
  readonly publishedMs: number;
  /** When it reached all targets of its governing policy. */
  readonly readyMs?: number;
  /** The same for each policy with an owner. */
  readonly readyFor?: readonly { readonly policy: string; readonly timeMs: number }[];
};

type Identified = Pick<PublishedVersion, "path" | "commit" | "contents"> & { readonly series: Path };

type Series = {
  readonly path: Path;
  /** In the order in which they were published. */
  readonly versions: readonly PublishedVersion[];
  /** The files that the last published version requires of the next (uploads.ts). */
  readonly required?: readonly string[];
};

const seriesMaxDefault = 100_000;
/** Entries of deleted models that are removed at once when the store is full. */
const forgottenAtOnce = 1000;
/** Minimum interval between searches for them, which scan all entries. */
const searchMs = 60_000;
/** Per model; the oldest are dropped. */
const versionsMax = 200;
const requiredMax = 100;
const none: readonly PublishedVersion[] = [];

export function readyMsFor(version: PublishedVersion | undefined, policy: string): number | undefined {
  return version?.readyFor?.find((mark) => mark.policy === policy)?.timeMs;
}

export class VersionStore {
  readonly #stored: StoredDocuments<Series>;

  readonly #isThere: (path: Path) => boolean;
  readonly #earlier: Pick<EarlierCommits, "contentsOf">;
  #searchedMs = Number.NEGATIVE_INFINITY;

  constructor(
    parts: StoredDocumentsParts & {
      readonly isThere: (path: Path) => boolean;
      readonly earlier: Pick<EarlierCommits, "contentsOf">;
      readonly seriesMax?: number;
    },
  ) {
    this.#stored = new StoredDocuments(parts, "versions/", parts.seriesMax ?? seriesMaxDefault);
    this.#earlier = parts.earlier;
    this.#isThere = parts.isThere;
  }

  of(series: Path): readonly PublishedVersion[] {
    return this.#stored.get(series)?.versions ?? none;
  }

  requiredOf(series: Path): readonly string[] {
    return this.#stored.get(series)?.required ?? [];
  }

  find(series: Path, path: Path, commit: string): PublishedVersion | undefined {
    return this.of(series).find((version) => version.path === path && version.commit === commit);
  }

  /** Whether an entry is that of a version. Housekeeping in a version directory keeps its entry. */
  isEntryOf(entry: PublishedVersion, { series, path, commit, contents }: Identified): boolean {
    if (entry.path !== path || entry.commit === commit) return entry.path === path;
    if (path === series || contents === undefined) return false;
    return (entry.contents ?? this.#earlier.contentsOf(path, entry.commit)) === contents;
  }

  async published(series: Path, path: Path, commit: string, required: readonly string[] = []): Promise<void> {
    if (this.of(series).length === 0 && this.#stored.isFull) await this.#forgetGone();
    await this.#change(
      series,
      (versions) => {
        if (versions.some((version) => version.path === path && version.commit === commit)) return versions;
        const version = {
          path,
          commit,
          ...defined({ contents: path === series ? undefined : this.#earlier.contentsOf(path, commit) }),
        };
        const known = versions.find((each) => this.isEntryOf(each, { series, ...version }));
        if (known !== undefined) return versions.map((each) => (each === known ? { ...each, ...version } : each));
        return [...versions, { ...version, publishedMs: this.#stored.nowMs }];
      },
      required.slice(0, requiredMax),
    );
  }

  async ready(ready: Identified): Promise<void> {
    await this.#change(ready.series, (versions) =>
      versions.map((version) =>
        this.isEntryOf(version, ready) && version.readyMs === undefined
          ? { ...version, readyMs: this.#stored.nowMs }
          : version,
      ),
    );
  }

  /**
   * `ready` for a policy with an owner. To bound the document, it drops the marks of policies that no longer exist, and
   * those of this policy beyond its last `marksMax` versions.
   */
  async readyFor(
    ready: Identified,
    {
      policy,
      marksMax,
      exists,
    }: { readonly policy: string; readonly marksMax: number; readonly exists: (policy: string) => boolean },
  ): Promise<void> {
    await this.#change(ready.series, (versions) => {
      const target = versions.find((version) => this.isEntryOf(version, ready));
      if (target === undefined || readyMsFor(target, policy) !== undefined) return versions;
      const marked = versions.filter((version) => readyMsFor(version, policy) !== undefined);
      const outdated = new Set(marked.slice(0, Math.max(0, marked.length + 1 - marksMax)));
      return versions.map((version) => {
        const { readyFor: before = [], ...rest } = version;
        const readyFor = before.filter((mark) =>
          mark.policy === policy ? !outdated.has(version) : exists(mark.policy),
        );
        if (version === target) readyFor.push({ policy, timeMs: this.#stored.nowMs });
        return readyFor.length === 0 ? rest : { ...rest, readyFor };
      });
    });
  }

  async #forgetGone(): Promise<void> {
    if (Math.abs(this.#stored.nowMs - this.#searchedMs) < searchMs) return;
    this.#searchedMs = this.#stored.nowMs;
    const gone = this.#stored.all().filter((series) => !this.#isThere(series.path));
    for (const { path } of gone.slice(0, forgottenAtOnce)) await this.#stored.change(path, () => undefined);
  }

  async #change(
    series: Path,
    step: (versions: readonly PublishedVersion[]) => readonly PublishedVersion[],
    required?: readonly string[],
  ): Promise<void> {
    await this.#stored.change(series, (now) => {
      const versions = step(now?.versions ?? []).slice(-versionsMax);
      const isSame = versions.length === now?.versions.length && versions.every((each, i) => each === now.versions[i]);
      return isSame ? now : { ...now, path: series, versions, ...defined({ required }) };
    });
  }
}
