/**
 * Inspects a journal directory without a running master: `journal status|dump|verify --dir`. Read-only and lock-free,
 * so on a journal in use the newest batch may look torn.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { checkpointDirectory, type JournalMeta, namesIn, readMeta, walDirectory } from "../directory.ts";
import type { Entry } from "../journal.ts";
import { describeFinding, type Finding, findingOf, readWal, readWhole, throwFinding } from "../log/read-wal.ts";
import { isEntryType, type RecordType, recordType } from "../log/record.ts";
import { walkSegment } from "../log/segment.ts";
import { checkNoMember, readIdentity } from "../raft/identity.ts";
import { type Checkpoint, parseManifestName, readManifest, verifyCheckpoint } from "../state/checkpoints.ts";

export type DumpedRecord = {
  readonly type: "entry" | "hard-state" | "truncate" | "seal" | "mark" | "configuration";
  readonly index: number;
  readonly term: number;
  /** Size of the payload. */
  readonly bytes: number;
  readonly file: string;
  readonly offset: number;
  readonly payload: Uint8Array;
};

export type VerifyReport = {
  /** No damage was found. Leftovers of a crash do not count. */
  readonly ok: boolean;
  readonly clusterId: string | undefined;
  readonly segments: number;
  readonly firstIndex: number;
  readonly lastIndex: number;
  readonly lastTerm: number;
  readonly entries: number;
  readonly bytes: number;
  readonly checkpoints: readonly Checkpoint[];
  /** Each names file, offset and, where known, index. */
  readonly findings: readonly string[];
  /** The same findings, structured. */
  readonly details: readonly Finding[];
};

const typeNames: Readonly<Record<RecordType, DumpedRecord["type"]>> = {
  [recordType.entry]: "entry",
  [recordType.hardState]: "hard-state",
  [recordType.truncate]: "truncate",
  [recordType.seal]: "seal",
  [recordType.mark]: "mark",
  [recordType.configuration]: "configuration",
};

/** The status that is available without reading the whole log. Throws `not-found`, `corrupt`. */
export async function journalStatusAtRest(
  disk: Disk,
  directory: string,
): Promise<{
  readonly meta: JournalMeta;
  readonly term: number;
  readonly firstIndex: number;
  readonly lastIndex: number;
  readonly checkpointIndex: number;
  readonly bytes: number;
}> {
  const meta = await readMeta(disk, directory);
  const onFinding = throwFinding;
  const wal = await readWal({
    disk,
    directory: walDirectory(directory),
    clusterId: meta.clusterId,
    walkBytes: 0,
    onFinding,
  });
  const checkpoints = await manifests(disk, directory, onFinding);
  return {
    meta,
    term: Math.max(wal.index.hardState.term, wal.index.lastTerm),
    firstIndex: wal.index.firstIndex,
    lastIndex: wal.index.lastIndex,
    checkpointIndex: checkpoints.at(-1)?.index ?? 0,
    bytes: wal.segments.reduce((sum, { header }) => sum + header.segmentBytes, 0),
  };
}

/**
 * Yields every record in write order, starting with the segment that contains `fromIndex`, including entries that a
 * later truncation voided. Throws `corrupt` when it reaches damage.
 */
export async function* dumpJournal(
  disk: Disk,
  directory: string,
  fromIndex = 1,
): AsyncGenerator<DumpedRecord, void, void> {
  const { clusterId } = await readMeta(disk, directory);
  const findings: Finding[] = [];
  const onFinding = (finding: Finding): void => {
    if (finding.severity === "damage") findings.push(finding);
  };
  const { segments } = await readWal({ disk, directory: walDirectory(directory), clusterId, walkBytes: 0, onFinding });
  for (const [at, segment] of segments.entries()) {
    const { header, path } = segment;
    if ((segments[at + 1]?.header.firstIndex ?? Number.POSITIVE_INFINITY) <= fromIndex) continue;
    const source = await readWhole(disk, path, header.segmentBytes, undefined);
    const records: DumpedRecord[] = [];
    const walk = walkSegment(source, header, ({ type, index, term, payload }, offset) => {
      if (index >= fromIndex)
        records.push({ type: typeNames[type], index, term, bytes: payload.length, file: path, offset, payload });
    });
    yield* records;
    const found = findings.find(({ file }) => file === path);
    if (found !== undefined) throwFinding(found);
    if (!walk.sealed && at < segments.length - 2) {
      throwFinding({
        severity: "damage",
        file: path,
        offset: walk.end,
        message: "the records end before the segment does",
      });
    }
  }
  for (const finding of findings) throwFinding(finding);
}

/** The checkpoints according to their manifests, oldest first. Damaged manifests are skipped. */
export async function checkpointsAtRest(disk: Disk, directory: string): Promise<readonly Checkpoint[]> {
  return manifests(disk, directory, () => {});
}

/**
 * Yields the effective entries from `fromIndex` on, in batches. Truncated entries are omitted, and memberships are
 * empty. Reads the log twice, because a truncation follows the entries that it voids. Throws `corrupt` at damage.
 */
