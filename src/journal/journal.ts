/**
 * The journal interface, which makes the masters' commands durable and ordered. The local, Raft and shared journals
 * implement it, and each passes `testing/contracts/journal.ts`.
 *
 * A command changes the state only after it is committed, and every master applies commands in index order. Losing
 * leadership therefore never requires a rollback.
 */

import type { MasterHealth } from "../base/status/master-health.ts";
import type { JournalType, MoveMember, MovePlan, MoveReport } from "./migration.ts";

/** One committed command. */
export type Entry = {
  /** Position in the log, from 1, without gaps. */
  readonly index: number;
  /** Raft's term or the shared journal's epoch; the local journal counts its starts. */
  readonly term: number;
  /** An encoded command (docs/formats/command.md). Empty: a no-op that the journal wrote for itself. */
  readonly payload: Uint8Array;
};

/**
 * The state machine that the journal drives, in production the namespace. A command returns `Result` to its proposer.
 */
export interface StateMachine<Result> {
  /**
   * The last applied entry and its term. The journal continues after it, or resets a state that is ahead of the log.
   */
  readonly applied: { readonly index: number; readonly term: number };
  /**
   * Applies entries `applied.index + 1 ...` in order, one result each. Synchronous and deterministic: the same entries
   * give the same state and results everywhere. A throw is a defect and ends the process.
   */
  apply(entries: readonly Entry[]): Result[];
  /** Order-independent digest of the whole state at `applied`, hexadecimal. */
  digest(): string;
  /**
   * Writes a consistent copy of the state as it is at the call into the new file `path`, durable when it resolves.
   * Applying continues meanwhile. If the signal fires, rejects with its reason as soon as possible and leaves no file.
   */
  writeCheckpoint(
    path: string,
    signal?: AbortSignal,
  ): Promise<{
    readonly index: number;
    readonly term: number;
    readonly digest: string;
    /** The file's checksum, if computed while writing, which saves reading the file again. */
    readonly sum?: { readonly bytes: number; readonly xxh64: string } | undefined;
  }>;
  /** The error with which the state's disk currently refuses writes, if any. */
  readonly flushError?: unknown;
  /** Resolves when the state's disk has caught up enough to apply more. Undefined: no need to wait. */
  backPressure?(): Promise<void> | undefined;
  /**
   * Makes the state as it is at the call durable on its own disk. The journal calls it before it leaves the mark that
   * lets the next start trust the state after a reboot; without it such a start rebuilds the state.
   */
  flush?(): Promise<void>;
  /**
   * Replaces the whole state by the checkpoint file at `path`; `undefined`: by the empty state. Once it resolves, the old
   * state must be gone from the disk too, because the journal then marks the state as trusted.
   */
  reset(path: string | undefined): Promise<void>;
}

export type Role = "leader" | "standby";

export type Proposed<Result> = { readonly index: number; readonly result: Result };

export type JournalStatus = {
  readonly type: JournalType;
  readonly role: Role;
  readonly term: number;
  readonly firstIndex: number;
  readonly lastIndex: number;
  readonly commitIndex: number;
  readonly appliedIndex: number;
  readonly checkpointIndex: number;
  readonly bytes: number;
  /** Present if an external service elects the primary. */
  readonly election?: {
    /** The service is reachable. Without it a primary continues, but no other master can take over. */
    readonly connected: boolean;
    readonly candidates: number;
    /** Why this master cannot participate in the election. */
    readonly problem?: string;
  };
};

/** A master, as its journal knows it. */
export type JournalMember = {
  readonly id: string;
  /** `host:port` for the journal's own traffic; empty if it has none. */
  readonly address: string;
  /** The RPC address for clients and workers; `undefined` while the peer does not respond. */
  readonly rpc: string | undefined;
  readonly http: string | undefined;
  readonly voter: boolean;
  readonly leader: boolean;
  /** As of its last report; `undefined`: unknown. */
  readonly appliedIndex: number | undefined;
  /** The index of the state that the digest describes. */
  readonly digestIndex: number | undefined;
  readonly digest: string | undefined;
  /** Highest feature level that its software understands; `undefined`: not reported yet. */
  readonly featureLevel: number | undefined;
  /** Its release, as of its last report. Absent if unknown. */
  readonly software?: string | undefined;
  /** Its wall-clock time when this machine's monotonic clock was 0, according to its last report. Absent if unknown. */
  readonly clockEpochMs?: number | undefined;
  /** Added, but no disk has joined under this id yet, so the id can be reused after removal. */
  readonly awaited?: boolean;
  /** Why this master recently refused a peer with this id. */
  readonly refused?: string | undefined;
  /** As of its last report. Absent if that is old. */
  readonly health?: MasterHealth | undefined;
  /** The digest of its copy of `declared.file`, which the journal only carries. */
  readonly declaredDigest?: string | undefined;
  /** It has sent a message within the last seconds. */
  readonly reachable: boolean;
};

