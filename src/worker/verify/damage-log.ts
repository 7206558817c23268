/** Records damaged blocks and lost files until the worker restarts: what destroyed data once is likely to do so again. */

import type { BlockIndex } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";

const directoriesMax = 100;

type Damage = { count: number; path: string; block: BlockIndex };

export class DamageLog {
  readonly #byDirectory = new Map<string, Damage>();
  readonly #lostByDirectory = new Map<string, Omit<Damage, "block">>();

  note({ directory, descriptor }: CachedFile, block: BlockIndex): void {
    const known = this.#byDirectory.get(directory.path);
    if (known === undefined && this.#byDirectory.size >= directoriesMax) return;
    this.#byDirectory.set(directory.path, { count: (known?.count ?? 0) + 1, path: descriptor.path, block });
  }

  noteLost({ directory, descriptor }: CachedFile): void {
    const count = (this.#lostByDirectory.get(directory.path)?.count ?? 0) + 1;
    this.#lostByDirectory.set(directory.path, { count, path: descriptor.path });
  }

  /** Per cache directory, one line for damaged blocks and one for lost files. */
  problems(): readonly string[] {
    const lost = [...this.#lostByDirectory].map(
      ([directory, { count, path }]) =>
        `${directory}: ${count} cached ${count === 1 ? "file has" : "files have"} vanished or become inaccessible since ` +
        `the start, the last ${path}: keep clean-up jobs out of this directory, and use headpond free`,
    );
    const damaged = [...this.#byDirectory].map(
      ([directory, { count, path, block }]) =>
        `${directory}: ${count} damaged ${count === 1 ? "block" : "blocks"} since the start, the last of ${path} ` +
        `(block ${block}): check the disk`,
    );
    return [...damaged, ...lost];
  }
}
