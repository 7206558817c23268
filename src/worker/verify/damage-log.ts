/** Records damaged blocks until the worker restarts: a disk that corrupted data once is likely to do so again. */

import type { BlockIndex } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";

const directoriesMax = 100;

type Damage = { count: number; path: string; block: BlockIndex };

export class DamageLog {
  readonly #byDirectory = new Map<string, Damage>();

  note({ directory, descriptor }: CachedFile, block: BlockIndex): void {
    const known = this.#byDirectory.get(directory.path);
    if (known === undefined && this.#byDirectory.size >= directoriesMax) return;
    this.#byDirectory.set(directory.path, { count: (known?.count ?? 0) + 1, path: descriptor.path, block });
  }

  /** One line per cache directory. */
  problems(): readonly string[] {
    return [...this.#byDirectory].map(
      ([directory, { count, path, block }]) =>
        `${directory}: ${count} damaged ${count === 1 ? "block" : "blocks"} since the start, the last of ${path} ` +
        `(block ${block}): dropped and fetched again; check the disk`,
    );
  }
}
