/** The writes that have begun and not yet ended, decoded in memory beside their rows (docs/internals/writes.md). */

import type { FileVersionId, MountId } from "../base/ids.ts";
import type { Path } from "../base/path.ts";
import { stagedWritePrefix, textKey } from "./keys.ts";
import type { RowTable } from "./row-table.ts";

export type StagedWrite = {
  /** Workers cache the content under this id, before and after the commit. Its inode id names no inode. */
  readonly id: FileVersionId;
  readonly path: Path;
  readonly mountId: MountId;
  readonly key: string;
  /** Names the staged object in the under store; absent for `workers://`. */
  readonly handle?: string;
  /**
   * `open`: it can be committed or aborted. `publishing`: an intent decides its outcome. `aborted`: it can never take
   * effect, and the leader has yet to free its replicas and its staged object.
   */
  readonly state: "open" | "publishing" | "aborted";
};

export const stagedWritesMax = 100_000;

export class StagedWrites {
  readonly #rows: RowTable;
  readonly #writes = new Map<FileVersionId, StagedWrite>();

  constructor(rows: RowTable) {
    this.#rows = rows;
    for (const { value } of rows.list(stagedWritePrefix, Number.POSITIVE_INFINITY)) {
      const write = JSON.parse(value.toString("utf8")) as StagedWrite;
      this.#writes.set(write.id, write);
    }
  }

  get size(): number {
    return this.#writes.size;
  }

  get(id: FileVersionId): StagedWrite | undefined {
    return this.#writes.get(id);
  }

  /** In no defined order. */
  all(): StagedWrite[] {
    return [...this.#writes.values()];
  }

  set(write: StagedWrite): void {
    this.#writes.set(write.id, write);
    this.#rows.set(textKey(stagedWritePrefix, write.id), Buffer.from(JSON.stringify(write)));
  }

  delete(id: FileVersionId): void {
    if (this.#writes.delete(id)) this.#rows.set(textKey(stagedWritePrefix, id), undefined);
  }

  abort(id: FileVersionId): void {
    const write = this.#writes.get(id);
    if (write !== undefined) this.set({ ...write, state: "aborted" });
  }
}
