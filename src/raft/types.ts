/**
 * The types of the Raft core: entries, messages, inputs and outputs. All are plain data, which the journal encodes.
 * Terms and indexes are below 2^53. Indexes start at 1, and 0 means "before the first".
 */

import { assert } from "../base/assert.ts";
import { HeadpondError } from "../base/errors.ts";
import type { Random } from "../base/random.ts";
import { KiB, MiB } from "../base/units.ts";
import type { LeaderFault } from "./commit-watch.ts";

/** A member's permanent id. A member that has lost its disk returns under another id. */
export type NodeId = string;

export type Entry = {
  readonly index: number;
  readonly term: number;
  /** `configuration`: the payload is the whole membership from this entry on (membership.ts). */
  readonly kind: "command" | "configuration";
  /** Empty for the no-op that every new leader appends. */
  readonly payload: Uint8Array;
};

/** The state that must be durable before a member reveals it to others. */
export type HardState = { readonly term: number; readonly vote: NodeId | undefined };

/** Carried for the journal, and opaque to the core. */
export type MemberDescription = {
  /** `host:port` for the member's Raft traffic. */
  readonly address: string;
  /** The id of its disk; empty if not known yet. */
  readonly incarnation: string;
  /** The address for clients and workers. */
  readonly rpc?: string;
  readonly http?: string;
};

export type Configuration = {
  readonly voters: readonly NodeId[];
  /** The voters of the outgoing configuration. If not empty, the configuration is joint and needs both majorities. */
  readonly outgoing: readonly NodeId[];
  /** Members that receive the log but do not vote. */
  readonly learners: readonly NodeId[];
  /** Descriptions of all members, including removed ones. */
  readonly members: Readonly<Record<NodeId, MemberDescription>>;
};

/** The last entry that a checkpoint contains, and the membership as of then. */
export type SnapshotPoint = {
  readonly index: number;
  readonly term: number;
  readonly configuration: Configuration;
};

type Envelope = { readonly from: NodeId; readonly to: NodeId; readonly term: number };

/**
 * `sentAtMs` is the leader's clock at sending. Followers echo it, and the lease starts at the value that a quorum
 * echoed. The term is the sender's, except that a pre-vote and its grant carry the prospective term.
 */
export type Message = Envelope &
  (
    | { readonly type: "pre-vote"; readonly lastIndex: number; readonly lastTerm: number }
    | { readonly type: "pre-vote-reply"; readonly granted: boolean }
    /** `transfer`: the leader itself asked for this election and has dropped its lease. */
    | { readonly type: "vote"; readonly lastIndex: number; readonly lastTerm: number; readonly transfer: boolean }
    | { readonly type: "vote-reply"; readonly granted: boolean }
    | {
        readonly type: "append";
        readonly prevIndex: number;
        readonly prevTerm: number;
        readonly entries: readonly Entry[];
        readonly commit: number;
        readonly sentAtMs: number;
      }
    /** All entries up to `index` are durable here and match the leader's. */
    | { readonly type: "append-ok"; readonly index: number; readonly sentAtMs: number }
    /** There is no entry `prevIndex` of the right term. Entry `hintIndex` is the last that may be shared. */
    | {
        readonly type: "append-reject";
        readonly prevIndex: number;
        readonly hintIndex: number;
        readonly hintTerm: number;
        readonly sentAtMs: number;
      }
    | { readonly type: "heartbeat"; readonly round: number; readonly commit: number; readonly sentAtMs: number }
    | { readonly type: "heartbeat-ok"; readonly round: number; readonly sentAtMs: number }
    /** Announces the commit index to a member that has all entries. Has no response. */
    | { readonly type: "commit"; readonly commit: number }
    /** The journal sends the checkpoint along with it, and hands it to the receiver's core when all has arrived. */
    | { readonly type: "snapshot"; readonly snapshot: SnapshotPoint; readonly sentAtMs: number }
    /** Informs a deposed leader that its term is over. */
    | { readonly type: "stale-term" }
    /** Asks an up-to-date voter to start an election now. */
    | { readonly type: "timeout-now" }
    /** A follower asks for a read index. */
    | { readonly type: "read"; readonly request: number }
    /** `index` 0: refused. */
    | { readonly type: "read-reply"; readonly request: number; readonly index: number }
  );

