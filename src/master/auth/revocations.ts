/**
 * Recently revoked credentials and grants, which workers receive with heartbeat replies in order to reject the tickets
 * that rest on them. Every master derives the list from the policies that it has enforced.
 */

import { contains, type Grant, ticketMs } from "../../base/auth/access.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import { grantName } from "../../namespace/access-rows.ts";
import type { Policy } from "../../namespace/policy.ts";
import { everyBasis, type Revocation } from "../../rpc/access-updates.ts";
import { decodeGrant } from "./stored-grants.ts";

/** A longer list is replaced by one entry that revokes all older tickets. Clients that still have access get new ones. */
const revocationsMax = 256;
/** Longer than a ticket lasts, to allow for clock skew. */
const keptMs = ticketMs + 60_000;

export class Revocations {
  readonly #clock: Clock;
  #entries: (Revocation & { readonly atMs: number })[] = [];

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Records what `before` allowed and `after` does not. */
  note(before: Policy, after: Policy): void {
    // Version 0 allows nothing.
    if (before.version === 0 || after.version <= before.version) return;
    const changes = after.changesSince(before);
    const grants = (changes ?? [])
      .flatMap((change) => change.grants)
      .flatMap(({ before: was, after: now }) =>
        was && !(now && contains(now.right, was.right)) ? decodeGrant(was) : [],
      );
    const ids = (changes ?? [])
      .flatMap((change) => change.credentials)
      .flatMap(({ before: was, after: now }) => (was && !now ? was.id : []));
    const { version } = after;
    const atMs = this.#clock.monotonicMs();
    const isTooLong = changes === undefined || this.list().length + grants.length + ids.length > revocationsMax;
    if (isTooLong) this.#entries = [];
    const bases = isTooLong ? [everyBasis] : [...grants.map(grantBasis), ...ids.map(credentialBasis)];
    this.#entries.push(...bases.map((basis) => ({ basis, version, atMs })));
  }

  list(): Revocation[] {
    const sinceMs = this.#clock.monotonicMs() - keptMs;
    this.#entries = this.#entries.filter(({ atMs }) => atMs >= sinceMs);
    return this.#entries.map(({ basis, version }) => ({ basis, version }));
  }
}

export function credentialBasis(id: string): string {
  return shortHash(`credential ${id}`);
}

export function grantBasis(grant: Grant): string {
  return shortHash(`grant ${grantName(grant)}`);
}

function shortHash(text: string): string {
  return digestHex("sha256", text).slice(0, 12);
}
