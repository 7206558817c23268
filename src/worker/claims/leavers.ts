/** The blocks of workers that have left a load, which the origin need not send again; pure. */

import type { BlockIndex, WorkerId } from "../../base/ids.ts";
import type { ClaimReport } from "./report.ts";

type Offer = { readonly have: ClaimReport["have"]; readonly reading: Set<number> };

export class Leavers {
  readonly #offers = new Map<WorkerId, Offer>();
  /** The session in which each worker left last. */
  readonly #sessions = new Map<WorkerId, string>();

  /** Takes a worker's last report. Only a participant can have claims. */
  add({ worker, session, have, reading }: ClaimReport, isParticipant: boolean): void {
    this.#sessions.set(worker, session);
    if (isParticipant) this.#offers.set(worker, { have, reading: new Set(reading) });
  }

  /** Reports overtake each other. One of an ended session would get claims that nothing reads, or end the next session's. */
  hasLeft({ worker, session }: ClaimReport): boolean {
    return this.#sessions.get(worker) === session;
  }

  offers(worker: WorkerId, block: number): boolean {
    const offer = this.#offers.get(worker);
    return offer !== undefined && (offer.reading.has(block) || offer.have.has(block as BlockIndex));
  }

  /**
   * The worker did not deliver a block. Returns the blocks to expect no longer: the rest of the run if it was still
   * reading that one, and otherwise all, because it has freed the file or cannot be reached.
   */
  lose(worker: WorkerId, block: number, runBlocks: number): readonly number[] {
    const reading = this.#offers.get(worker)?.reading;
    const rest: number[] = [];
    for (let next = block; next < block + runBlocks && reading?.delete(next) === true; next++) rest.push(next);
    return rest.length > 0 ? rest : this.forget(worker);
  }

  /** Returns the blocks that it offered. */
  forget(worker: WorkerId): readonly number[] {
    const length = this.#offers.get(worker)?.have.length ?? 0;
    const offered = Array.from({ length }, (_, block) => block).filter((block) => this.offers(worker, block));
    this.#offers.delete(worker);
    return offered;
  }
}
