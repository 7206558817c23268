/**
 * The leader election interface of the shared journal. Election provides liveness only: the store decides which writes
 * commit and which reads are current (docs/internals/shared-journal.md). `zookeeper-election.ts` implements it.
 */

/** A master that participates in the election. */
export type Candidate = {
  readonly id: string;
  /** The RPC address for clients and workers, `host:port`. */
  readonly rpc: string;
  readonly http: string;
  readonly featureLevel: number;
};

export type ElectionView = {
  /**
   * This master should try to claim an epoch. Stays true for an announced leader while the election service is down. A
   * master that cannot lead (no storage, damage) must yield, or the cluster has no leader.
   */
  readonly shouldLead: boolean;
  /** The candidate that last announced its leadership, with its epoch. Being elected is not enough. */
  readonly leader: { readonly id: string; readonly epoch: number } | undefined;
  readonly candidates: readonly Candidate[];
  /** Former candidates that were not removed and may return. */
  readonly absent?: readonly Candidate[];
  /** Whether the election service responds. A view that is not connected may be stale. */
  readonly connected: boolean;
  /** Why this master cannot participate, e.g. the election service has another cluster's masters at that root. */
  readonly problem?: string | undefined;
};

export interface Election {
  readonly view: ElectionView;
  onChange(listener: (view: ElectionView) => void): void;
  /** Joins the election. Resolves without waiting for the service, which is retried indefinitely. */
  start(): Promise<void>;
  /** The store has accepted a write of this master's takeover, so the takeover is at most slow, and may continue. */
  progressed?(): void;
  /** Announces that this master has claimed `epoch` and leads. Used for status and to redirect clients. */
  announce(epoch: number): void;
  /**
   * Steps back at once: to the end of the queue, or in favor of `id`. If the service is down, a call without `id` takes
   * effect locally and is published later, and a call with `id` rejects. `not-found`: `id` is not a candidate.
   */
  yieldTo(id: string | undefined, signal?: AbortSignal): Promise<void>;
  /** Permanently removes an absent master. Throws `not-found`, or `invalid` if it is still a candidate. */
  forget?(id: string): Promise<void>;
  /** Leaves at once, so that the successor need not wait for a session to expire. */
  close(): Promise<void>;
}
