/**
 * Journals the versions whose deletion has begun. If the store refuses one half way, its directory may have no weights
 * left, and only this record tells it from a directory that never was a model, such as a trainer's logs.
 */

import type { InodeId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";

const deletionsMax = 10_000;

export class BegunDeletions {
  readonly #stored: StoredDocuments<{ readonly path: Path; readonly inodeId: InodeId }>;
  readonly #namespace: Pick<Namespace, "find">;

  constructor(parts: StoredDocumentsParts, namespace: Pick<Namespace, "find">) {
    this.#stored = new StoredDocuments(parts, "pruning/", deletionsMax);
    this.#namespace = namespace;
  }

  /** False for another directory that has taken the name since. */
  has(path: Path): boolean {
    const record = this.#stored.get(path);
    return record !== undefined && record.inodeId === this.#namespace.find(path)?.inodeId;
  }

  async add(path: Path): Promise<void> {
    const inodeId = this.#namespace.find(path)?.inodeId;
    if (inodeId === undefined || this.has(path)) return;
    await this.#stored.change(path, () => ({ path, inodeId }));
  }

  async remove(path: Path): Promise<void> {
    await this.#stored.change(path, () => undefined);
  }

  /** Also drops the records of deletions that another leader or a user has finished. */
  async removeFinished(): Promise<void> {
    for (const { path } of this.#stored.all()) if (!this.has(path)) await this.remove(path);
  }
}