export async function* effectiveEntries(
  disk: Disk,
  directory: string,
  fromIndex: number,
): AsyncGenerator<readonly Entry[], void, void> {
  const truncations: { readonly at: number; readonly index: number }[] = [];
  let position = 0;
  for await (const { type, index } of dumpJournal(disk, directory, fromIndex)) {
    position++;
    if (type === "truncate") truncations.push({ at: position, index });
  }
  position = 0;
  let piece: Entry[] = [];
  let bytes = 0;
  for await (const { type, index, term, payload } of dumpJournal(disk, directory, fromIndex)) {
    position++;
    while (truncations[0] !== undefined && truncations[0].at <= position) truncations.shift();
    if ((type !== "entry" && type !== "configuration") || truncations.some((cut) => cut.index <= index)) continue;
    piece.push({ index, term, payload: type === "entry" ? payload : new Uint8Array(0) });
    bytes += payload.length;
    if (bytes < pieceBytes && piece.length < pieceEntriesMax) continue;
    yield piece;
    piece = [];
    bytes = 0;
  }
  if (piece.length > 0) yield piece;
}

const pieceBytes = 1024 * 1024;
const pieceEntriesMax = 16_384;

/**
 * Checks every significant byte of the segments, checkpoints and auxiliary files, and lists all defects. Throws only
 * `not-found`. A journal in use is scanned twice, and only what both scans find is damage, since a write in progress
 * looks torn once.
 */
export async function verifyJournal(disk: Disk, directory: string): Promise<VerifyReport> {
  const first = await verifyOnce(disk, directory);
  if (first.ok) return first;
  const second = await verifyOnce(disk, directory);
  const seen = new Set(first.findings);
  const details = second.details.filter((finding) => finding.severity === "note" || seen.has(describeFinding(finding)));
  return withFindings(second, details);
}

async function verifyOnce(disk: Disk, directory: string): Promise<VerifyReport> {
  const findings: Finding[] = [];
  const onFinding = (finding: Finding): void => {
    findings.push(finding);
  };
  let clusterId: ClusterId | undefined;
  try {
    clusterId = (await readMeta(disk, directory)).clusterId;
  } catch (error) {
    if (!isHeadpondError(error, "corrupt", "unsupported")) throw error;
    onFinding(findingOf(error, directory));
  }
  let entries = 0;
  const wal = await readWal({
    disk,
    directory: walDirectory(directory),
    clusterId,
    walkBytes: Number.POSITIVE_INFINITY,
    onFinding,
    onRecord: ({ type }) => {
      if (isEntryType(type)) entries++;
    },
  });
  const { firstIndex, lastIndex, lastTerm } = wal.index;
  const checkpoints = await manifests(disk, directory, onFinding);
  for (const checkpoint of checkpoints) {
    try {
      await verifyCheckpoint(disk, checkpoint);
    } catch (error) {
      if (!isHeadpondError(error, "corrupt")) throw error;
      onFinding(findingOf(error, checkpoint.path));
    }
  }
  try {
    if ((await readIdentity(disk, directory)) === undefined) checkNoMember(directory, wal.index, checkpoints);
  } catch (error) {
    if (!isHeadpondError(error, "corrupt")) throw error;
    onFinding(findingOf(error, directory));
  }
  const newest = checkpoints.at(-1);
  const oldestIndex = checkpoints[0]?.index ?? 0;
  const gap = (index: number, message: string): void =>
    onFinding({ severity: "damage", file: walDirectory(directory), offset: 0, index, message });
  if (firstIndex > oldestIndex + 1)
    gap(oldestIndex + 1, `the log begins at ${firstIndex}, the oldest checkpoint ends at ${oldestIndex}`);
  if (newest !== undefined && newest.index > lastIndex) {
    gap(lastIndex + 1, `the log ends at ${lastIndex}, the newest checkpoint holds entries up to ${newest.index}`);
  }
  const report = {
    clusterId,
    segments: wal.segments.length,
    firstIndex,
    lastIndex,
    lastTerm,
    entries,
    bytes: wal.segments.reduce((sum, { header }) => sum + header.segmentBytes, 0),
    checkpoints,
  };
  return withFindings(report, findings);
}

/** Derives `ok` from the findings. */
export function withFindings(
  report: Omit<VerifyReport, "ok" | "findings" | "details">,
  details: readonly Finding[],
): VerifyReport {
  const ok = details.every(({ severity }) => severity === "note");
  return { ...report, ok, findings: details.map(describeFinding), details };
}

/** Oldest first; damaged ones are findings. */
async function manifests(disk: Disk, directory: string, onFinding: (finding: Finding) => void): Promise<Checkpoint[]> {
  const folder = checkpointDirectory(directory);
  const found: Checkpoint[] = [];
  for (const name of [...(await namesIn(disk, folder))].sort()) {
    const index = parseManifestName(name);
    if (index === undefined) continue;
    try {
      found.push(await readManifest(disk, folder, name, index));
    } catch (error) {
      if (!isHeadpondError(error, "corrupt")) throw error;
      onFinding(findingOf(error, `${folder}/${name}`));
    }
  }
  return found;
}
