/** The reports that workers send to a file's coordinator, and the updates that they receive. */

import type { BlockBitmap } from "../../base/blocks.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { RingPlan } from "./route.ts";

/** A claim window: this many runs may be claimed at once, each of `run` blocks. They are spread over `files` (default 1). */
export type WindowSize = { readonly claims: number; readonly run: number; readonly files?: number };

/** The position of a file in a worker's queue, in blocks. */
export type QueuePosition = {
  /** What the worker lacks of the files before and after this one. */
  readonly before: number;
  readonly after: number;
  /** This file's part of a window that is spread over several files. Absent: it gets what `before` leaves. */
  readonly share?: number;
};

/** A worker's schedule for the file's mount. */
export type Schedule = {
  readonly queue?: QueuePosition | undefined;
  readonly window?: WindowSize | undefined;
  /** A new table need not wait for more participants than this. */
  readonly expects?: number | undefined;
};

export type ClaimReport = Schedule & {
  readonly worker: WorkerId;
  /** Reports of a session are numbered, because they can arrive out of order. */
  readonly session: string;
  readonly sequence: number;
  /** By the worker's clock: a saturated link may delay a report by more than a slow worker's lag. */
  readonly madeMs: number;
  /** The blocks that it has, verified. */
  readonly have: BlockBitmap;
  /** Blocks that it is reading from the origin, or may start to read because it believes that they are its claims. */
  readonly reading: readonly number[];
  /** Up to which claims of this table it knew. */
  readonly knows: number;
  /** Blocks of which it has some bytes, and how many. */
  readonly arriving: readonly (readonly [block: number, bytes: number])[];
  /** Blocks that no peer delivered, with their claimants as far as it knows. */
  readonly lost: readonly (readonly [block: number, claimant: WorkerId])[];
  /** Blocks that a reader or peer waits for. */
  readonly wanted: readonly number[];
  /** Blocks that another region waits for. They are claimed regardless of the window, to avoid a deadlock. */
  readonly wantedElsewhere: readonly number[];
  /** The worker has every block and stops reporting. Its blocks stay available. */
  readonly done: boolean;
  /** The worker does not participate in the load, and only queries the claimants of blocks that its readers want. */
  readonly asks: boolean;
  /** The worker has stopped loading the file. */
  readonly leaves: boolean;
  /** The worker knows an earlier table, which had these participants. */
  readonly succeeds: boolean;
  readonly peers: readonly WorkerId[];
  /** The worker asks to choose its blocks by itself, or does so already. */
  readonly alone?: "asks" | "reads" | undefined;
};

/** The changes since the version that the requester knew. */
export type ClaimUpdate = {
  /** The version of the whole table. */
  readonly version: number;
  /** Version of the claims alone, which the requester sends next time. */
  readonly claimsVersion: number;
  /** Runs of blocks and their claimants, in the order of the claims. */
  readonly claims: readonly (readonly [first: number, count: number, claimant: WorkerId])[];
  /** All claimed blocks that must not be read from the origin yet, because another worker may still be reading them. */
  readonly waits: readonly number[];
  readonly plan: RingPlan;
  /** Participants that are in no ring. */
  readonly outside: readonly WorkerId[];
  /** Run length: this many consecutive blocks of one claimant are transferred in sequence. */
  readonly runBlocks: number;
  /** There are rows, and the workers that were expected have joined them. */
  readonly isSettled?: boolean | undefined;
  /** The only participant may choose its blocks by itself. */
  readonly isAlone?: boolean | undefined;
  /** Blocks that a participant has chosen in that way are still arriving. */
  readonly hasHeadStart?: boolean | undefined;
  /** The participant whose window applies, and that window. */
  readonly pacer?: (WindowSize & { readonly worker: WorkerId }) | undefined;
};
