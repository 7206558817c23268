/**
 * Finds the versions of one model that a version in use needs, in whatever model that is: through a symbolic link, or as
 * the base of an adapter. It asks only models whose users may read that model, so another team's store cannot stop it.
 */

import type { VersionNeed } from "../../base/models/pruning.ts";
import { isVersionName } from "../../base/models/version-names.ts";
import { baseName, isWithin, joinPath, type Path, parentPath, pathNames, rootPath } from "../../base/path.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { ModelFinder } from "../models/model-finder.ts";
import type { Model } from "../models/unit-scan.ts";
import type { VersionDirectories } from "../models/version-directories.ts";
import { sharingOf } from "../state/mount-options.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { AdapterBases } from "./adapter-bases.ts";
import { CommonReaders } from "./common-readers.ts";
import type { VersionLinks } from "./version-links.ts";
import type { VersionNeeds } from "./version-needs.ts";

const examinedAtOnce = 16;
/** For a model that may be another team's. */
const otherTeamWaitMs = 5000;

export type VersionDependentsDependencies = {
  readonly needs: Pick<VersionNeeds, "usedPaths">;
  readonly links: Pick<VersionLinks, "passedBy">;
  readonly bases: AdapterBases;
  readonly namespace: Pick<Namespace, "policy" | "mountOf">;
  readonly clock: Clock;
  readonly finder: Pick<ModelFinder, "holdingEach" | "select">;
  readonly versionDirectories: Pick<VersionDirectories, "main">;
  readonly slices: Pick<TimeSlices, "pauseIfDue">;
};

/** Lives for one request. */
export class VersionDependents {
  readonly #deps: VersionDependentsDependencies;
  readonly #series: Path;
  readonly #signal: AbortSignal;
  readonly #readers: CommonReaders;
  readonly #asked = new Set<Path>();
  readonly #examined = new Set<Path>();
  readonly #needs = new Map<Path, VersionNeed>();

  constructor(series: Path, signal: AbortSignal, dependencies: VersionDependentsDependencies) {
    this.#deps = dependencies;
    this.#series = series;
    this.#signal = signal;
    const { namespace } = dependencies;
    const isTrusted = sharingOf(namespace.mountOf(series)?.options ?? {}) === "trusted";
    this.#readers = new CommonReaders(series, namespace.policy, isTrusted);
  }

  needOf(version: Path): VersionNeed | undefined {
    return this.#needs.get(version);
  }

  /** `kept`: the versions of the model that stay because they are its newest. */
  async search(kept: readonly Model[]): Promise<void> {
    const { finder, versionDirectories, slices } = this.#deps;
    const onlyMain = async (series: Path): Promise<string[]> =>
      this.#readers.with(series) === "none" ? [] : [(await versionDirectories.main(series)) ?? []].flat().map(baseName);
    const served: Model[] = [];
    for (const model of await finder.select(rootPath, onlyMain, this.#signal)) {
      const { path, files } = model;
      const isMain =
        !isVersionName(baseName(path)) || (await versionDirectories.main(parentPath(path) ?? path)) === path;
      if (isMain || files.some(({ pinned }) => pinned)) served.push(model);
      await slices.pauseIfDue();
    }
    await this.#examine([...kept, ...served]);
    await this.update();
  }

  /** Adds the versions that have come into use since the last call. */
  update(): Promise<void> {
    return this.#examineAt(this.#deps.needs.usedPaths());
  }

  async #examineAt(paths: Iterable<Path>): Promise<void> {
    const added = [...paths].filter((path) => !this.#asked.has(path));
    for (const path of added) this.#asked.add(path);
    if (added.length > 0) await this.#examine(await this.#deps.finder.holdingEach(added));
  }

  async #examine(models: readonly Model[]): Promise<void> {
    const { links, bases, slices, clock } = this.#deps;
    const needed: Path[] = [];
    const examineOne = async (model: Model): Promise<void> => {
      if (this.#examined.has(model.path)) return;
      this.#examined.add(model.path);
      const readers = this.#readers.with(model.path);
      if (readers === "some") await ask(model);
      if (readers !== "unknown") return;
      using wait = timeoutSignal(clock, otherTeamWaitMs, { signal: this.#signal });
      await untilAborted(ask(model), wait.signal).catch(() => this.#signal.throwIfAborted());
    };
    const ask = async (model: Model): Promise<void> => {
      // The caller may have no right to see names outside the model.
      const user = isWithin(model.path, this.#series) ? baseName(model.path) : "a version of another model";
      const note = (version: Path, detail: string): void => {
        if (version !== model.path && !this.#needs.has(version)) this.#needs.set(version, { kind: "alias", detail });
      };
      for (const name of await links.passedBy(model, this.#series, this.#signal))
        note(joinPath(this.#series, name), `${user}, which is in use, has a symbolic link into it`);
      for (const base of await bases.of(model, this.#series, this.#signal)) {
        const name = isWithin(base, this.#series) ? pathNames(base)[pathNames(this.#series).length] : undefined;
        if (name !== undefined) note(joinPath(this.#series, name), `${user}, which is in use, is an adapter of it`);
        needed.push(base);
      }
    };
    for (let i = 0; i < models.length; i += examinedAtOnce) {
      await Promise.all(models.slice(i, i + examinedAtOnce).map(examineOne));
      await slices.pauseIfDue();
    }
    // A base may be an adapter or have links itself.
    await this.#examineAt(needed);
  }
}
