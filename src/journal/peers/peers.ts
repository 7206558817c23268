/**
 * The Raft journal's transport interface: Raft messages, checkpoint transfers, identities and progress reports.
 * `tcp-peers.ts` implements it over the network, and the simulator in memory (docs/internals/raft-journal.md).
 *
 * Messages may be lost. One connection never duplicates or reorders them, although Raft would tolerate that.
 */

import type { Address } from "../../base/address.ts";
import type { MasterHealth } from "../../base/status/master-health.ts";
import type { Message, NodeId } from "../../raft/types.ts";
import type { SavedCheckpoint } from "../journal.ts";

/** A master's identity, sent at the start of every connection. */
export type PeerIdentity = {
  readonly clusterId: string;
  readonly id: NodeId;
  /** A random id that `format` gives each disk. */
  readonly incarnation: string;
  /**
   * `host:port` at which other masters can reach it, if it knows. It may have moved since the configuration was
   * written.
   */
  readonly address?: string;
  /** The longest read lease that this process takes as leader. */
  readonly leaseMs?: number;
};

/** What a master reports to the others about itself, once a second and when it changes. */
export type PeerReport = {
  /** `host:port` for clients and workers. */
  readonly rpc: string;
  readonly http: string;
  readonly appliedIndex: number;
  /** Digest of the state at a multiple of `digestEveryEntries`; index 0: none yet. */
  readonly digestIndex: number;
  readonly digest: string;
  /** Release, and the highest feature level that it understands. */
  readonly software: string;
  readonly featureLevel: number;
  /**
   * Set by an initial member that is still bootstrapping and has an unused disk (empty log, term 0): the incarnations
   * that it sees, by member, including its own. The other initial members wait for this
   * (docs/internals/raft-journal.md).
   */
  readonly sees?: Readonly<Record<NodeId, string>> | undefined;
  /** Set by an initial member that has met all others: the incarnations that bootstrapped the cluster, by member. */
  readonly founded?: Readonly<Record<NodeId, string>> | undefined;
  /** The log's disk has no space for more. Absent: false. */
  readonly full?: boolean;
  /** Members that it has reached at another address than the membership's: `host:port` by id. */
  readonly moved?: Readonly<Record<NodeId, string>>;
  /** Its wall-clock time, if it reports one. */
  readonly wallMs?: number;
  readonly health?: MasterHealth;
  readonly declaredDigest?: string | undefined;
};

export type SnapshotMessage = Extract<Message, { readonly type: "snapshot" }>;

/** A checkpoint file with its size and checksum. */
export type CheckpointFile = Omit<SavedCheckpoint, "configuration">;

/** Called by the transport. None of them throws. */
export interface PeerEvents {
  /** Why this peer must be refused, or `undefined`. Called before any of its frames are accepted. */
  refuses(peer: PeerIdentity): string | undefined;
  /** `movedTo`: the `host:port` at which it was reached, if that differs from the one in `setMembers`. */
  onConnected(peer: PeerIdentity, movedTo?: string): void;
  /** All messages of one received chunk, in order. `sender` is from the handshake of their connection. */
  onMessages(messages: readonly Message[], sender: PeerIdentity): void;
  onReport(id: NodeId, report: PeerReport): void;
  /** The connection to this peer broke, so sent messages may be lost. */
  onUnreachable(id: NodeId): void;
  /** No connection with this peer is left, and an attempt to make one has failed. It may still be running. */
  onGone(id: NodeId): void;
  /** The peer refused us, e.g. because it knows another incarnation of us. */
  onRefused(id: NodeId, reason: string): void;
  onSnapshotProgress(to: NodeId): void;
  onSnapshotSent(to: NodeId): void;
  onSnapshotFailed(to: NodeId, reason: string): void;
  /** A checkpoint has arrived complete, is verified, and is durable at `file.path`. */
  onSnapshotReceived(message: SnapshotMessage, file: CheckpointFile): void;
}

export interface Peers {
  /** Starts listening and connecting. Resolves with the listen address. */
  start(self: PeerIdentity, events: PeerEvents): Promise<Address>;
  /** Sets the peers and their addresses: all members but this one. Others are disconnected. */
  setMembers(members: ReadonlyMap<NodeId, Address>): void;
  /** Sends immediately, so call it once per tick. Drops messages that do not fit into the bounded queues. */
  send(messages: readonly Message[]): void;
  /** Sends the newest report to all peers, now and on every new connection. */
  report(report: PeerReport): void;
  /**
   * Streams a checkpoint, then hands `message` to the peer. Each peer has one transfer at a time, and a newer one
   * replaces it.
   */
  sendSnapshot(message: SnapshotMessage, file: CheckpointFile): void;
  close(): Promise<void>;
}
