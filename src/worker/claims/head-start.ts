/**
 * Lets the only participant of a table choose its blocks by itself, so that it waits neither for other workers nor for
 * claims; pure. Its reports turn those blocks into claims. When a second worker joins, no block goes to it until the
 * first has confirmed that it chooses no more, so the origin sends none twice.
 */

import type { Participant } from "./participant.ts";
import type { ClaimReport, WindowSize } from "./report.ts";

export class HeadStart {
  /** The participants that may begin any block. There are several only after a change of coordinators. */
  readonly #choosing = new Set<Participant>();
  /** The participant that has chosen blocks, and those of them that have not arrived yet. */
  #ahead: { readonly participant: Participant; blocks: number[] } | undefined;
  #window: WindowSize | undefined;

  /** The participant that must get all claims for now. */
  get chooser(): Participant | undefined {
    for (const participant of this.#choosing) if (!participant.quiet && !participant.done) return participant;
    return undefined;
  }

  /** Chosen blocks are still arriving. */
  get isRunning(): boolean {
    return this.#ahead !== undefined;
  }

  /** Call after the report's blocks have been claimed. Returns whether the participant's permission has changed. */
  note({ alone, window }: ClaimReport, participant: Participant, isOnly: boolean): boolean {
    const had = this.#choosing.has(participant);
    const has = alone === "reads" || (alone === "asks" && (had || isOnly));
    if (has) this.#choosing.add(participant);
    else this.#choosing.delete(participant);
    if (has) {
      this.#ahead = { participant, blocks: [] };
      this.#window = window;
    } else if (this.#ahead?.participant === participant) {
      const { claims } = participant;
      this.#ahead.blocks = had ? [...claims.keys()] : this.#ahead.blocks.filter((block) => claims.has(block));
      if (this.#ahead.blocks.length === 0) this.#ahead = undefined;
    }
    return has !== had;
  }

  forget(participant: Participant): void {
    this.#choosing.delete(participant);
    if (this.#ahead?.participant === participant) this.#ahead = undefined;
  }

  /** At least the window in which the chosen blocks are passed on. Late workers forward them in the same way. */
  widen(window: WindowSize): WindowSize {
    const { claims = 0, run = 0 } = this.#window ?? {};
    return { ...window, claims: Math.max(window.claims, claims), run: Math.max(window.run, run) };
  }
}
