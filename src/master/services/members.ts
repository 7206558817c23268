/**
 * Membership RPCs: member status, joining, promotion, removal and leadership transfer. Changes need the leader. They
 * are idempotent: a change that is already in effect returns `changed: false`.
 */

import { formatAddress, isDialable, parseAddressSetting } from "../../base/address.ts";
import type { MasterStatus } from "../../base/cluster.ts";
import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { type ClusterId, type MasterId, parseMasterId } from "../../base/ids.ts";
import { isTooOld, tooOldError } from "../../base/releases.ts";
import { backticked } from "../../base/shell.ts";
import { faultOf, storesEntries } from "../../base/status/master-health.ts";
import type { Clock } from "../../io/clock.ts";
import type { MutualTls } from "../../io/tls/mutual-tls.ts";
import type { JournalCluster, JournalMember } from "../../journal/journal.ts";
import type { MasterMethods } from "../../rpc/master-service.ts";
import type { ReplyOf, RequestOf } from "../../rpc/method.ts";
import type { Leadership } from "../leader/leadership.ts";
import type { MachineClocks } from "../state/machine-clocks.ts";

type Request<K extends keyof MasterMethods> = RequestOf<MasterMethods[K]>;
type Reply<K extends keyof MasterMethods> = ReplyOf<MasterMethods[K]>;

export type MemberServiceDependencies = {
  readonly leadership: Leadership;
  readonly clusterId: ClusterId;
  readonly id: MasterId;
  /** The advertised `host:port` addresses, known once the master listens. */
  readonly addresses: () => { readonly rpc: string; readonly http: string };
  readonly clock: Clock;
  readonly clocks: Pick<MachineClocks, "problemOf" | "ownProblem">;
  /** The reason why this master is unhealthy, if any. */
  readonly trouble: () => string | undefined;
  readonly declaredDigest: () => string | undefined;
  /** The current problem with `workers://` files, if this master manages them. */
  readonly workerStorageProblem: () => string | undefined;
  readonly tls?: Pick<MutualTls, "problem"> | undefined;
};

/** A digest costs time in proportion to the changes since the last one, so status pages share a cached one. */
const digestCacheMs = 250;

export class MemberService {
  readonly #deps: MemberServiceDependencies;
  #digest = { atMs: Number.NEGATIVE_INFINITY, index: -1, text: "" };

  constructor(dependencies: MemberServiceDependencies) {
    this.#deps = dependencies;
  }

  members(): Reply<"members"> {
    const { leadership, clusterId } = this.#deps;
    const removed = [...(leadership.journal.cluster?.removed?.() ?? [])];
    return { clusterId, members: this.statuses(), removed, commitIndex: leadership.journal.status().commitIndex };
  }

