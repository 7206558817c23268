/**
 * Durable records of the tokens that the Hub has approved for a repository that is not public, and of the users that
 * presented them. They decide what listings show, and who may read while the Hub cannot be asked. They hold no token.
 */

import { ignoring } from "../../base/errors.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { AccessNotes } from "../../under-store/under-store.ts";
import { StoredDocuments, type StoredDocumentsParts } from "../policies/stored-documents.ts";
import type { Term } from "../state/term.ts";
import type { MountedRepository } from "./records.ts";

/** `mountKey`, or the result of `keyOfDigest`. */
export type TokenKey = string;
/** The mount's own token. */
export const mountKey: TokenKey = "mount";

/** That of a token, or with `user` the note that this user has last presented it. */
type Approval = MountedRepository & {
  readonly key: TokenKey;
  readonly user?: string;
  readonly notes: AccessNotes;
  readonly confirmedMs: number;
};

const hourMs = 3_600_000;

export const approvalLimits = {
  /** Further approvals last only while the leader can ask the Hub. */
  countMax: 100_000,
  /** A confirmation is journaled at most this often. */
  renewMs: 24 * hourMs,
  /** An approval is removed this long after its last confirmation. */
  keptMs: 30 * 24 * hourMs,
  sweepMs: 6 * hourMs,
} as const;

export class HubApprovals {
  readonly #stored: StoredDocuments<Approval>;

  constructor(parts: StoredDocumentsParts) {
    this.#stored = new StoredDocuments(parts, "hub/approval/", approvalLimits.countMax);
  }

  /** What the Hub said of the repository, if it has approved this token. */
  notesFor(repository: MountedRepository, key: TokenKey): AccessNotes | undefined {
    return this.#stored.get(nameOf(repository, { key }))?.notes;
  }

  keyOfUser(repository: MountedRepository, user: string): TokenKey | undefined {
    return this.#stored.get(nameOf(repository, { key: "", user }))?.key;
  }

  hasAny(repository: MountedRepository): boolean {
    return this.#stored.all(prefixOf(repository)).length > 0;
  }

  async confirm(
    { mountId, path }: MountedRepository,
    { key, user, notes }: { readonly key: TokenKey; readonly user: string | undefined; readonly notes: AccessNotes },
  ): Promise<void> {
    const own = { mountId, path, key, notes, confirmedMs: this.#stored.nowMs };
    // A user's right to the mount's token comes from a grant, and must end with it.
    for (const approval of user === undefined || key === mountKey ? [own] : [own, { ...own, user }]) {
      const isCurrent = (now: Approval | undefined): boolean =>
        now?.key === key && approval.confirmedMs - now.confirmedMs < approvalLimits.renewMs;
      await this.#stored
        .change(nameOf(approval, approval), (now) => (isCurrent(now) ? now : approval))
        .catch(ignoring("overloaded"));
    }
  }

  /** Also ends the approval of every user that has presented this token. */
  async withdraw(repository: MountedRepository, key: TokenKey): Promise<void> {
    await this.#stored.change(nameOf(repository, { key }), () => undefined);
  }

  lead(term: Term): void {
    term.loop("Hub approvals", { everyMs: approvalLimits.sweepMs }, async () => {
      const isOld = ({ confirmedMs }: Approval): boolean => this.#stored.nowMs - confirmedMs > approvalLimits.keptMs;
      for (const approval of this.#stored.all().filter(isOld))
        await this.#stored.change(nameOf(approval, approval), (now) => (now && isOld(now) ? undefined : now));
    });
  }
}

/** A client proves its token with the digest (io/hash/token-digest.ts), so a backup must not contain that. */
export function keyOfDigest(digest: string): TokenKey {
  return digestHex("sha256", digest);
}

function prefixOf({ mountId, path }: MountedRepository): string {
  return `${digestHex("sha256", `${mountId}${path}`)} `;
}

function nameOf(repository: MountedRepository, { key, user }: Pick<Approval, "key" | "user">): string {
  return prefixOf(repository) + (user === undefined ? key : `user ${digestHex("sha256", user)}`);
}
