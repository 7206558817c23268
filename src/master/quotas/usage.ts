/** The space that one team protects on each worker, and the decision whether it may protect more. Pure. */

import { distinctBytes, exceedsQuota, type Protection, type SizedFile } from "../../base/auth/quotas.ts";
import type { WorkerId } from "../../base/ids.ts";
import { appendTo } from "../../base/maps.ts";
import { overQuota } from "../../base/status/problem-codes.ts";
import { formatBytes } from "../../base/units.ts";
import type { Claim } from "../state/team-space.ts";

const protectionsNamedMax = 3;
/** The API has four kinds, and a `reason` that narrows two of them. */
const shownKinds: Record<Claim["kind"], Pick<Protection, "kind" | "reason">> = {
  lease: { kind: "lease" },
  pin: { kind: "pin" },
  policy: { kind: "policy" },
  load: { kind: "load" },
  alias: { kind: "policy", reason: "alias" },
  replica: { kind: "pin", reason: "replica" },
};

/** Distinct files and their total size. */
type Tally = { readonly ids: Set<string>; bytes: number };

/** A snapshot: it does not follow later changes of the claims that it was made from. */
export class TeamUsage {
  readonly #team: string;
  /** By worker, so that the leases of a large cluster are not scanned for each. Undefined: those of many workers. */
  readonly #claims: Map<WorkerId | undefined, Claim[]>;
  readonly #limitOn: (worker: WorkerId) => number | undefined;
  readonly #tallies = new Map<WorkerId, Tally>();

  constructor(team: string, claims: readonly Claim[], limitOn: (worker: WorkerId) => number | undefined) {
    this.#team = team;
    this.#claims = Map.groupBy(claims, ({ worker }) => worker);
    this.#limitOn = limitOn;
  }

  add(claim: Claim): void {
    appendTo(this.#claims, claim.worker, claim);
    for (const [worker, tally] of this.#tallies) count(tally, claim.filesOn(worker));
  }

  bytesOn(worker: WorkerId): number {
    return this.#tallyOn(worker).bytes;
  }

  /** One entry for each kind and path, the largest first. */
  protectionsOn(worker: WorkerId): Protection[] {
    const groups = Map.groupBy(this.#claimsOn(worker), ({ kind, path }) => `${kind} ${path}`);
    return Array.from(groups.values(), (claims) => {
      const { kind, path } = claims[0] as Claim;
      return { ...shownKinds[kind], path, bytes: distinctBytes(...claims.map(({ filesOn }) => filesOn(worker))) };
    })
      .filter(({ bytes }) => bytes > 0)
      .sort((a, b) => b.bytes - a.bytes);
  }

  /** Why the team may not also protect these files on the worker; undefined if it may. */
  refusal(worker: WorkerId, files: readonly SizedFile[]): string | undefined {
    const limitBytes = this.#limitOn(worker);
    if (limitBytes === undefined) return undefined;
    const { ids, bytes } = this.#tallyOn(worker);
    const addedBytes = distinctBytes(files.filter(({ id }) => !ids.has(id)));
    if (!exceedsQuota(bytes, bytes + addedBytes, limitBytes)) return undefined;
    const all = this.protectionsOn(worker);
    const named = all
      .slice(0, protectionsNamedMax)
      .map(({ kind, path, bytes: size }) => `${formatBytes(size)} by a ${kind} of ${path}`);
    if (all.length > named.length) named.push(`${all.length - named.length} more`);
    const held = bytes === 0 ? "nothing" : `${formatBytes(bytes)} (${named.join(", ")})`;
    const release = addedBytes > limitBytes ? "select fewer files" : "release some of that";
    return (
      `team ${this.#team} ${overQuota} of ${formatBytes(limitBytes)} on worker ${worker}: it protects ${held} there, and ` +
      `asks for ${formatBytes(addedBytes)} more: ${release}, or have an administrator raise the quota (\`headpond quota set\`)`
    );
  }

  /** The first refusal among these workers. */
  refusalOnAny(workers: Iterable<WorkerId>, filesOn: Claim["filesOn"]): string | undefined {
    for (const worker of workers) {
      const refusal = this.refusal(worker, filesOn(worker));
      if (refusal !== undefined) return refusal;
    }
    return undefined;
  }

  #claimsOn(worker: WorkerId): Claim[] {
    return [...(this.#claims.get(worker) ?? []), ...(this.#claims.get(undefined) ?? [])];
  }

  #tallyOn(worker: WorkerId): Tally {
    return this.#tallies.getOrInsertComputed(worker, () => {
      const tally = { ids: new Set<string>(), bytes: 0 };
      for (const { filesOn } of this.#claimsOn(worker)) count(tally, filesOn(worker));
      return tally;
    });
  }
}

function count(tally: Tally, files: readonly SizedFile[]): void {
  for (const { id, sizeBytes } of files) {
    if (!tally.ids.has(id)) tally.bytes += sizeBytes;
    tally.ids.add(id);
  }
}