  /** All masters; with the local journal, only this one. */
  statuses(): MasterStatus[] {
    const { leadership, id, addresses, clocks, trouble, workerStorageProblem, tls } = this.#deps;
    const { role, commitIndex } = leadership.journal.status();
    const { rpc, http } = addresses();
    const appliedIndex = leadership.namespace.applied.index;
    const lagEntries = Math.max(0, commitIndex - appliedIndex);
    const own = {
      id,
      address: rpc,
      http,
      role,
      appliedIndex,
      lagEntries,
      ...this.#digestNow(),
      reachable: true,
      ...defined({ health: leadership.journal.health(), declaredDigest: this.#deps.declaredDigest() }),
      ...troubleOf(trouble(), [clocks.ownProblem, workerStorageProblem(), tls?.problem()]),
    };
    const { cluster } = leadership.journal;
    if (cluster === undefined) return [{ ...own, voter: true }];
    return cluster.members().map((member) => {
      const status = statusOf(member, commitIndex);
      if (member.id === id) return { ...status, ...own };
      const refused = member.reachable ? undefined : member.refused;
      const awaited = member.awaited === true && refused === undefined ? neverJoined(member) : undefined;
      return {
        ...status,
        ...troubleOf(refused ?? faultOf(member.health, member.leader), [
          clocks.problemOf(member.clockEpochMs),
          awaited,
        ]),
      };
    });
  }

  async addMember(request: Request<"addMember">, signal: AbortSignal): Promise<Reply<"addMember">> {
    const cluster = this.#cluster();
    const id = parseMasterId(request.id);
    const address = reachable(request.address);
    const members = cluster.members();
    const present = members.find((member) => member.id === id);
    if (present !== undefined) {
      if (present.address === address) return { changed: false };
      throw new HeadpondError(
        "already-exists",
        present.awaited === true
          ? `${id} was added at ${present.address} but has never joined: if that address is wrong, ${backticked`headpond cluster remove ${id}`}, then add it at ${address}`
          : `${id} is a member at ${present.address}, and ids are not used again: a new master needs a new master.id. If that member ` +
              `has moved, start it at ${address} and the others will find it`,
      );
    }
    if (cluster.removed?.().includes(id) === true) {
      throw new HeadpondError(
        "already-exists",
        `${id} was removed, and ids are not used again: give the master at ${address} an empty directory and a new master.id`,
      );
    }
    // The other masters would dial the existing member, be refused, and never find the new one.
    const taken = members.find((member) => member.address === address);
    if (taken !== undefined) {
      throw new HeadpondError(
        "invalid",
        taken.awaited === true
          ? `${address} was added as the address of ${taken.id}, which has never joined: if that id is wrong, ${backticked`headpond cluster remove ${taken.id}`}, then add ${id}`
          : `${address} is the address of ${taken.id}: give the journal address of ${id}`,
      );
    }
    await cluster.changeMembers({ kind: "add", id, address }, signal);
    return { changed: true };
  }

  async promoteMember(request: Request<"promoteMember">, signal: AbortSignal): Promise<Reply<"promoteMember">> {
    const cluster = this.#cluster();
    const member = memberOf(cluster, request.id);
    if (member.voter) return { changed: false };
    // It would stop at the first entry that it cannot apply, and its vote would be missing.
    if (isTooOld(member.software ?? "")) throw tooOldError(`master ${member.id} (${member.software})`);
    await cluster.changeMembers({ kind: "promote", id: member.id }, signal);
    return { changed: true };
  }

  async removeMember(request: Request<"removeMember">, signal: AbortSignal): Promise<Reply<"removeMember">> {
    const cluster = this.#cluster();
    const members = cluster.members();
    const member = members.find(({ id }) => id === request.id);
    if (member === undefined) return { changed: false };
    if (member.voter) refuseWithoutMajority(members, member);
    await cluster.changeMembers({ kind: "remove", id: member.id }, signal);
    return { changed: true };
  }

  async transferLeadership(
    request: Request<"transferLeadership">,
    signal: AbortSignal,
  ): Promise<Reply<"transferLeadership">> {
    const cluster = this.#cluster();
    if (request.id !== undefined) {
      const member = memberOf(cluster, request.id);
      if (!member.voter) throw new HeadpondError("invalid", `${member.id} is a learner: promote it first`);
      if (member.leader) return { leader: member.id };
    } else if (cluster.members().filter(({ voter }) => voter).length === 1) {
      throw new HeadpondError("invalid", "there is no other voter to hand over to: add a master first");
    }
    await cluster.transferLeadership(request.id, signal);
    const leader = cluster.members().find((member) => member.leader);
    return leader === undefined ? {} : { leader: leader.id };
  }

  #digestNow(): { readonly digestIndex: number; readonly digest: string } {
    const { leadership, clock } = this.#deps;
    const { index } = leadership.namespace.applied;
    const nowMs = clock.monotonicMs();
    if (this.#digest.index !== index && nowMs - this.#digest.atMs >= digestCacheMs) {
      this.#digest = { atMs: nowMs, index, text: leadership.namespace.digest() };
    }
    return { digestIndex: this.#digest.index, digest: this.#digest.text };
  }

  #cluster(): JournalCluster {
    const { cluster } = this.#deps.leadership.journal;
    if (cluster === undefined) {
      throw new HeadpondError(
        "unsupported",
        `the journal of this cluster is for one master: ${backticked`headpond journal migrate --to raft --member ${this.#deps.id}=HOST:PORT`} makes one that can have several`,
      );
    }
    return cluster;
  }
}

/** Refuses a removal that would leave no live majority, which would block all changes. */
function refuseWithoutMajority(members: readonly JournalMember[], removed: JournalMember): void {
  const left = members.filter(({ id, voter }) => voter && id !== removed.id);
  if (left.length === 0) {
    throw new HeadpondError("invalid", `${removed.id} is the only voter: add another master before it is removed`);
  }
  const dead = left.filter(({ reachable, leader, health }) => !leader && (!reachable || !storesEntries(health, false)));
  if (left.length - dead.length > left.length / 2) return;
  throw new HeadpondError(
    "invalid",
    `without ${removed.id} no majority would be reachable: ${dead.map(({ id }) => id).join(", ")} cannot be reached or cannot write. ` +
      "Bring it back, or remove it first",
  );
}

/** Rejects wildcard listen addresses, which other masters cannot dial. */
function reachable(text: string): string {
  const address = parseAddressSetting(text);
  if (!isDialable(address)) {
    throw new HeadpondError("invalid", `${text}: write the address by which other masters reach it`);
  }
  return formatAddress(address);
}

function memberOf(cluster: JournalCluster, id: string): JournalMember {
  const members = cluster.members();
  const member = members.find((candidate) => candidate.id === id);
  if (member !== undefined) return member;
  const known = members.map((candidate) => candidate.id).join(", ");
  throw new HeadpondError("not-found", `${id} is not a member of the cluster: the members are ${known}`);
}

function neverJoined({ id, address }: JournalMember): string {
  return `it was added but has never joined: start it, or ${backticked`headpond cluster remove ${id}`} if ${address} is not the address of its journal`;
}

function troubleOf(
  notReady: string | undefined,
  found: readonly (string | undefined)[],
): Pick<MasterStatus, "notReady" | "problems"> {
  const problems = found.filter((problem) => problem !== undefined).filter((problem) => problem !== notReady);
  return { ...defined({ notReady }), ...(problems.length === 0 ? {} : { problems }) };
}

function statusOf(member: JournalMember, commitIndex: number): MasterStatus {
  const {
    id,
    address,
    rpc,
    http,
    voter,
    leader,
    appliedIndex = 0,
    digest = "",
    digestIndex,
    reachable,
    awaited,
    software,
    health,
    declaredDigest,
  } = member;
  return {
    id: id as MasterId,
    address: rpc ?? address,
    role: leader ? "leader" : "standby",
    appliedIndex,
    digest,
    ...defined({ digestIndex }),
    lagEntries: Math.max(0, commitIndex - appliedIndex),
    voter,
    ...(address === "" ? {} : { journalAddress: address }),
    ...defined({ http }),
    ...(awaited === true ? { awaited } : {}),
    reachable,
    ...defined({ version: software, health, declaredDigest }),
  };
}
