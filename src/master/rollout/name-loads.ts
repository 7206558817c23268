/** Finds, in the decisions about its model, which files a name's next version needs on which workers. */

import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { WorkerId } from "../../base/ids.ts";
import { type ModelVersion } from "../../base/models/aliases.ts";
import { type Area, areasOf, type PlacedWorker } from "../../base/models/placement.ts";
import { homeOwner } from "../../base/models/policies.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import { isSameVersion, withoutContents } from "../../base/models/version-identity.ts";
import type { Path } from "../../base/path.ts";
import { subsetOf } from "../models/subsets.ts";
import type { Decision } from "./decisions.ts";
import type { RolloutFacts } from "./facts.ts";
import { type Name, type NameState, type Next, nameOfPolicy } from "./state.ts";
import { type Version, wantedFiles } from "./versions.ts";

/** A version as one policy sees it. */
export type View = { readonly decision: Decision; readonly version: Version };

export type NameLoad = View & {
  readonly files: readonly FileDescriptor[];
  readonly selection: FileSelection | undefined;
  readonly areas: readonly Area[];
};

export class NameLoads {
  readonly decisions: readonly Decision[];
  readonly facts: RolloutFacts;
  readonly #foreign: readonly Decision[];
  readonly #bySeries: ReadonlyMap<Path, readonly Decision[]>;
  #byPath: ReadonlyMap<Path, readonly View[]> | undefined;
  #workers: readonly PlacedWorker[] | undefined;

  /** `foreign`: those of other models, into which a name points. */
  constructor(decisions: readonly Decision[], facts: RolloutFacts, foreign: readonly Decision[] = []) {
    this.decisions = decisions;
    this.#foreign = foreign;
    this.facts = facts;
    this.#bySeries = Map.groupBy(decisions, ({ series }) => series);
  }

  ofModel(series: Path): readonly Decision[] {
    return this.#bySeries.get(series) ?? [];
  }

  /** The decisions of the policies that drive a name. */
  driving({ series, name }: Name): Decision[] {
    return this.ofModel(series).filter(({ governing }) => governing && nameOfPolicy(governing.rule.policy) === name);
  }

  /** The version may belong to another model than `series`. */
  views(wanted: ModelVersion, series: Path): View[] {
    this.#byPath ??= Map.groupBy(
      [...this.decisions, ...this.#foreign].flatMap((decision) =>
        decision.versions.map((version) => ({ decision, version })),
      ),
      ({ version }) => version.path,
    );
    const isPresent = wanted.path !== series && wanted.contents === undefined;
    return (this.#byPath.get(wanted.path) ?? []).filter(
      ({ version }) => isSameVersion(version, wanted, series) && (version.isCurrent || !isPresent),
    );
  }

  /** What the directory of a version has now. A commit of a model that is overwritten in place stays itself. */
  presentOf(version: ModelVersion, series: Path): Version | undefined {
    return this.views(withoutContents(version), series)[0]?.version;
  }

  /** Undefined if the policy loads nothing. */
  areasOf({ governing }: Decision): Area[] | undefined {
    this.#workers ??= this.facts.workers();
    return governing?.rule.spread && areasOf(governing.rule.spread, this.#workers);
  }

  /** Whether a worker has the version, or one of the selections that are in use of it or of `like`. */
  isCached(wanted: ModelVersion, series: Path, like = wanted): boolean {
    const { facts } = this;
    return this.views(wanted, series).some(({ version }) =>
      [version, ...facts.selectionsOf(like.path).map((each) => subsetOf(version, each))].some(
        (files) => !(files instanceof HeadpondError) && facts.readyOn(files).length > 0,
      ),
    );
  }

  ofPolicy(view: View, placing = view.decision): NameLoad[] {
    const areas = this.areasOf(placing);
    const selection = selectionOf(view);
    return areas === undefined ? [] : [{ ...view, files: wantedFiles(view.version), selection, areas }];
  }

  /**
   * A policy's rollout goes to the placements of the policies that drive the name. Any other also goes to that of the
   * governing policy, or else to the workers that have the served version, each with the selections that it has of it.
   */
  of(state: NameState, { to, kind }: Next): NameLoad[] {
    const { facts } = this;
    const { series, serving } = state;
    const views = this.views(to, series);
    const driving = this.driving(state);
    if (kind === "policy") return views.flatMap((view) => (driving.includes(view.decision) ? this.ofPolicy(view) : []));
    const ownerOf = ({ decision }: View): string | undefined => decision.governing?.rule.policy.owner;
    const owners = views.flatMap((view) => {
      // A site's copy of home's policy names no alias.
      if (kind === "home" && ownerOf(view) === homeOwner)
        return this.ofPolicy(view).filter(({ areas }) => areas.length > 0);
      return ownerOf(view) !== undefined && driving.includes(view.decision) ? this.ofPolicy(view) : [];
    });
    const next = views.find((view) => ownerOf(view) === undefined);
    const present = serving && this.views(serving, series).find((view) => ownerOf(view) === undefined);
    if (next === undefined) return owners;
    const governed = this.ofPolicy(next, present?.decision);
    if (present === undefined || governed.length + owners.length > 0) return [...governed, ...owners];
    const usual = {
      ...next,
      files: wantedFiles(next.version),
      selection: selectionOf(next),
    };
    const on = (workers: readonly WorkerId[], wanted: Omit<NameLoad, "areas">): NameLoad[] =>
      workers.length === 0
        ? []
        : [{ ...wanted, areas: [{ name: "", workers: new Set(workers), copies: workers.length }] }];
    const whole = facts.readyOn(present.version);
    const selected = facts.selectionsOf(present.version.path).flatMap((each) => {
      const before = subsetOf(present.version, each);
      const after = subsetOf(next.version, each);
      if (before instanceof HeadpondError) return [];
      const workers = facts.readyOn(before).filter((id) => !whole.includes(id));
      return on(workers, after instanceof HeadpondError ? usual : { ...usual, files: after.files, selection: each });
    });
    return [...on(whole, usual), ...selected];
  }
}

function selectionOf({ decision, version }: View): FileSelection | undefined {
  return decision.governing?.rule.policy.selection ?? version.selection;
}