export type MemberChange =
  /** Joins as a learner. */
  | { readonly kind: "add"; readonly id: string; readonly address: string }
  /** Promotes a learner to a voter, after waiting until it has caught up. */
  | { readonly kind: "promote"; readonly id: string }
  | { readonly kind: "remove"; readonly id: string };

/** The additional operations of journals with several masters. The local journal responds `unsupported`. */
export interface JournalCluster {
  /** The members as this master knows them. Works on any master. */
  members(): readonly JournalMember[];
  /** Ids of masters that were removed, which no other disk may have. Absent if the journal allows ids to be reused. */
  removed?(): readonly string[];
  /** Called immediately when the leader, the members, or their addresses or feature levels change. */
  onMembersChange(listener: () => void): void;
  /**
   * Leader only. Resolves when the change is committed and no longer joint. Throws `not-leader`, `invalid`,
   * `overloaded` (one change at a time) or `timeout`.
   */
  changeMembers(change: MemberChange, signal?: AbortSignal): Promise<void>;
  /** Leader only. Hands over to `id`, or to the most advanced voter. Resolves when another master leads. */
  transferLeadership(id: string | undefined, signal?: AbortSignal): Promise<void>;
  /** Milliseconds since the local state was last known to be current; `undefined`: never. */
  freshnessMs(): number | undefined;
}

export type SavedCheckpoint = {
  readonly index: number;
  readonly term: number;
  /** The state machine's digest at `index`. */
  readonly digest: string;
  readonly bytes: number;
  readonly xxh64: string;
  readonly path: string;
  /** The encoded membership at that index. Absent for a local journal. */
  readonly configuration?: object | undefined;
};

/** This master's steps in a move to another journal (docs/internals/migration.md). */
export interface JournalMoves {
  report(): MoveReport;
  /** Idempotent. Throws `invalid`, `already-exists` while another move is prepared. */
  prepare(plan: MovePlan): Promise<MoveReport>;
  /** Leader only. Ends the active journal. Resolves when this master has opened the new one. */
  commit(move: string, members: Readonly<Record<string, MoveMember>>): Promise<MoveReport>;
  /**
   * Undoes `prepare`. Throws `invalid` once the mark is committed. Abort on the leader first, which prevents a commit.
   */
  abort(move: string): Promise<MoveReport>;
}

export interface Journal<Result> {
  /** Recovers, and resolves when every durable entry is applied. Rejects with `corrupt` naming file and offset, never drops acknowledged entries. */
  start(): Promise<void>;
  readonly role: Role;
  /** The leader's RPC address (`host:port`), if known. */
  readonly leaderAddress: string | undefined;
  /** The progress of this master's writes. Call it at least once a second. `undefined` while no journal is open. */
  health(): MasterHealth | undefined;
  /** `undefined`: this journal has one member. */
  readonly cluster: JournalCluster | undefined;
  /**
   * For a journal that can migrate: like `JournalCluster.onMembersChange`, for the current journal and all later ones.
   */
  onMembersChange?(listener: () => void): void;
  readonly moves?: JournalMoves | undefined;
  /** Called at every change of role, also during `start`. */
  onRoleChange(listener: (role: Role) => void): void;
  /**
   * Makes the command durable, applies it, and resolves with its result. Rejects with `not-leader` or `overloaded`
   * (never appended, outcome none), `no-space` (likewise), `invalid` (empty or too large), or `unknown-outcome`
   * (appended, outcome unknown). The payload must not be modified afterwards.
   */
  propose(payload: Uint8Array): Promise<Proposed<Result>>;
  /** Whether a read of the local state in this tick is linearizable without a barrier. */
  readonly mayRead: boolean;
  /** Resolves when a read of the local state is linearizable: it then sees all that was acknowledged before the call. */
  readBarrier(): Promise<void>;
  /**
   * Committed entries from `fromIndex` on, live. Throws `compacted` if they have been compacted. Ends when the signal
   * fires.
   */
  committed(fromIndex: number, signal: AbortSignal): AsyncIterable<Entry>;
  /** Checkpoints, oldest first. Their files may be removed when newer ones are made. */
  readonly checkpoints: readonly SavedCheckpoint[];
  /** Saves the state, so that the log up to it can be compacted. */
  checkpoint(): Promise<{ readonly index: number; readonly bytes: number; readonly durationMs: number }>;
  status(): JournalStatus;
  /** Refuses new proposals, finishes pending ones, and closes the files. */
  close(): Promise<void>;
}
