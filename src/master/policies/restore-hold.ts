/**
 * Knows whether a restore holds this cluster's names. A backup lacks the rollbacks since, so its policies must not act on
 * what they find in the store. A restored cluster has a new id, which serves as the epoch of rollout/state.ts.
 */

import { isRestoredCluster } from "../../base/cluster-lineage.ts";
import type { Clock } from "../../io/clock.ts";
import type { RolloutFacts } from "../rollout/facts.ts";
import { StoredDocuments, type StoredDocumentsParts } from "./stored-documents.ts";

/** `sinceMs` is in cluster time, which continues from the backup, and so may lag `sinceWallMs`. */
type Hold = {
  readonly clusterId: string;
  readonly sinceMs: number;
  readonly sinceWallMs: number;
  readonly isOver: boolean;
};

export type RestoreHoldParts = StoredDocumentsParts & {
  readonly clusterId: string;
  readonly clock: Clock;
  /** Whether the cluster has sites, or a policy from before this time that has an alias or comes from home. */
  readonly hasNamesFrom: (timeMs: number) => boolean;
};

const key = "hold";

export class RestoreHold {
  readonly #parts: RestoreHoldParts;
  readonly #stored: StoredDocuments<Hold>;
  /** As this leader found the cluster. */
  readonly #found: () => Hold;

  constructor(parts: RestoreHoldParts) {
    const { clusterId, terms, proposer, clock, hasNamesFrom } = parts;
    this.#parts = parts;
    this.#stored = new StoredDocuments(parts, "restore/", 2);
    this.#found = terms.local(() => ({
      clusterId,
      sinceMs: proposer.nowMs(),
      sinceWallMs: clock.wallMs(),
      isOver: !hasNamesFrom(proposer.nowMs()),
    }));
  }

  lead(): void {
    this.#hold();
  }

  /** Undefined unless names are held. */
  get epoch(): string | undefined {
    return this.current?.epoch;
  }

  /** For the times of a store or of another cluster. */
  isSince(wallMs: number): boolean {
    return wallMs > (this.#hold()?.sinceWallMs ?? 0);
  }

  /** Undefined unless names are held. */
  get current(): RolloutFacts["restore"] {
    const hold = this.#hold();
    return hold?.isOver === false
      ? { epoch: hold.clusterId, sinceMs: hold.sinceMs, sinceWallMs: hold.sinceWallMs }
      : undefined;
  }

  /** Journals what this leader found, once there is anything that the next one could take for a part of the backup. */
  async record(): Promise<void> {
    const hold = this.#hold();
    if (hold === undefined || hold === this.#stored.get(key) || !this.#parts.hasNamesFrom(Number.POSITIVE_INFINITY))
      return;
    await this.#stored.change(key, () => this.#hold());
  }

  async end(): Promise<void> {
    const hold = this.#hold();
    if (hold?.isOver === false) await this.#stored.change(key, () => ({ ...hold, isOver: true }));
  }

  #hold(): Hold | undefined {
    if (!isRestoredCluster(this.#parts.clusterId)) return undefined;
    const stored = this.#stored.get(key);
    return stored?.clusterId === this.#parts.clusterId ? stored : this.#found();
  }
}
