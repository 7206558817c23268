/**
 * Scans a WAL directory for damage, read-only. Recovery stops at the first finding; `journal verify` lists them all.
 *
 * A crash may leave two things at the end of the log: part of an unacknowledged batch (a torn tail), or a new segment
 * that is not in use yet (an unfinished roll). Every other irregularity is damage.
 */

import { defined } from "../../base/defined.ts";
import type { ErrorDetails } from "../../base/error-details.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import { type Disk, readFully } from "../../io/disk/disk.ts";
import { namesIn } from "../directory.ts";
import {
  type DecodedRecord,
  decodeRecord,
  encodeRecord,
  getUint64,
  type RecordBuffer,
  recordBuffer,
  recordHeaderBytes,
  recordType,
  searchBehind,
  segmentSalt,
  type WalRecord,
} from "./record.ts";
import {
  decodeSegmentHeader,
  parseSegmentName,
  type SegmentHeader,
  type SegmentWalk,
  sealBytes,
  sealPayloadBytes,
  segmentHeaderBytes,
  walkSegment,
} from "./segment.ts";
import { type Segment, WalIndex } from "./wal-index.ts";

const pieceBytes = MiB;

export type Finding = {
  /** `note`: legal after a crash, and repaired by the next start. */
  readonly severity: "damage" | "note";
  readonly file: string;
  readonly offset: number;
  /** Index of the entry concerned, where known. */
  readonly index?: number | undefined;
  readonly message: string;
};

export type ReadWalOptions = {
  readonly disk: Disk;
  readonly directory: string;
  /** `undefined`: any, but all the same. */
  readonly clusterId: ClusterId | undefined;
  /** Bytes of the newest segments that are checked record by record. Older segments: only header and seal. */
  readonly walkBytes: number;
  /** Also scan the segments in which the term changes, or that contain memberships. */
  readonly needsTerms?: boolean;
  /** Receives each finding of damage. If it throws, the scan ends. */
  readonly onFinding: (finding: Finding) => void;
  /** Receives every valid record of the scanned segments, in write order. Its payload is valid only during the call. */
  readonly onRecord?: (record: DecodedRecord, segment: Segment, offset: number) => void;
};

export type WalState = {
  readonly segments: readonly Segment[];
  /** Older segments that a reset of the log has made void. */
  readonly voidPaths: readonly string[];
  readonly index: WalIndex;
  /** The offset of the next record in the last segment, and the CRC that it continues. */
  readonly tail: { readonly offset: number; readonly crc: number };
  /** End of the bytes that a crash left after the tail, if valid records are among them. */
  readonly tornEnd: number;
  /** The seal that an unfinished roll owes to the last segment but one. */
  readonly owedSeal: { readonly path: string; readonly offset: number; readonly bytes: Uint8Array } | undefined;
};

/** For recovery: throws at the first damage. */
export function throwFinding(finding: Finding): void {
  if (finding.severity === "damage") throw corruption(finding);
}

export function corruption(damage: Omit<Finding, "severity">): HeadpondError {
  const { file, offset, index } = damage;
  const details: ErrorDetails = { file, offset, ...defined({ index }) };
  return new HeadpondError("corrupt", describeFinding(damage), { details });
}

export function describeFinding({ file, offset, index, message }: Omit<Finding, "severity">): string {
  return `${file}: offset ${offset}${index === undefined ? "" : `, index ${index}`}: ${message}`;
}

/** The damage that an error describes. `about`: the file that it is in if the error names none. */
export function findingOf(error: HeadpondError, about: string): Finding {
  const named = error.details?.["file"];
  const file = typeof named === "string" ? named : about;
  return { severity: "damage", file, offset: 0, message: error.message.replace(`${file}: offset 0: `, "") };
}

