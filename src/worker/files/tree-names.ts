/**
 * Chooses the name under which a model is exported. Any writer can call a directory `models--org--name/snapshots/COMMIT`,
 * so with access control the masters say whose name counts, and only trusted paths share a tree. A model that cannot
 * have its name gets a local one, which no other path has.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { ReadyModel } from "../../base/models/catalogue.ts";
import { localName, repositoryName } from "../../base/models/model-roots.ts";
import type { Path } from "../../base/path.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { Tree } from "./core/state.ts";

/** `commit` is set for a snapshot of the Hub. `isLocal`: the model has no name of its own, and so gets no link. */
type ModelName = { readonly name: string; readonly commit?: string; readonly isLocal?: boolean };

const rememberedMax = 100_000;
const localPattern = /^_local\/[^/]+\/[0-9a-f]{32}$/;

export class TreeNames {
  readonly #hubRoot: Path;
  readonly #namings = new BoundedMap<Path, NonNullable<ReadyModel["naming"]>>({ entriesMax: rememberedMax });
  /** As of the masters' last answer. Before the first, each recovered tree has only its own path. */
  #hasTeams = false;

  constructor(hubRoot: Path) {
    this.#hubRoot = hubRoot;
  }

  note(models: readonly ReadyModel[]): readonly ReadyModel[] {
    for (const { path, naming } of models) {
      this.#hasTeams = naming !== undefined;
      if (naming !== undefined) this.#namings.set(path, naming);
    }
    return models;
  }

  of(path: Path): ModelName {
    const known = repositoryName(path, this.#hubRoot);
    if (known === undefined || `/${known.name}`.includes("/.")) return { name: this.localOf(path), isLocal: true };
    const isOnlyStated = known.commit !== undefined && (this.#namings.get(path) ?? "none") === "none";
    const isRefused = this.#hasTeams && (isOnlyStated || localPattern.test(known.name));
    return isRefused ? { ...known, name: this.localOf(path), isLocal: true } : known;
  }

  /** The names that its trees may have. A recovered tree keeps its name until the masters have judged its path. */
  allowed(path: Path): string[] {
    const stated = this.#namings.has(path) ? undefined : repositoryName(path, this.#hubRoot);
    return [(stated ?? this.of(path)).name, this.localOf(path)];
  }

  localOf(path: Path): string {
    // The digest is shorter than a commit, so that recovery does not take its directory for a tree.
    return `${localName(path, this.#hubRoot)}/${digestHex("sha256", path).slice(0, 32)}`;
  }

  mayUse({ roots }: Tree, path: Path): boolean {
    return !this.#hasTeams || roots.every((root) => root === path) || [path, ...roots].every(this.isTrusted);
  }

  /** Whether one of its paths has got it under an earlier release, or before access control was on. */
  isWrong(tree: Tree, path: Path): boolean {
    if (!this.#hasTeams) return false;
    return !this.mayUse(tree, path) || !this.allowed(path).includes(tree.record.name);
  }

  readonly isTrusted = (path: Path): boolean => this.#namings.get(path) === "trusted";
}
