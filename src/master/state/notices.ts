/**
 * What happened that people or programs outside want to hear. Parts of the leader tell it here; the newest notices are kept in memory
 * and logged, and who listens passes them on. Telling never waits and never fails, so it can stand anywhere.
 *
 * A part that journals that something has happened tells it first and waits for `kept`: then no crash in between can lose the notice. The next
 * leader may tell it again.
 */

import type { Path } from "../../base/path.ts";
import type { Logger } from "../../io/logger.ts";

export type Notice =
  | { readonly kind: "published"; readonly path: Path; readonly commit: string }
  | { readonly kind: "ready"; readonly path: Path; readonly commit: string; readonly places: readonly string[] }
  | { readonly kind: "failed"; readonly path: Path; readonly commit?: string; readonly reason: string }
  | {
      readonly kind: "budget";
      readonly budget: string;
      readonly spentDollars: number;
      readonly limitDollars: number;
      /** Of a budget in bytes; its dollars are 0. */
      readonly spentBytes?: number;
      readonly limitBytes?: number;
      readonly state: "near" | "over";
    };

export interface Notices {
  /** Once for each thing that happened. After a change of leader a part that is not sure may tell the same again. */
  tell(notice: Notice): void;
  /** Resolves when all that was told so far is told to the world, whatever becomes of this master. Never rejects. */
  readonly kept?: Promise<void>;
}

const keptMax = 1000;

export class NewestNotices implements Notices {
  readonly #logger: Logger;
  readonly #newest: Notice[] = [];
  #listener: (notice: Notice) => Promise<void> = async () => {};
  #kept: Promise<void> = Promise.resolve();

  constructor(dependencies: { readonly logger: Logger }) {
    this.#logger = dependencies.logger;
  }

  /** The oldest first. */
  get newest(): readonly Notice[] {
    return this.#newest;
  }

  get kept(): Promise<void> {
    return this.#kept;
  }

  /** There is one listener, which never rejects; it resolves when a notice is kept, and those before it are. */
  listen(listener: (notice: Notice) => Promise<void>): void {
    this.#listener = listener;
  }

  tell(notice: Notice): void {
    this.#newest.push(notice);
    if (this.#newest.length > keptMax) this.#newest.shift();
    this.#logger.info("notice", notice);
    this.#kept = this.#listener(notice);
  }
}
