/**
 * Saves the state's log position periodically, so that a restart need not replay from the last checkpoint. It saves the
 * position of the previous round, because a killed process may lose its newest state.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { StateMachine } from "../journal.ts";
import type { SharedHistory } from "./history.ts";
import type { Position, SharedPlace } from "./place.ts";

type SharedPositionsOptions = {
  readonly place: SharedPlace;
  readonly history: SharedHistory;
  readonly machine: StateMachine<unknown>;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly everyMs: number;
};

export class SharedPositions {
  readonly #options: SharedPositionsOptions;
  #before: Position | undefined;
  #saved = 0;
  #timer: Timer | undefined;
  readonly #writes = new Mutex();
  #isClosed = false;

  constructor(options: SharedPositionsOptions) {
    this.#options = options;
  }

  /** Starts saving periodically, until it is closed. */
  begin(): void {
    this.#timer = this.#options.clock.timer(this.#options.everyMs, () => {
      if (this.#isClosed) return;
      if (this.#before !== undefined && this.#before.index > this.#saved) this.#write(this.#before);
      this.#before = this.#current;
      this.begin();
    });
  }

  /** Forgets the position, because the state was replaced. */
  reset(): void {
    this.#before = undefined;
    this.#saved = 0;
  }

  /** Saves the current position. The state must be durable from here on, or be marked as untrusted. */
  async save(): Promise<void> {
    const position = this.#current;
    if (position !== undefined) this.#write(position);
    await this.#writes.drained();
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    this.#timer?.clear();
    await this.#writes.drained();
  }

  /** Unknown while the state is so far behind the slots that were read that its own is no longer remembered. */
  get #current(): Position | undefined {
    const { machine, history } = this.#options;
    const { index, term } = machine.applied;
    if (!history.remembers(index)) return undefined;
    const { epoch, slot } = history.placeOf(index);
    return { epoch, slot: slot + 1, index, term };
  }

  #write(position: Position): void {
    this.#saved = position.index;
    this.#writes
      .run(() => this.#options.place.savePosition(position))
      .catch((error: unknown) => {
        // The next start reads more of the log.
        this.#options.logger.warn("cannot save the state's log position", {
          error: toHeadpondError(error).message,
        });
      });
  }
}
