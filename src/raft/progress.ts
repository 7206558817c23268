/**
 * The leader's replication progress and flow control for one member.
 *
 * - `probe`: the point where the logs diverge is unknown. One append is sent until it or a heartbeat gets a response.
 * - `replicate`: appends are pipelined, within a window of messages and bytes.
 * - `snapshot`: the needed entries were compacted. Only heartbeats are sent until the snapshot ends or times out.
 *
 * The leader can leave every state without the member's help. `match` never decreases: a lower response is stale.
 */

import { assert } from "../base/assert.ts";

export type ProgressState = "probe" | "replicate" | "snapshot";

type Window = { readonly inflightMessages: number; readonly inflightBytes: number };

export class Progress {
  readonly #window: Window;
  #state: ProgressState = "probe";
  /** The highest index known to be durable on the member and to match the leader's log. match < next. */
  #match = 0;
  /** The first entry that the next append carries. */
  #next: number;
  /** In `probe`: an append is in flight. */
  #probing = false;
  /** In `replicate`: send once even without new entries, to detect lost appends. */
  #nudged = false;
  /** The last index and size of each append in flight. */
  #inflight: { readonly lastIndex: number; readonly bytes: number }[] = [];
  #inflightBytes = 0;
  #snapshotIndex = 0;
  #snapshotDelivered = false;
  #snapshotSinceMs = 0;
  /** The commit index last sent to the member. */
  sentCommit = 0;
  /** When it last answered, by the leader's count of ticks. */
  activeAtMs: number;
  /** The send time of the newest message that it has answered, by the leader's clock. */
  leasedAtMs = Number.NEGATIVE_INFINITY;
  /** Latest round of heartbeats that it answered. */
  round = 0;

  constructor(next: number, activeAtMs: number, window: Window) {
    this.#next = next;
    this.activeAtMs = activeAtMs;
    this.#window = window;
  }

  get state(): ProgressState {
    return this.#state;
  }

  get match(): number {
    return this.#match;
  }

  get next(): number {
    return this.#next;
  }

  get isPaused(): boolean {
    if (this.#state === "replicate") return this.#isFull();
    return this.#state === "snapshot" || this.#probing;
  }

  /** Whether to send when the log ends before `next`. */
  get wantsContact(): boolean {
    return this.#state === "probe" || this.#nudged;
  }

  /** Records an append in flight with entries up to `lastIndex` (`next - 1` if it has none). */
  sent(lastIndex: number, bytes: number): void {
    assert(!this.isPaused, "nothing is sent to a paused member");
    this.#nudged = false;
    if (this.#state === "probe") {
      this.#probing = true;
      return;
    }
    if (lastIndex < this.#next) return;
    this.#next = lastIndex + 1;
    this.#inflight.push({ lastIndex, bytes });
    this.#inflightBytes += bytes;
  }

  /** Records that the member has all entries up to `index`. Returns whether that is new. */
  acknowledged(index: number, firstIndex: number): boolean {
    const isNew = index > this.#match;
    const found = this.#state === "probe" && index >= this.#match;
    this.#match = Math.max(this.#match, index);
    this.#next = Math.max(this.#next, this.#match + 1);
    while (this.#inflight[0] !== undefined && this.#inflight[0].lastIndex <= index) this.#freeOldest();
    // A snapshot is also over when the member got far enough by other means.
    const caughtUp = this.#state === "snapshot" && this.#match + 1 >= firstIndex;
    if (found || caughtUp) this.#become("replicate", this.#match + 1);
    return isNew;
  }

  /** The member lacks `prevIndex`; `hintIndex` is the last that may be shared. Returns whether to retry from there. */
  rejected(prevIndex: number, hintIndex: number): boolean {
    // Appends can be reordered, so ignore a rejection of entries that are known to match.
    if (prevIndex <= this.#match || this.#state === "snapshot") return false;
    if (this.#state === "replicate") {
      this.#become("probe", this.#match + 1);
      return true;
    }
    if (prevIndex !== this.#next - 1) return false;
    this.#become("probe", Math.max(this.#match + 1, Math.min(prevIndex, hintIndex + 1)));
    return true;
  }

  /** The member is alive, so earlier unanswered appends were lost. */
  answeredHeartbeat(lastIndex: number): void {
    this.#probing = false;
    if (this.#state !== "replicate" || this.#match >= lastIndex) return;
    if (this.#isFull()) this.#freeOldest();
    this.#nudged = true;
  }

  /** Messages sent since the last response may be lost. */
  unreachable(): void {
    if (this.#state === "replicate") this.#become("probe", this.#match + 1);
  }

  snapshotStarted(index: number, nowMs: number): void {
    this.#become("snapshot", this.#next);
    this.#snapshotIndex = index;
    this.#snapshotSinceMs = nowMs;
  }

  snapshotProgressed(nowMs: number): void {
    this.#snapshotSinceMs = nowMs;
  }

  /** The snapshot has arrived and is being installed. */
  snapshotSent(nowMs: number): void {
    if (this.#state !== "snapshot") return;
    this.#snapshotDelivered = true;
    this.#snapshotSinceMs = nowMs;
  }

  /** The retry waits for a response from the member. */
  snapshotFailed(): void {
    if (this.#state !== "snapshot") return;
    const next = this.#snapshotDelivered ? Math.max(this.#match, this.#snapshotIndex) + 1 : this.#match + 1;
    this.#become("probe", next);
    this.#probing = true;
  }

  isSnapshotOverdue(nowMs: number, timeoutMs: number): boolean {
    return this.#state === "snapshot" && nowMs - this.#snapshotSinceMs > timeoutMs;
  }

  /** `replicate match=7 next=9 inflight=1`. */
  describe(): string {
    const { state, match, next } = this;
    const more =
      state === "snapshot"
        ? ` snapshot=${this.#snapshotIndex}`
        : `${this.isPaused ? " paused" : ""}${this.#inflight.length > 0 ? ` inflight=${this.#inflight.length}` : ""}`;
    return `${state} match=${match} next=${next}${more}`;
  }

  #isFull(): boolean {
    return this.#inflight.length >= this.#window.inflightMessages || this.#inflightBytes >= this.#window.inflightBytes;
  }

  #freeOldest(): void {
    this.#inflightBytes -= this.#inflight.shift()?.bytes ?? 0;
  }

  #become(state: ProgressState, next: number): void {
    this.#state = state;
    this.#next = next;
    this.#probing = false;
    this.#nudged = false;
    this.#inflight = [];
    this.#inflightBytes = 0;
    this.#snapshotDelivered = false;
  }
}
