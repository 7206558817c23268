/** Finds out whether programs have the files of an exported tree open, or have linked them elsewhere. */

import type { FileVersionId } from "../../base/ids.ts";
import type { ShownModel } from "../../base/models/model-status.ts";
import type { Clock } from "../../io/clock.ts";
import type { Links } from "../../io/disk/links.ts";
import { watchedLinks } from "../../io/disk/watched-disk.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Tree } from "./export-checks.ts";

export type TreeUseDependencies = {
  readonly cache: BlockCache;
  readonly links: Links;
  readonly clock: Clock;
  readonly limits: { readonly replacedKeptMs: number };
};

type Trees = {
  readonly treesOf: (id: FileVersionId) => Iterable<Tree>;
  /** The use of a tree has changed. */
  readonly onChange: () => void;
};

export class TreeUse {
  readonly #deps: TreeUseDependencies & Trees;

  constructor(dependencies: TreeUseDependencies & Trees) {
    this.#deps = dependencies;
  }

  /** Whether the tree is in use, or was replaced only recently. */
  isHeld({ use, replacedMs }: Tree): boolean {
    if (use !== undefined) return true;
    const { clock, limits } = this.#deps;
    return replacedMs !== undefined && clock.monotonicMs() - replacedMs < limits.replacedKeptMs;
  }

  /** Updates `tree.use`. */
  async check(tree: Tree): Promise<void> {
    const { cache, clock } = this.#deps;
    let use: ShownModel["inUse"];
    for (const [name, id] of tree.record.files) {
      const file = tree.held.get(id);
      if (file?.hasDataFile !== true) continue;
      // The link outlives a data file that has vanished.
      use = file.isGone
        ? await this.#useAt(tree.drive.directory, `${tree.drive.trees.pathOf(tree.record)}/${name}`)
        : await file.background.paused(() => this.#useOf(file, tree));
      if (use !== undefined) break;
    }
    const before = tree.use;
    tree.use = use;
    if (use === undefined) tree.isUnwanted = false;
    if (tree.use === "open") {
      const nowMs = clock.monotonicMs();
      for (const [, id] of tree.record.files) {
        const file = cache.get(id);
        if (file !== undefined) file.lastAccessMs = nowMs;
      }
    }
    if (before !== tree.use) this.#deps.onChange();
  }

  async #useOf(file: CachedFile, { state, use }: Tree): Promise<ShownModel["inUse"]> {
    if (await this.isLinkedElsewhere(file)) return "linked";
    if (file.isOpen) return "open";
    await file.closeHandles().catch(() => {});
    // A verification pass has it open, which hides other programs but must not prevent its eviction.
    const isHidden = (): boolean => file.hasOpenHandles && state !== "offered";
    if (!isHidden()) {
      const found = await this.#useAt(file.directory, file.dataPath);
      // The pass runs beside this check, and may have opened the file meanwhile.
      if (found === undefined || !isHidden()) return found;
    }
    return use === "open" ? use : undefined;
  }

  async #useAt({ watchdog }: CacheDirectory, path: string): Promise<ShownModel["inUse"]> {
    const isOpen = await watchdog.watch("other", () => this.#deps.links.isOpen(path)).catch(() => undefined);
    return isOpen === true ? "open" : undefined;
  }

  async isLinkedElsewhere(file: CachedFile): Promise<boolean> {
    if (!file.hasDataFile) return false;
    const links = watchedLinks(this.#deps.links, file.directory.watchdog.watch);
    const names = (await links.lstat(file.dataPath).catch(() => undefined))?.names ?? 1;
    const ours = [...this.#deps.treesOf(file.id)].reduce(
      (sum, { record }) => sum + record.files.filter(([, id]) => id === file.id).length,
      1,
    );
    return names > ours;
  }
}
