/** The fills in progress, by file and block. A fast load has thousands, and asks for those of one file in every report. */

import type { FileVersionId } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fill } from "./fill.ts";

type FileKey = Pick<CachedFile, "id" | "isPassThrough">;

export class RunningFills {
  readonly #cached = new Map<FileVersionId, Map<number, Fill>>();
  readonly #passThrough = new Map<FileVersionId, Map<number, Fill>>();

  /** The fill may belong to an earlier cache entry of the same version. */
  get(file: FileKey, block: number): Fill | undefined {
    return this.#filesLike(file).get(file.id)?.get(block);
  }

  of(file: CachedFile): Fill[] {
    return [...(this.#filesLike(file).get(file.id)?.values() ?? [])].filter((fill) => fill.file === file);
  }

  all(): Fill[] {
    return [...this.#cached.values(), ...this.#passThrough.values()].flatMap((blocks) => [...blocks.values()]);
  }

  /** Replaces the block's earlier fill. */
  add(fill: Fill): void {
    this.#filesLike(fill.file)
      .getOrInsertComputed(fill.file.id, () => new Map())
      .set(fill.block, fill);
  }

  /** Does nothing if the fill has been replaced. */
  delete(fill: Fill): void {
    const files = this.#filesLike(fill.file);
    const blocks = files.get(fill.file.id);
    if (blocks?.get(fill.block) !== fill) return;
    blocks.delete(fill.block);
    if (blocks.size === 0) files.delete(fill.file.id);
  }

  #filesLike({ isPassThrough }: FileKey): Map<FileVersionId, Map<number, Fill>> {
    return isPassThrough ? this.#passThrough : this.#cached;
  }
}
