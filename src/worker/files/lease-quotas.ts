/**
 * Asks the leader before a team leases files that it does not lease yet. If no leader answers, the quota that it last
 * reported is applied to the team's leases alone; a team for which none is known gets its lease.
 */

import { distinctBytes, exceedsQuota, type TeamLease } from "../../base/auth/quotas.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { overQuota, problemDetails } from "../../base/status/problem-codes.ts";
import { formatBytes } from "../../base/units.ts";

const teamsRememberedMax = 10_000;

/** Resolves with the team's quota on this worker. Throws `no-space` to refuse. */
export type AskLeader = (lease: TeamLease, others: TeamLease[]) => Promise<number | undefined>;

export class LeaseQuotas {
  readonly #ask: AskLeader;
  readonly #limits = new BoundedMap<string, number | undefined>({ entriesMax: teamsRememberedMax });

  constructor(ask: AskLeader) {
    this.#ask = ask;
  }

  /** `all` are the leases on this worker, which must not grow meanwhile. Throws `no-space`. */
  async admit(lease: TeamLease, all: readonly TeamLease[]): Promise<void> {
    const { team, path, files } = lease;
    const others = all.filter((other) => other.team === team);
    const held = others.flatMap((other) => other.files);
    const heldBytes = distinctBytes(held);
    const totalBytes = distinctBytes(held, files);
    if (totalBytes === heldBytes) return;
    try {
      this.#limits.set(team, await this.#ask(lease, others));
    } catch (error) {
      if (isHeadpondError(error, "no-space")) throw error;
      const limitBytes = this.#limits.get(team);
      if (!exceedsQuota(heldBytes, totalBytes, limitBytes)) return;
      throw new HeadpondError(
        "no-space",
        `cannot lease ${path}: team ${team} ${overQuota} of ${formatBytes(limitBytes ?? 0)} on this worker, where it leases ${formatBytes(heldBytes)}: release some of that`,
        { details: problemDetails("over-quota") },
      );
    }
  }
}