export type Role = "follower" | "pre-candidate" | "candidate" | "leader";

export type RaftConfig = {
  /** Tick interval. One tick counts for at most this, however long the process was paused. */
  readonly tickMs: number;
  readonly heartbeatMs: number;
  /** Elections start after a random time without a leader, between one and two times this. */
  readonly electionTimeoutMs: number;
  /**
   * Duration of the leader's read lease. Must be below the election timeout by more than the clock drift. A failover
   * after a crash waits for it.
   */
  readonly leaseMs: number;
  /** A snapshot transfer fails after this long without progress. */
  readonly snapshotTimeoutMs: number;
};

export const defaultRaftConfig: RaftConfig = {
  tickMs: 10,
  heartbeatMs: 30,
  electionTimeoutMs: 300,
  leaseMs: 45,
  snapshotTimeoutMs: 10_000,
};

/** A lease lasts at most this share of the time for which voters keep their promise. The rest covers clock drift. */
export const leaseShare = 0.9;

export type RaftLimits = {
  /** Maximum entry bytes per message. A larger entry is sent alone. */
  readonly messageBytes: number;
  /** Maximum unanswered appends per member. */
  readonly inflightMessages: number;
  readonly inflightBytes: number;
  /** Maximum proposals that are not yet both committed and durable on the leader. More are refused as `overloaded`. */
  readonly uncommittedBytes: number;
  /** Maximum bytes handed out for applying at once. */
  readonly applyBytes: number;
  /** Maximum reads waiting for a heartbeat round or for the leader. */
  readonly pendingReads: number;
};

export const defaultRaftLimits: RaftLimits = {
  messageBytes: 512 * KiB,
  inflightMessages: 128,
  inflightBytes: 8 * MiB,
  uncommittedBytes: 32 * MiB,
  applyBytes: 4 * MiB,
  pendingReads: 65_536,
};

/** The size that all limits count for an entry in addition to its payload. */
const entryOverheadBytes = 32;

export function entryBytes(entry: Entry): number {
  return entry.payload.length + entryOverheadBytes;
}

/** Throws `invalid`. */
export function checkRaftConfig(config: RaftConfig): void {
  const { tickMs, heartbeatMs, electionTimeoutMs, leaseMs } = config;
  const problem =
    !(tickMs > 0 && tickMs <= heartbeatMs) || !(heartbeatMs * 3 <= electionTimeoutMs)
      ? `tick ${tickMs} ms, heartbeat ${heartbeatMs} ms and election timeout ${electionTimeoutMs} ms must rise, the last by a factor of 3`
      : !(leaseMs > 0 && leaseMs <= 0.95 * electionTimeoutMs)
        ? `a lease of ${leaseMs} ms is not safely shorter than the election timeout of ${electionTimeoutMs} ms`
        : undefined;
  if (problem !== undefined) throw new HeadpondError("invalid", problem);
}

export type RefusalReason = "not-leader" | "overloaded" | "transferring" | "timeout";
/** Never appended, and never will be. */
export type Refusal = { readonly accepted: false; readonly reason: RefusalReason; readonly leader: NodeId | undefined };

/**
 * Accepted and appended to the leader's log. The entries succeed if they are applied with this term, and are lost
 * otherwise.
 */
export type Proposal =
  { readonly accepted: true; readonly term: number; readonly firstIndex: number; readonly lastIndex: number } | Refusal;

export type ChangeOutcome =
  | { readonly accepted: true; readonly term: number; readonly index: number }
  | {
      readonly accepted: false;
      readonly reason: RefusalReason | "pending-change" | "not-ready" | "invalid";
      readonly message: string;
    };

export type TransferOutcome =
  | { readonly accepted: true }
  | { readonly accepted: false; readonly reason: "not-leader" | "transferring" | "invalid"; readonly message: string };

/** One write to the log's disk. Writes are made in the order of their tokens: hard state, then truncation, then entries. */
export type AppendWork = {
  readonly token: number;
  readonly hardState: HardState | undefined;
  /** Entries from here on are void. */
  readonly truncateFrom: number | undefined;
  readonly entries: readonly Entry[];
};

