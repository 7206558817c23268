/**
 * Tracks whether the content ids of each tree are still those of its version (io/hash/ids-digest.ts). Other ids matter
 * only once the cache has them, so a comparison lasts until the cache gains a file. While the masters do not answer, a
 * tree counts as it did.
 */

import { idsDigest } from "../../io/hash/ids-digest.ts";
import type { Tree } from "./core/state.ts";
import type { TreeRecord } from "./model-tree.ts";

/** `generation`: at the time of the request. `idsDigest`: of the whole version, if the masters have stated it. */
export type Asked = { readonly generation: number; readonly idsDigest?: string | undefined };

export class FileLists {
  /** Increment it when a version may have become READY under other ids. */
  generation = 0;
  readonly #compared = new WeakMap<TreeRecord, Asked & { readonly isRight: boolean }>();

  /** Whether the tree needs no new list, now or in view of an answer of the masters. */
  isConfirmed({ record }: Tree, asked?: Asked): boolean {
    const last = this.#compared.getOrInsertComputed(record, () => {
      return { generation: 0, idsDigest: idsDigest(record.files.map(([, id]) => id)), isRight: true };
    });
    if (asked?.idsDigest === undefined) return last.isRight && last.generation === this.generation;
    const isSame = asked.idsDigest === last.idsDigest;
    this.#compared.set(record, { ...last, generation: isSame ? asked.generation : -1 });
    return last.isRight && isSame;
  }

  isOutdated({ record }: Tree): boolean {
    return this.#compared.get(record)?.isRight === false;
  }

  /** `files`: the masters' list, which is empty if they gave none. */
  compare(record: TreeRecord, files: TreeRecord["files"], asked: Asked): void {
    if (files.length === 0) return;
    const ids = new Map(files);
    this.#compared.set(record, {
      generation: asked.generation,
      idsDigest: asked.idsDigest ?? idsDigest([...ids.values()]),
      isRight: record.files.every(([name, id]) => (ids.get(name) ?? id) === id),
    });
  }
}
