/** The coordinator's record of one worker in a load; pure. */

import { BlockBitmap } from "../../base/blocks.ts";
import type { WorkerId } from "../../base/ids.ts";
import type { QueuePosition, WindowSize } from "./report.ts";

/** A worker's progress at one moment, in blocks. */
type Mark = { readonly atMs: number; readonly progress: number };

export type Progress = {
  /** Progress in blocks, with fractions, at the last report, and the time of that report. */
  progress: number;
  progressMs: number;
  /** Its recent progress, oldest first. */
  marks: Mark[];
};

export type Participant = Progress & {
  readonly worker: WorkerId;
  /** Its sort key among the participants. */
  readonly rank: string;
  readonly have: BlockBitmap;
  /** Its claims that it does not hold yet, and since when they are its own. */
  readonly claims: Map<number, number>;
  arriving: ReadonlyMap<number, number>;
  /** `progress` is reduced by its `before`. */
  queue: QueuePosition;
  window: WindowSize | undefined;
  session: string;
  sequence: number;
  /** When it last reported, not counting time in which the coordinator was starved. */
  reportedMs: number;
  /** It did not answer a liveness probe, but its kernel accepts connections: the process is starved or stopped. */
  excused: boolean;
  done: boolean;
  /** Blocks that it claimed, ever. */
  granted: number;
  /** Out of the ring, because it is slow or joined late. */
  apart: boolean;
  /** When the worker joined the end of the tail, if it is set apart and in the tail behind the ring. */
  tailedMs: number | undefined;
  /** Its last report before any bytes arrived. */
  start: Mark | undefined;
  /** Out of the ring and without claims, because it is silent. */
  quiet: boolean;
  apartUntilMs: number;
  apartCount: number;
  /** Least time that a report of this session took to arrive, plus the difference of the clocks. */
  clockOffsetMs: number;
  /** Its upstream neighbour, since when, and its smallest lag behind that neighbour. */
  fedBy: WorkerId | undefined;
  fedSinceMs: number;
  lagMinMs: number;
  lagMinBlocks: number;
  /** The last neighbour that fell behind it. */
  victim: WorkerId | undefined;
};

const marksMax = 64;
const markGapMs = 50;
const meanMsMin = 300;

export function newParticipant(worker: WorkerId, rank: string, blockCount: number, nowMs: number): Participant {
  return {
    worker,
    rank,
    have: new BlockBitmap(blockCount),
    claims: new Map(),
    arriving: new Map(),
    queue: { before: 0, after: 0 },
    window: undefined,
    session: "",
    sequence: 0,
    reportedMs: nowMs,
    excused: false,
    done: false,
    granted: 0,
    apart: false,
    tailedMs: undefined,
    start: undefined,
    quiet: false,
    apartUntilMs: 0,
    apartCount: 0,
    clockOffsetMs: Number.POSITIVE_INFINITY,
    progress: 0,
    progressMs: nowMs,
    marks: [],
    fedBy: undefined,
    fedSinceMs: 0,
    lagMinMs: 0,
    lagMinBlocks: 0,
    victim: undefined,
  };
}

export function noteProgress(participant: Progress, progress: number, atMs: number): void {
  participant.progress = progress;
  participant.progressMs = atMs;
  const { marks } = participant;
  const last = marks.at(-1);
  // Record no marks while there is no progress.
  if (last !== undefined && (progress <= last.progress || atMs - last.atMs < markGapMs)) return;
  marks.push({ atMs, progress });
  if (marks.length > marksMax) marks.splice(0, marksMax / 2);
}

/** The second worker's time lag behind the first, at its last report; 0 if it is not behind. */
export function timeBehind({ marks }: Progress, { progress, progressMs }: Progress): number {
  let later: Mark | undefined;
  for (let at = marks.length - 1; at >= 0; at--) {
    const mark = marks[at] as Mark;
    if (mark.progress <= progress) {
      if (later === undefined) return 0;
      const share = (progress - mark.progress) / (later.progress - mark.progress);
      return Math.max(0, progressMs - (mark.atMs + share * (later.atMs - mark.atMs)));
    }
    later = mark;
  }
  // The first worker started ahead, so only its later progress measures time.
  const lastMs = marks.at(-1)?.atMs ?? 0;
  return later === undefined ? 0 : Math.max(0, Math.min(progressMs, lastMs) - later.atMs);
}

/** How many more blocks the other worker had when this one made its last report. */
export function blocksBehind(
  { marks, progress: latest, progressMs: latestMs }: Participant,
  worker: Participant,
): number {
  const atMs = worker.progressMs;
  let later: Mark = { atMs: latestMs, progress: latest };
  if (atMs >= latestMs) return latest - worker.progress;
  for (let at = marks.length - 1; at >= 0; at--) {
    const mark = marks[at] as Mark;
    if (mark.atMs <= atMs) {
      const share = later.atMs === mark.atMs ? 1 : (atMs - mark.atMs) / (later.atMs - mark.atMs);
      return mark.progress + share * (later.progress - mark.progress) - worker.progress;
    }
    later = mark;
  }
  return later.progress - worker.progress;
}

/** Blocks per millisecond over about this long before its last report; undefined if the worker is too new. */
export function recentRate({ marks, progress, progressMs }: Progress, windowMs: number): number | undefined {
  for (let at = marks.length - 1; at >= 0; at--) {
    const mark = marks[at] as Mark;
    if (progressMs - mark.atMs >= windowMs) return (progress - mark.progress) / (progressMs - mark.atMs);
  }
  return undefined;
}

/** Blocks per millisecond since its first bytes; undefined: that was only just now. */
export function meanRate({ start, progress, progressMs }: Participant): number | undefined {
  if (start === undefined || progressMs - start.atMs < meanMsMin) return undefined;
  return (progress - start.progress) / (progressMs - start.atMs);
}