export async function readWal(options: ReadWalOptions): Promise<WalState> {
  const { disk, directory, onFinding } = options;
  const all = await readHeaders(options);
  const freshAt = all.findLastIndex((segment) => segment.header.fresh);
  const segments = freshAt <= 0 ? all : all.slice(freshAt);
  const voidPaths = freshAt <= 0 ? [] : all.slice(0, freshAt).map((segment) => segment.path);
  const index = new WalIndex();
  let tail = { offset: segmentHeaderBytes, crc: 0 };
  let tornEnd = 0;
  let owedSeal: WalState["owedSeal"];
  if (segments.length === 0) {
    const message = "no WAL segment: the log is missing (is it on a disk that is not mounted?)";
    onFinding({ severity: "damage", file: directory, offset: 0, message });
    return { segments, voidPaths, index, tail, tornEnd, owedSeal };
  }
  const walked = await segmentsToWalk(options, segments);
  let buffer: RecordBuffer | undefined;
  for (const [at, segment] of segments.entries()) {
    const { header, path } = segment;
    const before = segments[at - 1];
    const next = segments[at + 1];
    const found = findingsIn(path, onFinding);
    if (before !== undefined && header.sequence !== before.header.sequence + 1) {
      const message = `missing segment: number ${header.sequence} follows number ${before.header.sequence}`;
      found.damage(0, message, index.lastIndex + 1);
    }
    index.enter(segment);
    if (!walked.has(at)) {
      await checkSeal(disk, segment, next, found);
      continue;
    }
    buffer = await readWhole(disk, path, header.segmentBytes, buffer);
    segment.walked = true;
    const walk = walkSegment(buffer, header, (record, offset, previousCrc) => {
      const wrong = index.add(segment, record, offset, previousCrc, record.end);
      if (wrong !== undefined) found.damage(offset, `the record ${wrong}`, record.index);
      options.onRecord?.(record, segment, offset);
    });
    if (next === undefined) {
      tail = { offset: walk.end, crc: walk.crc };
      tornEnd = checkTail(buffer, header, walk, index, found);
    } else if (walk.sealed) {
      if (next.header.sequence === header.sequence + 1) checkLink(segment, next, walk.end, walk.crc, found);
    } else {
      owedSeal = at + 2 === segments.length ? await owedSealOf(disk, segment, next, index, walk) : undefined;
      if (owedSeal !== undefined) found.note(walk.end, "the next segment was begun and not entered");
      else found.damage(walk.end, describeDefect(walk.defect, "other segments follow"), index.lastIndex + 1);
    }
  }
  return { segments, voidPaths, index, tail, tornEnd, owedSeal };
}

/** Collects the findings in one file. */
type Findings = {
  readonly damage: (offset: number, message: string, index?: number) => void;
  readonly note: (offset: number, message: string) => void;
};

function findingsIn(file: string, onFinding: (finding: Finding) => void): Findings {
  return {
    damage: (offset, message, index) => onFinding({ severity: "damage", file, offset, index, message }),
    note: (offset, message) => onFinding({ severity: "note", file, offset, message }),
  };
}

/**
 * Checks that the log ends where the records of its last segment do. Returns the end of a torn batch after them, or 0.
 */
function checkTail(
  source: RecordBuffer,
  { sequence }: SegmentHeader,
  walk: SegmentWalk,
  index: WalIndex,
  found: Findings,
): number {
  if (walk.sealed) {
    found.damage(walk.end, `missing segment: number ${sequence} is sealed and number ${sequence + 1} is not there`);
    return 0;
  }
  const { proof, end } = searchBehind(source, walk.end, segmentSalt(sequence), walk.crc);
  if (proof !== undefined) {
    const evidence = `the sound record ${proof.index} follows at offset ${proof.offset}`;
    found.damage(walk.end, describeDefect(walk.defect, evidence), index.lastIndex + 1);
    return 0;
  }
  if (end <= walk.end) return 0;
  found.note(walk.end, "torn tail: part of a batch that was never acknowledged");
  return end;
}

function headerOf(
  buffer: RecordBuffer,
  path: string,
  onFinding: ReadWalOptions["onFinding"],
): SegmentHeader | undefined {
  try {
    return decodeSegmentHeader(buffer, path);
  } catch (error) {
    if (!isHeadpondError(error, "corrupt")) throw error;
    onFinding(findingOf(error, path));
    return undefined;
  }
}

