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
import { type FilesOf, rejectionOfFiles, withoutWeights } from "../rollout/rejected-files.ts";
import { type NameState, pathOf } from "../rollout/state.ts";
import type { HomeMirror } from "./home-mirror.ts";
import { aliasOf, NameStore, type NameStoreParts, type StoredName } from "./name-store.ts";

/** A path that goes through an alias. */
export type Followed = {
  readonly alias: Alias;
  /** The resolved path. */
  readonly path: Path;
};

const changesMax = 256;

export class AliasStore {
  readonly names: NameStore;
  readonly #home: Pick<HomeMirror, "covers">;
  readonly #filesOf: FilesOf;
  #tag = 0n;
  /** By name. */
  readonly #rejecting = new Map<Path, ModelVersion[]>();
  /** The latest changes, oldest first, each with the tag before it. */
  readonly #changes: { readonly tag: string; readonly paths: readonly Path[] }[] = [];

  constructor(parts: NameStoreParts, home: Pick<HomeMirror, "covers">) {
    this.#home = home;
    this.#filesOf = parts.filesOf;
    this.names = new NameStore(parts);
    this.names.onChange((before, after) => {
      const difference = digestOf(before) ^ digestOf(after);
      if (difference === 0n) return;
      if (before !== undefined) this.#rejecting.delete(pathOf(before));
      if (after !== undefined && after.rejected.length > 0) this.#rejecting.set(pathOf(after), rejectionsOf(after));
      const [was, is] = [before, after].map((state) => JSON.stringify(state ? rejectionsOf(state) : []));
      const paths = [(after ?? before)?.series ?? rootPath, ...(was === is ? [] : [rootPath])];
      if (this.#changes.push({ tag: this.#tag.toString(16), paths }) > changesMax) this.#changes.shift();
      this.#tag ^= difference;
    });
  }

  /** A digest of all aliases and rejections, equal on every leader. */
  get tag(): string {
    this.names.refresh();
    return this.#tag.toString(16);
  }

  /** The models whose aliases have changed since `tag`, and the root if rejections have. Undefined if that is not known. */
  changedSince(tag: string): Path[] | undefined {
    if (tag === this.tag) return [];
    const first = this.#changes.findLastIndex((change) => change.tag === tag);
    return first < 0 ? undefined : [...new Set(this.#changes.slice(first).flatMap(({ paths }) => paths))];
  }

  /** The aliases that lead to this directory. */
  leadingTo(path: Path): Alias[] {
    return this.above(path).filter(({ target }) => target.path === path);
  }

  /** Those that may lead to the path, or to a directory that contains it. */
  above(path: Path): Alias[] {
    return this.names.index.above(path).flatMap((state) => aliasOf(state) ?? []);
  }

  /** Those that may concern the path or anything below it, also of other models. */
  near(path: Path): Alias[] {
    return this.names.index.near(path).flatMap((state) => aliasOf(state) ?? []);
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
    this.names.refresh();
    return [...this.#rejecting.keys()].sort().flatMap((path) => this.#rejecting.get(path) ?? []);
  }

  isRejected(series: Path, version: ModelVersion): boolean {
    const names = this.names.of(series).filter(({ rejected }) => rejected.length > 0);
    if (names.some((state) => isRejectedIn(state.rejected, version, series) || mayHaveRejected(state, version)))
      return true;
    const files = names.length === 0 ? undefined : this.#filesOf(version);
    return names.some((state) => files && rejectionOfFiles(state, { ...version, ...files }, this.#filesOf));
  }

  /** Lifts the rejection of a version under every name of its model. */
  async accept(series: Path, version: ModelVersion): Promise<void> {
    for (const name of this.names.of(series)) await this.names.change(name, (now) => this.accepted(now, version));
  }

  /** The step of `accept` for one name. */
  accepted(state: NameState, version: ModelVersion): NameState {
    const files = state.rejected.length === 0 ? undefined : this.#filesOf(version);
    return accept(files === undefined ? state : withoutWeights(state, files, this.#filesOf), version);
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

  /** Throws `denied` if every alias of this name in these directories would be `isManaged`. */
  requireOwnIn(directories: readonly Path[], name: string): void {
    const isOwn = (state: StoredName): boolean =>
      state.name === name && state.serving !== undefined && state.isFromHome !== true;
    if (directories.some((path) => !this.#home.covers(path) || this.names.index.near(path).some(isOwn))) return;
    const remedy = "leave out --alias, or set this policy at home";
    throw new HeadpondError("denied", `this site's home sets the aliases in ${directories[0]}: ${remedy}`);
  }
}

export function absent(path: Path): HeadpondError {
  return new HeadpondError("not-found", `there is no alias ${path}: see headpond alias ls`);
}

function rejectionsOf({ series, rejected }: NameState): ModelVersion[] {
  return rejected
    .filter(({ path }) => isWithin(path, series))
    .map(({ path, commit = "", isChange }) => (path === series || isChange === true ? { path, commit } : { path }));
}

function digestOf(state: StoredName | undefined): bigint {
  if (state === undefined) return 0n;
  const [alias, rejected] = [aliasOf(state), rejectionsOf(state)];
  if (alias === undefined && rejected.length === 0) return 0n;
  return BigInt(`0x${digestHex("sha1", JSON.stringify([pathOf(state), alias?.version, alias?.target, rejected]))}`);
}