/** The read may be answered once all entries up to `index` are applied. */
export type ReadGrant = { readonly context: number; readonly index: number; readonly via: "lease" | "quorum" };
export type ReadRefusal = { readonly context: number; readonly reason: RefusalReason };

export type RoleChange = { readonly role: Role; readonly term: number; readonly leader: NodeId | undefined };
/** Entries that a deposed leader had accepted. They may or may not be committed. */
export type UnknownRange = { readonly term: number; readonly firstIndex: number; readonly lastIndex: number };

export type Handover = { readonly to: NodeId; readonly fault: LeaderFault };

/** What the driver knows about another member, from its connections and reports. */
export type PeerHealth = {
  /** It is connected, and reports no fault. */
  readonly isHealthy: boolean;
  /** It is connected, and reports that its disk works and has all that it received. */
  readonly isIdle: boolean;
  readonly flushMs?: number | undefined;
  /** It has recently stepped down because it could commit nothing. */
  readonly hasStalled?: boolean;
};

/** The work that the core requests. Each item is returned only once. */
export type Ready = {
  readonly messages: readonly Message[];
  readonly append: AppendWork | undefined;
  /** After all earlier writes: replace state and log by this snapshot, then report `snapshotInstalled`. */
  readonly install: SnapshotPoint | undefined;
  /** Durable here and committed: apply in this order, then report `applied`. */
  readonly committed: readonly Entry[];
  readonly reads: readonly ReadGrant[];
  readonly refusedReads: readonly ReadRefusal[];
  readonly roleChange: RoleChange | undefined;
  /** Answer the proposers of these `unknown` at once. */
  readonly unknown: UnknownRange | undefined;
  /** A member needs a snapshot and there is none: make one. */
  readonly snapshotWanted: boolean;
  /** This leader has begun to hand over, because another voter would do better. */
  readonly handover: Handover | undefined;
};

/** The durable log as it was at the last acknowledged write. Answers at once, from memory. */
export interface LogStorage {
  /** Index of the first retained entry; `lastIndex + 1` if there is none. */
  readonly firstIndex: number;
  readonly lastIndex: number;
  /** The term of an entry, or of the one right before the first. */
  term(index: number): number | undefined;
  /** Entries in [`first`, `end`): as many as fit, and at least one. On `loading`, ask again after `resume`. */
  entries(first: number, end: number, maxBytes: number): readonly Entry[] | "compacted" | "loading";
  /** The newest checkpoint that could be sent. */
  readonly snapshot: SnapshotPoint | undefined;
}

export function checkPosition(value: number, what: string): void {
  assert(Number.isSafeInteger(value) && value >= 0, () => `${what} ${value} is no position`);
}

export type RaftOptions = {
  readonly id: NodeId;
  readonly config: RaftConfig;
  readonly limits: RaftLimits;
  readonly random: Random;
  readonly storage: LogStorage;
  readonly hardState: HardState;
  /** The configuration of the snapshot (or of the format, at index 0), then those in the log after it. */
  readonly configurations: readonly LoggedConfiguration[];
  /** Last entry in the state: it is committed. */
  readonly appliedIndex: number;
  /** The current time, by the clock that all calls use. */
  readonly restartedAtMs: number;
  /** Whether it may vote and campaign at once (the default). Otherwise it waits for `admit`. */
  readonly admitted?: boolean;
  /** Without it, every member that responds counts as healthy, and none as idle. */
  readonly healthOf?: (id: NodeId) => PeerHealth;
};

export type LoggedConfiguration = { readonly index: number; readonly configuration: Configuration };

export type PeerStatus = {
  readonly id: NodeId;
  readonly matchIndex: number;
  /** The send time of the newest message that it has answered, by the leader's clock. */
  readonly leasedAtMs: number;
  readonly progress: string;
};

export type RaftStatus = {
  readonly id: NodeId;
  readonly role: Role;
  readonly term: number;
  readonly leader: NodeId | undefined;
  /** Whether this leader has committed in its term: its commit index is current from then on. */
  readonly hasCommitted: boolean;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  readonly stableIndex: number;
  readonly lastIndex: number;
  readonly lastTerm: number;
  readonly configuration: Configuration;
  readonly configurationIndex: number;
  readonly peers: readonly PeerStatus[];
};
