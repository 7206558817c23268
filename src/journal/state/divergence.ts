/**
 * Quarantines a master whose state has diverged. It neither serves nor tries to lead, also after a restart, until its
 * state is replaced with another master's. Its log is still correct.
 */

import { toHeadpondError } from "../../base/errors.ts";
import { Mutex } from "../../base/mutex.ts";
import type { Logger } from "../../io/logger.ts";
import type { StateTrust } from "./trust.ts";

export type DivergenceOptions = {
  readonly trust: StateTrust;
  readonly logger: Logger;
  readonly onRaised: (details: string) => void;
};

export class Divergence {
  readonly #options: DivergenceOptions;
  #details: string | undefined;
  readonly #marks = new Mutex();

  constructor(options: DivergenceOptions) {
    this.#options = options;
  }

  /** Why nothing may be answered; `undefined`: all is well as far as known. */
  get details(): string | undefined {
    return this.#details;
  }

  /** `isOld`: an earlier run found and recorded it. */
  raise(details: string, isOld = false): void {
    if (this.#details !== undefined) return;
    const { trust, logger, onRaised } = this.#options;
    this.#details = `${details}: it serves nothing until it is repaired`;
    logger.error("the state differs from the other masters'", { details });
    if (!isOld) this.#write(() => trust.markDiverged(details));
    onRaised(this.#details);
  }

  /** The state is another master's now. */
  heal(): void {
    if (this.#details === undefined) return;
    this.#details = undefined;
    this.#write(() => this.#options.trust.clearDiverged());
  }

  async drained(): Promise<void> {
    await this.#marks.drained();
  }

  #write(mark: () => Promise<void>): void {
    this.#marks.run(mark).catch((error: unknown) => {
      // It is found again at the next comparison.
      this.#options.logger.error("cannot update the divergence marker", { error: toHeadpondError(error).message });
    });
  }
}