/** Returns the segments with a valid header, by sequence, and reports findings for the others. */
async function readHeaders({ disk, directory, clusterId, onFinding }: ReadWalOptions): Promise<Segment[]> {
  const segments: Segment[] = [];
  const names = (await namesIn(disk, directory)).filter((name) => parseSegmentName(name) !== undefined).sort();
  for (const name of names) {
    const path = `${directory}/${name}`;
    const found = findingsIn(path, onFinding);
    const file = await disk.open(path, "read");
    try {
      const buffer = recordBuffer(segmentHeaderBytes);
      const { sizeBytes } = await file.stat();
      await readFully(file, buffer.bytes, 0);
      const header = headerOf(buffer, path, onFinding);
      if (header === undefined) continue;
      const named = parseSegmentName(name);
      const expected = clusterId ?? segments[0]?.header.clusterId ?? header.clusterId;
      if (header.sequence !== named?.sequence || header.firstIndex !== named.firstIndex) {
        found.damage(
          0,
          `misplaced segment: its header says number ${header.sequence}, first index ${header.firstIndex}`,
        );
      } else if (header.clusterId !== expected) {
        found.damage(0, `foreign segment: it belongs to cluster ${header.clusterId}, not ${expected}`);
      } else if (sizeBytes !== header.segmentBytes) {
        const message = `the file has ${sizeBytes} bytes, its header says ${header.segmentBytes}: it was cut or extended`;
        found.damage(Math.min(sizeBytes, header.segmentBytes), message);
        if (sizeBytes > header.segmentBytes) segments.push({ path, header, walked: false, readers: 0 });
      } else segments.push({ path, header, walked: false, readers: 0 });
    } finally {
      await file.close();
    }
  }
  return segments;
}

/** Selects the segments to scan: those within the byte limit, and older ones whose header and seal are not enough. */
async function segmentsToWalk(options: ReadWalOptions, segments: readonly Segment[]): Promise<ReadonlySet<number>> {
  const { disk, walkBytes, needsTerms = false } = options;
  let from = segments.length - 1;
  let bytes = (segments[from] as Segment).header.segmentBytes;
  // The last but one owes a seal if the roll to the last was not finished.
  if (from > 0 && !(await isSealed(disk, segments[from - 1] as Segment, segments[from] as Segment)))
    bytes += (segments[--from] as Segment).header.segmentBytes;
  while (from > 0 && bytes + (segments[from - 1] as Segment).header.segmentBytes <= walkBytes) {
    bytes += (segments[--from] as Segment).header.segmentBytes;
  }
  const walked = new Set<number>();
  for (let at = from; at < segments.length; at++) walked.add(at);
  for (let at = 0; at < from; at++) {
    const segment = segments[at] as Segment;
    const next = segments[at + 1] as Segment;
    const seal = await readSeal(disk, segment, next);
    // A truncation changes what is known of the segments before it.
    const truncates = seal === undefined || getUint64(seal.view, recordHeaderBytes) !== 0;
    if (truncates || (needsTerms && !isUniform(segment.header, next.header))) walked.add(at);
  }
  return walked;
}

/** Whether all entries of a segment without truncations are of one term, and none is a membership. */
function isUniform(header: SegmentHeader, next: SegmentHeader): boolean {
  if (header.configurationIndex === undefined || next.configurationIndex === undefined) return false;
  return header.previousTerm === next.previousTerm && header.configurationIndex === next.configurationIndex;
}

/** Whether the seal of `segment` exists, is intact, and is the one that `next` continues. */
async function isSealed(disk: Disk, segment: Segment, next: Segment): Promise<boolean> {
  const { previousEnd, seed, sequence } = next.header;
  const offset = previousEnd - sealBytes - 4;
  if (offset < segmentHeaderBytes || previousEnd > segment.header.segmentBytes) return false;
  if (sequence !== segment.header.sequence + 1) return false;
  // Includes the previous record's CRC, which the seal's CRC continues.
  const buffer = recordBuffer(4 + sealBytes);
  const file = await disk.open(segment.path, "read");
  try {
    await readFully(file, buffer.bytes, offset);
  } finally {
    await file.close();
  }
  const salt = segmentSalt(segment.header.sequence);
  const seal = decodeRecord(buffer, 4, salt, buffer.view.getUint32(0, true), offset);
  return typeof seal !== "string" && seal.type === recordType.seal && seal.crc === seed;
}

