/** Journals the Kubernetes controller's records. No rollout depends on them, so they need no feature level. */

import { recordLimits, type WorkloadRecord, type WorkloadRecordChanges } from "../../base/models/workload-record.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";

export class WorkloadRecords {
  readonly #stored: StoredDocuments<WorkloadRecord>;

  constructor(parts: StoredDocumentsParts) {
    this.#stored = new StoredDocuments(parts, "workload-record/", recordLimits.recordsMax);
  }

  all(): WorkloadRecord[] {
    return this.#stored.all();
  }

  /** Idempotent. Resolves when the journal has all changes. */
  async change({ set, remove }: WorkloadRecordChanges): Promise<void> {
    for (const workload of remove) await this.#stored.change(workload, () => undefined);
    for (const record of set) {
      const text = JSON.stringify(record);
      await this.#stored.change(record.workload, (stored) => (JSON.stringify(stored) === text ? stored : record));
    }
  }
}
