/** What a worker tells the coordinator of a file, and what it is told. */

import type { BlockBitmap } from "../../base/blocks.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { RingPlan } from "./route.ts";

export type ClaimReport = {
  readonly worker: WorkerId;
  /** Grows with each report of one session. Reports overtake each other: what an older one holds is out of date. */
  readonly session: string;
  readonly sequence: number;
  /** When it was made, by the worker's own clock: a full line may hold it up for longer than a slow worker is behind. */
  readonly madeMs: number;
  /** What it holds, checked. */
  readonly have: BlockBitmap;
  /** Blocks that it reads from the origin now, or may begin to read at any time, because it takes them for its own. */
  readonly reading: readonly number[];
  /** Up to which claims of this table it knew. */
  readonly knows: number;
  /** Blocks of which it has some bytes, and how many. */
  readonly arriving: readonly (readonly [block: number, bytes: number])[];
  /** Blocks that it could get from nobody, and who claimed them as far as it knows. */
  readonly lost: readonly (readonly [block: number, claimant: WorkerId])[];
  /** Blocks that somebody waits for. */
  readonly wanted: readonly number[];
  /** Blocks that another egress domain waits for, which may itself be waited for: they are claimed however many are. */
  readonly wantedElsewhere: readonly number[];
  /** It has everything, and reports no more: what it holds stays there. */
  readonly done: boolean;
  /** It loads nothing, and asks who brings the blocks in that its readers want. */
  readonly asks: boolean;
  /** It loads the file no more. */
  readonly leaves: boolean;
  /** It knows of an older table, in which these took part. */
  readonly succeeds: boolean;
  readonly peers: readonly WorkerId[];
};

/** What has changed since the version that the asker knew. */
export type ClaimUpdate = {
  /** Of everything. */
  readonly version: number;
  /** Of the claims alone: what the asker says next time. */
  readonly claimsVersion: number;
  /** Runs of blocks and their claimants, in the order of the claims. */
  readonly claims: readonly (readonly [first: number, count: number, claimant: WorkerId])[];
  /** Claimed blocks that must not be read from the origin yet: somebody else may still do. All of them. */
  readonly waits: readonly number[];
  readonly plan: RingPlan;
  /** Who takes part and is in no ring. */
  readonly outside: readonly WorkerId[];
  /** So many blocks that follow each other and have one claimant come one after the other. */
  readonly runBlocks: number;
};