/** The bytes where the seal of `segment` must be, if they are within the file. */
async function readSeal(disk: Disk, segment: Segment, next: Segment | undefined): Promise<RecordBuffer | undefined> {
  const offset = (next?.header.previousEnd ?? 0) - sealBytes;
  if (offset < segmentHeaderBytes || offset + sealBytes > segment.header.segmentBytes) return undefined;
  const buffer = recordBuffer(sealBytes);
  const file = await disk.open(segment.path, "read");
  try {
    await readFully(file, buffer.bytes, offset);
  } finally {
    await file.close();
  }
  return buffer;
}

async function checkSeal(disk: Disk, segment: Segment, next: Segment | undefined, found: Findings): Promise<void> {
  const seal = await readSeal(disk, segment, next);
  if (next === undefined || next.header.sequence !== segment.header.sequence + 1) return;
  const crc = seal?.view.getUint32(sealBytes - 4, true);
  if (crc === undefined)
    found.damage(0, `segment number ${next.header.sequence} says that this one ends at ${next.header.previousEnd}`);
  else checkLink(segment, next, next.header.previousEnd, crc, found);
}

function checkLink(segment: Segment, next: Segment, end: number, crc: number, found: Findings): void {
  if (next.header.seed === crc && next.header.previousEnd === end) return;
  found.damage(
    end - sealBytes,
    `its end does not fit segment number ${segment.header.sequence + 1}, which continues another one`,
  );
}

/** The seal that is missing at the end of `segment` if the roll to `next` was cut short by a crash. */
async function owedSealOf(
  disk: Disk,
  segment: Segment,
  next: Segment,
  index: WalIndex,
  walk: { readonly end: number; readonly crc: number },
): Promise<WalState["owedSeal"]> {
  const { bytes, crc } = encodeSeal(segment.header, index, walk.end, walk.crc);
  if (next.header.seed !== crc || next.header.previousEnd !== walk.end + sealBytes) return undefined;
  const source = await readWhole(disk, next.path, next.header.segmentBytes, undefined);
  const first = decodeRecord(source, segmentHeaderBytes, segmentSalt(next.header.sequence), next.header.seed);
  return typeof first === "string" ? { path: segment.path, offset: walk.end, bytes } : undefined;
}

/** The record that ends a segment, as it is now at `offset`. */
export function encodeSeal(
  header: SegmentHeader,
  index: WalIndex,
  offset: number,
  previousCrc: number,
): { readonly bytes: Uint8Array; readonly crc: number } {
  const payload = recordBuffer(sealPayloadBytes);
  payload.view.setUint32(0, index.lowestVoid >>> 0, true);
  payload.view.setUint32(4, Math.floor(index.lowestVoid / 2 ** 32), true);
  const target = recordBuffer(sealBytes);
  const record: WalRecord = {
    type: recordType.seal,
    index: index.lastIndex + 1,
    term: index.lastTerm,
    payload: payload.bytes,
  };
  const crc = encodeRecord(target, 0, record, offset, segmentSalt(header.sequence), previousCrc);
  return { bytes: target.bytes, crc };
}

/**
 * Reads a whole file, into `reuse` if its size matches. Copies through a small buffer and skips zeros, which make up
 * most of a segment, to avoid faulting in those pages.
 */
export async function readWhole(
  disk: Disk,
  path: string,
  sizeBytes: number,
  reuse: RecordBuffer | undefined,
): Promise<RecordBuffer> {
  const isReused = reuse?.bytes.length === sizeBytes;
  const buffer = isReused ? reuse : recordBuffer(sizeBytes);
  const pieceLength = Math.min(sizeBytes, pieceBytes);
  const piece = new Uint8Array(pieceLength);
  const zeros = new Uint8Array(pieceLength);
  const file = await disk.open(path, "read");
  try {
    let done = 0;
    while (done < sizeBytes) {
      const count = await file.read(piece.subarray(0, sizeBytes - done), done);
      if (count === 0) break;
      const read = piece.subarray(0, count);
      if (isReused || Buffer.compare(read, zeros.subarray(0, count)) !== 0) buffer.bytes.set(read, done);
      done += count;
    }
    if (isReused) buffer.bytes.fill(0, done);
  } finally {
    await file.close();
  }
  return buffer;
}

function describeDefect(defect: string | undefined, evidence: string): string {
  const what =
    defect === "absent"
      ? "there is no record"
      : defect === "checksum"
        ? "the record's checksum does not match"
        : "this is not a record";
  return `${what}, but ${evidence}`;
}
