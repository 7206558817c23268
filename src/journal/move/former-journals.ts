/**
 * Keeps the old journal open after a migration, for masters that have not reached the mark (docs/internals/migration.md). It
 * stays open briefly in any case, and much longer while a member of the new journal is known to lag.
 */

import type { Clock, Timer } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Journal } from "../journal.ts";
import type { MoveCut } from "./gate.ts";

export type OpenJournal<Result = unknown> = {
  readonly journal: Journal<Result>;
  /** Releases resources after the journal has closed. */
  readonly release?: () => Promise<void>;
};

export type FormerJournalsOptions = {
  readonly clock: Clock;
  readonly logger: Logger;
  readonly limits: { readonly lingerMs: number; readonly lingerForAbsentMs: number };
};

export class FormerJournals {
  readonly #options: FormerJournalsOptions;
  readonly #open = new Map<OpenJournal, Timer>();

  constructor(options: FormerJournalsOptions) {
    this.#options = options;
  }

  /** Registers a journal that ended at `cut`. */
  add(journal: OpenJournal, cut: MoveCut): void {
    const { clock, limits } = this.#options;
    const endMs = clock.monotonicMs() + limits.lingerForAbsentMs;
    this.#closeWhenDue(journal, cut, endMs, isAlone(journal) ? 0 : limits.lingerMs);
  }

  async close(): Promise<void> {
    const all = [...this.#open];
    this.#open.clear();
    for (const [journal, timer] of all) {
      timer.clear();
      await closeJournal(journal);
    }
  }

  #closeWhenDue(journal: OpenJournal, cut: MoveCut, endMs: number, waitMs: number): void {
    const { clock, logger, limits } = this.#options;
    const timer = clock.timer(waitMs, () => {
      const awaited = awaitedBy(journal, cut);
      if (awaited.length > 0 && clock.monotonicMs() < endMs) {
        logger.info("the old journal stays open for masters that are behind", { masters: awaited });
        this.#closeWhenDue(journal, cut, endMs, limits.lingerMs);
        return;
      }
      this.#open.delete(journal);
      closeJournal(journal).catch((error: unknown) => logger.warn("the old journal was not closed", { error }));
    });
    this.#open.set(journal, timer);
  }
}

export async function closeJournal({ journal, release }: OpenJournal): Promise<void> {
  await journal.close();
  await release?.();
}

function isAlone({ journal }: OpenJournal): boolean {
  return (journal.cluster?.members().length ?? 1) <= 1;
}

/** Members of the new journal whose last report was before the cut. */
function awaitedBy({ journal }: OpenJournal, { mark, index }: MoveCut): readonly string[] {
  const members = journal.cluster?.members() ?? [];
  return members.flatMap(({ id, appliedIndex }) =>
    mark.members[id] !== undefined && appliedIndex !== undefined && appliedIndex < index ? [id] : [],
  );
}
