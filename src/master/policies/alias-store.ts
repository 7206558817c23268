/**
 * The names of name-store.ts as aliases, for those that resolve and retain them. `main` is among them while a policy
 * drives it. A switch is one journaled command, so all masters and gateways switch at the same journal entry.
 */

import { HeadpondError } from "../../base/errors.ts";
import {
  type Alias,
  type ModelVersion,
  mainName,
  mayHaveAlias,
  movedPath,
  splitAlias,
} from "../../base/models/aliases.ts";
import { isRejectedIn } from "../../base/models/version-identity.ts";
import { isWithin, joinPath, type Path, pathNames, rootPath } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { accept, mayHaveRejected } from "../rollout/commands.ts";
import type { HomeMirror } from "./home-mirror.ts";
import { aliasOf, NameStore, type NameStoreParts } from "./name-store.ts";

/** A path that goes through an alias. */
export type Followed = {
  readonly alias: Alias;
  /** The resolved path. */
  readonly path: Path;
};

/** Derived from the names at one `revision`. */
type Derived = {
  revision: number;
  tag?: string | undefined;
  byTarget?: ReadonlyMap<Path, readonly Alias[]> | undefined;
};

export class AliasStore {
  readonly names: NameStore;
  readonly #home: Pick<HomeMirror, "covers">;
  readonly #state: () => Derived;

  constructor(parts: NameStoreParts, home: Pick<HomeMirror, "covers">) {
    this.#state = parts.terms.local(() => ({ revision: -1 }));
    this.#home = home;
    this.names = new NameStore(parts);
  }

  /** A digest of all aliases and rejections, equal on every leader. */
  get tag(): string {
    const derived = this.#derived();
    derived.tag ??= digestHex(
      "sha1",
      JSON.stringify([this.all().map(({ path, version, target }) => [path, version, target]), this.rejected()]),
    );
    return derived.tag;
  }

  /** All aliases by their target. Only the leader sees every change, so other masters must pass `isFresh`. */
  byTarget(isFresh: boolean): ReadonlyMap<Path, readonly Alias[]> {
    const group = () => Map.groupBy(this.all(), ({ target }) => target.path);
    if (isFresh) return group();
    const derived = this.#derived();
    derived.byTarget ??= group();
    return derived.byTarget;
  }

  get(path: Path): Alias | undefined {
    const state = this.names.find(path);
    return state && aliasOf(state);
  }

  all(): Alias[] {
    return this.names.all().flatMap((state) => aliasOf(state) ?? []);
  }

  /** The aliases of one model. */
  of(series: Path): Alias[] {
    return this.names.of(series).flatMap((state) => aliasOf(state) ?? []);
  }

  /**
   * Of all models. An alias that pointed into another model rejects nothing there. Only a version that was overwritten in
   * place has its commit.
   */
  rejected(): ModelVersion[] {
    return this.names
      .all()
      .flatMap(({ series, rejected }) =>
        rejected
          .filter(({ path }) => isWithin(path, series))
          .map(({ path, commit = "", isChange }) =>
            path === series || isChange === true ? { path, commit } : { path },
          ),
      );
  }

  isRejected(series: Path, version: ModelVersion): boolean {
    return this.names
      .of(series)
      .some((state) => isRejectedIn(state.rejected, version, series) || mayHaveRejected(state, version));
  }

  /** Lifts the rejection of a version under every name of its model. */
  async accept(series: Path, version: ModelVersion): Promise<void> {
    for (const name of this.names.of(series)) await this.names.change(name, (now) => accept(now, version));
  }

  /** What `main` means while its directory has contents that were rolled back, and an alias has stayed on earlier ones. */
  substituteForMain(series: Path): Alias | undefined {
    const isInPlace = (version: ModelVersion | undefined): boolean => version?.path === series;
    const names = this.names
      .of(series)
      .filter(({ serving, rejected }) =>
        rejected.some((each) => each.path === serving?.path && (isInPlace(each) || each.isChange === true)),
      );
    const state = names.find(({ serving }) => serving && !this.isRejected(series, serving)) ?? names[0];
    return state && aliasOf({ ...state, name: mainName });
  }

  /** Undefined if the path contains no alias. */
  follow(path: Path): Followed | undefined {
    if (!mayHaveAlias(path)) return undefined;
    let at: Path = rootPath;
    for (const name of pathNames(path)) {
      at = joinPath(at, name);
      if (name.lastIndexOf("@") < 1) continue;
      const alias =
        this.get(at) ?? (name.endsWith(`@${mainName}`) ? this.substituteForMain(splitAlias(at).series) : undefined);
      if (alias !== undefined) return { alias, path: movedPath(path, at, alias.target.path) };
    }
    return undefined;
  }

  /** The version with this commit that an alias points to or once pointed to. */
  withCommit(series: Path, revision: string): ModelVersion | undefined {
    for (const { target, history } of this.of(series)) {
      const known = [target, ...history.map(({ to }) => to)].find(({ commit }) => commit === revision);
      if (known !== undefined) return known;
    }
    return undefined;
  }

  /** No alias changes while `work` runs. */
  whileUnchanged<Result>(work: () => Promise<Result>): Promise<Result> {
    return this.names.whileUnchanged(work);
  }

  /** Whether this site's home sets the alias. One from before the cluster became a site stays its own. */
  isManaged(path: Path): boolean {
    if (!this.#home.covers(splitAlias(path).series)) return false;
    const alias = this.get(path);
    return alias === undefined || alias.isFromHome === true;
  }

  /** Throws `denied` if `isManaged`. */
  requireOwn(path: Path): void {
    if (!this.isManaged(path)) return;
    const remedy = "change it there, and every site follows. This site can only pause it or roll it back";
    throw new HeadpondError("denied", `${path} is managed by this site's home: ${remedy}`);
  }

  #derived(): Derived {
    const derived = this.#state();
    const { revision } = this.names;
    return derived.revision === revision
      ? derived
      : Object.assign(derived, { revision, tag: undefined, byTarget: undefined });
  }
}

export function absent(path: Path): HeadpondError {
  return new HeadpondError("not-found", `there is no alias ${path}: see headpond alias ls`);
}
