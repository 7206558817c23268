/**
 * Tracks whether the content ids of each tree are still those of its version. They change when the leader separates the
 * files of different teams, and the former ones may be wrong. While the masters do not answer, a tree counts as it did.
 */

import type { Tree } from "./core/state.ts";
import type { TreeRecord } from "./model-tree.ts";

export class FileLists {
  /** Names the cluster's last separation. Undefined if it has had none. */
  tag: string | undefined;
  readonly #compared = new WeakMap<TreeRecord, { readonly tag: string | undefined; readonly isRight: boolean }>();

  isConfirmed({ record }: Tree): boolean {
    const { tag, isRight = true } = this.#compared.get(record) ?? {};
    return isRight && tag === this.tag;
  }

  isOutdated({ record }: Tree): boolean {
    return this.#compared.get(record)?.isRight === false;
  }

  /** `files`: the masters' answer to a request that began under `tag`. */
  compare(record: TreeRecord, files: TreeRecord["files"], tag: string | undefined): void {
    const ids = new Map(files);
    if (ids.size > 0)
      this.#compared.set(record, { tag, isRight: record.files.every(([name, id]) => (ids.get(name) ?? id) === id) });
  }
}
