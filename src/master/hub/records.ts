/**
 * Durable records of what the Hub last returned to anonymous callers about each mounted repository. They let a new leader
 * serve public models while the Hub is unreachable.
 */

import type { MountId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { MountRow } from "../../namespace/registry.ts";
import type { AccessNotes } from "../../under-store/under-store.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Terms } from "../state/term.ts";

/** A repository's directory: a child of a mount of the whole Hub, or a mount of one repository. */
export type MountedRepository = { readonly mountId: MountId; readonly path: Path };

export type HubRecord = MountedRepository & {
  /** As `UnderStore.authorize` returned them. */
  readonly notes: AccessNotes;
  /** When the Hub first stopped showing this public repository. */
  readonly missingSinceMs?: number;
  /** Whether the `failed` event for that has been sent. */
  readonly isReported?: boolean;
};

const hubRecordsMax = 10_000;

export class HubRecords {
  readonly #stored: StoredDocuments<HubRecord>;

  constructor(parts: {
    readonly namespace: Pick<Namespace, "documents">;
    readonly proposer: StoredDocumentsParts["proposer"];
    readonly terms: Terms;
  }) {
    const { namespace, proposer, terms } = parts;
    this.#stored = new StoredDocuments(
      { documents: () => namespace.documents, proposer, terms },
      "hub/repository/",
      hubRecordsMax,
    );
  }

  get(repository: MountedRepository): HubRecord | undefined {
    return this.#stored.get(nameOf(repository));
  }

  all(): HubRecord[] {
    return this.#stored.all();
  }

  /** `step` returns the new record, or undefined to remove it. Only changes are journaled. */
  async change(
    repository: MountedRepository,
    step: (now: HubRecord | undefined) => HubRecord | undefined,
  ): Promise<void> {
    await this.#stored.change(nameOf(repository), (now) => {
      if (now === undefined && this.#stored.isFull) return now;
      const next = step(now);
      return JSON.stringify(next) === JSON.stringify(now) ? now : next;
    });
  }
}

/** The repositories of a Hub mount that the namespace knows. */
export function mountedRepositories(
  { id: mountId, path, repositoryDepth }: MountRow,
  namespace: Pick<Namespace, "list">,
): MountedRepository[] {
  if (repositoryDepth !== 1) return [{ mountId, path }];
  return namespace.list(path, { limit: hubRecordsMax }).map((child) => ({ mountId, path: child.path }));
}

function nameOf({ mountId, path }: MountedRepository): string {
  return `${mountId}${path}`;
}
