/** Follows this master's copy of `declared.file`, and accepts it on the leader unless it is outdated. */

import type { DeclaredCopy, DeclaredSource } from "../../base/declared-state.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import type { JournalMember } from "../../journal/journal.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import { type DeclaredRevision, judgeCopy, nextRevision } from "./declared-revisions.ts";

type Dependencies = {
  readonly id: string;
  readonly source: DeclaredSource;
  readonly state: StoredDocumentsParts;
  readonly members: () => readonly JournalMember[];
  readonly clock: Clock;
};

/** Longer than a master's report is remembered, so that one from before its last change cannot count. */
const unanimousMs = 6000;
const name = "applied";

export class DeclaredCopyFollower {
  readonly #deps: Dependencies;
  readonly #revisions: StoredDocuments<DeclaredRevision>;
  #matchedRevision: number | undefined;
  #agreed: { readonly digest: string; readonly revision: number | undefined; readonly sinceMs: number } | undefined;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#revisions = new StoredDocuments(dependencies.state, "declared-revision/", 1);
  }

  /** For a standby. An invalid copy shows in its digest. */
  observe(): void {
    this.#agreed = undefined;
    try {
      this.#read();
    } catch (error) {
      if (!isHeadpondError(error, "invalid")) throw error;
    }
  }

  /**
   * For the leader: makes the copy the source's `current`. It is journaled first, so that a crash halfway through
   * applying it cannot bring back the previous one. Throws `invalid`, and then leaves `current` as it is.
   */
  async accept(signal: AbortSignal): Promise<void> {
    const { id, source, state, members } = this.#deps;
    const copy = this.#read();
    const applied = this.#revisions.get(name);
    const others = members().filter((member) => member.id !== id);
    const verdict = judgeCopy(copy, applied, {
      matchedRevision: this.#matchedRevision,
      isUnopposed: others.every(({ reachable, declaredDigest }) => !reachable || declaredDigest === copy.digest),
      isUnanimous: this.#isUnanimous(copy, applied, others),
    });
    if (verdict === "outdated") {
      throw new HeadpondError(
        "invalid",
        `the leader ${id} has an outdated copy of declared.file (${copy.digest}), so the cluster keeps what it had from ${applied?.master} (${applied?.digest}): give every master the same file`,
      );
    }
    if (verdict === "newer") {
      const next = await this.#revisions.change(name, (last) => nextRevision(copy, id, state.proposer.nowMs(), last));
      this.#matchedRevision = next?.revision;
    }
    if (!signal.aborted) source.current = copy.state;
  }

  #read(): DeclaredCopy {
    const copy = this.#deps.source.read();
    const applied = this.#revisions.get(name);
    if (copy.digest === applied?.digest) this.#matchedRevision = applied.revision;
    return copy;
  }

  #isUnanimous(
    { digest }: DeclaredCopy,
    applied: DeclaredRevision | undefined,
    others: readonly JournalMember[],
  ): boolean {
    const nowMs = this.#deps.clock.monotonicMs();
    const revision = applied?.revision;
    if (!others.every(({ reachable, declaredDigest }) => reachable && declaredDigest === digest)) {
      this.#agreed = undefined;
      return false;
    }
    if (this.#agreed?.digest !== digest || this.#agreed.revision !== revision) {
      this.#agreed = { digest, revision, sinceMs: nowMs };
    }
    return others.length === 0 || nowMs - this.#agreed.sinceMs >= unanimousMs;
  }
}
