/**
 * The write-ahead log of the local and Raft journals: entries, Raft's hard state and tail truncations, stored in
 * segments (docs/formats/wal.md).
 *
 * When `append` resolves, the records are durable. A read returns what was appended or throws `corrupt`. The first
 * failed write or flush is fatal: the kernel forgets which pages failed, so a second flush would falsely succeed. A
 * full disk is not fatal. Preallocation detects it before anything is written, and on copy-on-write file systems
 * (btrfs, ZFS) a batch is written in an order that makes a partial write unreadable.
 */

import { assert, present } from "../../base/assert.ts";
import { HeadpondError, isHeadpondError, messageOf } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import { type Disk, type DiskFile, isFullDisk, readFully } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";
import { corruption, encodeSeal, readWal, readWhole, throwFinding, type WalState } from "./read-wal.ts";
import {
  decodeRecord,
  encodeRecord,
  isEntryType,
  recordBuffer,
  recordBytes,
  recordOverheadBytes,
  recordType,
  segmentSalt,
  type WalRecord,
} from "./record.ts";
import {
  encodeSegmentHeader,
  type HardState,
  type SegmentHeader,
  sealBytes,
  segmentHeaderBytes,
  segmentName,
  walkSegment,
} from "./segment.ts";
import { fillSegment, SpareSegments } from "./spare-segments.ts";
import { type Mark, markEveryBytes, type Segment, type WalIndex } from "./wal-index.ts";

export type WalLimits = {
  readonly segmentBytes: number;
  /** Maximum bytes per `append`. */
  readonly batchBytes: number;
  /** Maximum recycled segments. */
  readonly maxSpares: number;
  /** Free space that new segments must leave. */
  readonly reserveBytes: number;
  /** Bytes of the newest records that are checked at startup. Older ones are checked when read. */
  readonly walkBytes: number;
};

export const defaultWalLimits: WalLimits = {
  segmentBytes: 64 * MiB,
  batchBytes: 8 * MiB,
  maxSpares: 4,
  reserveBytes: 16 * MiB,
  walkBytes: 64 * MiB,
};

export type WalOptions = {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly directory: string;
  readonly clusterId: ClusterId;
  readonly limits: WalLimits;
  /**
   * The caller needs the terms and memberships of the whole log, so startup also scans the segments in which they
   * change.
   */
  readonly needsTerms?: boolean;
  /** Called once, when the log can no longer be trusted: the process should end. */
  readonly onFatal: (error: HeadpondError) => void;
};

/** A pending write (segment bytes, or zeros) that must reach the disk before the next record. */
type Debt = { readonly path: string; readonly offset: number; readonly bytes: Uint8Array | number };

/** On a full disk, a write of this size within one page is all or nothing. */
const pageBytes = 4096;

export type NewLog = Pick<WalOptions, "disk" | "clusterId"> & {
  /** The directory for the segments. It must be empty. */
  readonly directory: string;
  readonly segmentBytes: number;
};

export class Wal {
  readonly #options: WalOptions;
  readonly #spares: SpareSegments;
  readonly #index: WalIndex;
  #segments: Segment[];
  #file: DiskFile;
  #offset: number;
  #crc: number;
  /** Encodes batches; free again when a batch is in the page cache. */
  #buffer = recordBuffer(MiB);
  #failure: HeadpondError | undefined;
  #busy = false;
  #closed = false;
  /** The last record is a witness of all before it. */
  #witnessed = true;
  /** End of the durable data in the current segment. An unflushed witness may follow. */
  #durableEnd: number;
  readonly #debts: Debt[] = [];
  /** Begun, and not entered yet: the disk was full when this segment was to be sealed. */
  #successor: { readonly file: DiskFile; readonly segment: Segment; readonly seal: Uint8Array } | undefined;
  /** Highest index known to be on the disk; `lastIndex` while nothing is being written. */
  #durableIndex: number;

  private constructor(options: WalOptions, spares: SpareSegments, state: WalState, file: DiskFile) {
    this.#options = options;
    this.#spares = spares;
    this.#index = state.index;
    this.#segments = [...state.segments];
    this.#file = file;
    this.#offset = state.tail.offset;
    this.#crc = state.tail.crc;
    this.#durableEnd = this.#offset;
    this.#durableIndex = state.index.lastIndex;
  }

  /** Makes the first segment of a new log in an empty directory; its first entry will be `firstIndex`. */
  static async create(log: NewLog, firstIndex = 1, previousTerm = 0): Promise<void> {
    const { disk, directory, clusterId, segmentBytes } = log;
    const hardState = { term: previousTerm, vote: new Uint8Array(0) };
    const place = { segmentBytes, sequence: 1, firstIndex, previousTerm, seed: 0, previousEnd: 0 };
    const header = encodeSegmentHeader({ ...place, fresh: true, hardState, clusterId, configurationIndex: 0 });
    const path = `${directory}/${segmentName(1, firstIndex)}`;
    // Whole and durable before it gets its name.
    const file = await disk.open(`${path}.new`, "open-or-create");
    try {
      await fillSegment(file, segmentBytes);
      await file.write(header, 0);
      await file.datasync();
    } finally {
      await file.close();
    }
    await disk.rename(`${path}.new`, path);
    await disk.syncDirectory(directory);
  }

  /** Recovers the log. Throws `corrupt` naming file, offset and index when anything durable is damaged. */
  static async open(options: WalOptions): Promise<Wal> {
    const { disk, clock, logger, directory, clusterId, limits, needsTerms = false } = options;
    const reading = { disk, directory, clusterId, walkBytes: limits.walkBytes, needsTerms };
    const state = await readWal({ ...reading, onFinding: throwFinding });
    const last = present(state.segments.at(-1), "a sound log has a segment");
    const { segmentBytes } = last.header;
    const spares = new SpareSegments({ disk, clock, logger, directory, ...limits, segmentBytes });
    const file = await disk.open(last.path, "write");
    // A killed process's writes may be only in the page cache, including those just before it switched to the last
    // segment. They now count as durable, so flush them.
    await file.datasync();
    const before = state.segments.at(-2);
    if (before !== undefined) await writeThrough(disk, { path: before.path, offset: 0, bytes: 0 });
    for (const path of state.voidPaths) await disk.unlink(path);
    await disk.syncDirectory(directory);
    await spares.open();
    const wal = new Wal(options, spares, state, file);
    if (state.owedSeal !== undefined) wal.#debts.push(state.owedSeal);
    // Valid records of a torn batch must not reappear after new ones.
    const tornBytes = state.tornEnd - state.tail.offset;
    if (tornBytes > 0) wal.#debts.push({ path: last.path, offset: state.tail.offset, bytes: tornBytes });
    // A full disk must not block reads.
    await wal.#settleDebts().catch((error: unknown) => {
      if (!isHeadpondError(error, "no-space")) throw error;
    });
    return wal;
  }

  get firstIndex(): number {
    return this.#index.firstIndex;
  }

  /** Index of the last durable entry. */
  get lastIndex(): number {
    return this.#durableIndex;
  }

  get lastTerm(): number {
    return this.#index.lastTerm;
  }

  get hardState(): HardState {
    return this.#index.hardState;
  }

  /** Raft's memberships in the walked part of the log, by rising index; all with `needsTerms`. */
  get configurations(): WalIndex["configurations"] {
    return this.#index.configurations;
  }

  /** Term of an entry, or of the one right before the first; without reading, and right where the log was walked, or with `needsTerms`. */
  term(index: number): number | undefined {
    return this.#index.term(index);
  }

  /** Bytes of the segments in use. */
  get bytes(): number {
    return this.#segments.reduce((sum, segment) => sum + segment.header.segmentBytes, 0);
  }

  /** Approximate size of the log after the entry `index`. */
  bytesAfter(index: number): number {
    const behind = this.#segments.filter((segment) => segment.header.firstIndex > index);
    const whole = behind.reduce((sum, { header }) => sum + header.segmentBytes, 0);
    return behind.length === 0 ? 0 : whole - this.#current().header.segmentBytes + this.#offset;
  }

  get directory(): string {
    return this.#options.directory;
  }

  get failure(): HeadpondError | undefined {
    return this.#failure;
  }

  /** The largest payload that fits a segment and a batch. */
  get maxPayloadBytes(): number {
    const { segmentBytes, batchBytes } = this.#options.limits;
    const ofSegment = (this.#segments.at(-1)?.header.segmentBytes ?? segmentBytes) - segmentHeaderBytes - sealBytes;
    return Math.floor((Math.min(ofSegment, batchBytes) - recordOverheadBytes) / 8) * 8;
  }

  /**
   * Appends records in order and flushes. Returns how many of them are durable now, at least one: a batch ends with its
   * segment or at the limit, and the caller appends the rest next. One call at a time. Throws `no-space` when nothing
   * was written, `unknown-outcome` when it is not known what was written.
   */
  async append(records: readonly WalRecord[]): Promise<number> {
    this.#enter();
    try {
      if (records.length === 0) return 0;
      await this.#settleDebts();
      if (this.#successor !== undefined || !this.#fits(present(records[0], "not empty"))) await this.#roll();
      const count = this.#write(records);
      await this.#file.datasync();
      this.#durableIndex = this.#index.lastIndex;
      this.#durableEnd = this.#offset;
      return count;
    } catch (error) {
      throw this.#fail(error);
    } finally {
      this.#busy = false;
    }
  }

  /**
   * Appends an unflushed record stating that all earlier ones are durable. Called when the log is idle, so that damage
   * to the last batch cannot be mistaken for a torn write. Does nothing during an `append`.
   */
  witness(): void {
    if (this.#busy || this.#closed || this.#witnessed || this.#failure !== undefined) return;
    if (this.#successor !== undefined || this.#debts.length > 0) return;
    const record: WalRecord = {
      type: recordType.mark,
      index: this.#index.lastIndex + 1,
      term: this.#index.lastTerm,
      payload: new Uint8Array(0),
    };
    if (!this.#fits(record)) return;
    try {
      this.#write([record]);
      this.#witnessed = true;
    } catch (error) {
      this.#fail(error);
    }
  }

  /**
   * Up to `maxEntries` entries from `fromIndex` on; empty after the last durable one. Throws `compacted`, `corrupt`.
   */
  async read(fromIndex: number, maxEntries = Number.POSITIVE_INFINITY): Promise<readonly WalRecord[]> {
    if (fromIndex > this.#durableIndex) return [];
    let place = this.#index.locate(fromIndex);
    if (place !== undefined && !place.mark.segment.walked) {
      await this.#walk(place.mark);
      place = this.#index.locate(fromIndex);
    }
    if (place === undefined) {
      throw new HeadpondError(
        "compacted",
        `entry ${fromIndex} has been cut from the log, which begins at ${this.#index.firstIndex}: start from a checkpoint`,
        { details: { firstIndex: this.#index.firstIndex } },
      );
    }
    const { mark } = place;
    const until = Math.min(place.until, this.#durableIndex + 1);
    const bytes = await this.#readSpan(mark.segment, mark.offset, mark.end);
    const salt = segmentSalt(mark.segment.header.sequence);
    const entries: WalRecord[] = [];
    let crc = mark.crc;
    let expected = mark.index;
    for (let offset = 0; expected < until && entries.length < maxEntries;) {
      // The offsets inside the records count from the segment's beginning, so the span is decoded in place of it.
      const record = decodeRecord(bytes, offset, salt, crc, mark.offset);
      if (typeof record === "string") throw this.#damage(mark.segment, mark.offset + offset, expected, record);
      offset = record.end;
      crc = record.crc;
      if (!isEntryType(record.type)) continue;
      if (record.index !== expected)
        throw this.#damage(mark.segment, mark.offset + offset, expected, `index ${record.index}`);
      if (expected++ >= fromIndex) entries.push(record);
    }
    return entries;
  }

  /** Term of an entry, `undefined` if it is not in the log. Also knows the one right before the first. */
  async termAt(index: number): Promise<number | undefined> {
    if (index === this.#durableIndex) return this.#index.lastTerm;
    if (index === this.firstIndex - 1) return this.#index.previousTerm;
    if (index < this.firstIndex || index > this.#durableIndex) return undefined;
    return (await this.read(index, 1))[0]?.term;
  }

  /**
   * Drops whole segments whose entries are all at or below `index`, as long as `keepBytes` remain. Reading them then
   * fails with `compacted`.
   */
  async cut(index: number, keepBytes = 0): Promise<void> {
    while (this.#segments.length > 1) {
      const [segment, next] = this.#segments as [Segment, Segment];
      if (next.header.firstIndex > index + 1 || this.bytes - segment.header.segmentBytes < keepBytes) return;
      if (this.#debts.some(({ path }) => path === segment.path)) return;
      this.#segments.shift();
      this.#index.cutBefore(next);
      const reusable = segment.readers === 0 && segment.header.segmentBytes === next.header.segmentBytes;
      await this.#spares.recycle(segment.path, reusable);
      // Remove them one at a time: a crash must not leave a gap, which would look like a lost segment.
      await this.#options.disk.syncDirectory(this.#options.directory);
    }
  }

  /**
   * Atomically restarts the log after a checkpointed entry, such as a snapshot from the leader. Discards all entries
   * and keeps the hard state.
   */
  async restart(lastIndex: number, lastTerm: number): Promise<void> {
    this.#enter();
    try {
      await this.#settleDebts();
      // The prepared successor was to continue the discarded log, and has its sequence number.
      if (this.#successor !== undefined) await this.#roll();
      const place = { firstIndex: lastIndex + 1, previousTerm: lastTerm, seed: 0, previousEnd: 0, fresh: true };
      const { file, segment } = await this.#publish(place);
      const old = this.#segments;
      this.#segments = [];
      await this.#goOn(file, segment);
      this.#durableIndex = lastIndex;
      for (const { path, readers } of old) await this.#spares.recycle(path, readers === 0);
      // A spare that is written again must not be found under its old name after a crash.
      await this.#options.disk.syncDirectory(this.#options.directory);
    } catch (error) {
      throw this.#fail(error);
    } finally {
      this.#busy = false;
    }
  }

  /** Waits for nothing: the owner has finished its appends. */
  async close(): Promise<void> {
    if (this.#closed) return;
    assert(!this.#busy, "the log is closed while an append is under way");
    this.witness();
    this.#closed = true;
    await this.#spares.close();
    await this.#successor?.file.close();
    await this.#file.close();
  }

  #enter(): void {
    if (this.#failure !== undefined) throw this.#failure;
    assert(!this.#closed, "the log is closed");
    assert(!this.#busy, "one append at a time");
    this.#busy = true;
  }

  #fits(record: WalRecord): boolean {
    const { segmentBytes } = this.#current().header;
    return this.#offset + recordBytes(record.payload.length) + sealBytes <= segmentBytes;
  }

  #current(): Segment {
    return present(this.#segments.at(-1), "a log has a segment");
  }

  /** Encodes the records that fit into the segment and the batch, and writes them to the page cache. */
  #write(records: readonly WalRecord[]): number {
    const segment = this.#current();
    const { segmentBytes, sequence } = segment.header;
    const salt = segmentSalt(sequence);
    const start = this.#offset;
    const availableBytes = Math.min(segmentBytes - sealBytes - start, this.#options.limits.batchBytes);
    let used = 0;
    const sums = [this.#crc];
    for (const record of records) {
      const bytes = recordBytes(record.payload.length);
      if (used + bytes > availableBytes) break;
      if (used + bytes > this.#buffer.bytes.length) this.#grow(used, used + bytes);
      sums.push(encodeRecord(this.#buffer, used, record, this.#durableEnd, salt, sums.at(-1) as number));
      used += bytes;
    }
    const count = sums.length - 1;
    assert(count > 0, () => `a record of ${records[0]?.payload.length} bytes fits no batch`);
    this.#put(this.#buffer.bytes.subarray(0, used), start);
    let at = start;
    for (let i = 0; i < count; i++) {
      const record = records[i] as WalRecord;
      const end = at + recordBytes(record.payload.length);
      const wrong = this.#index.add(segment, record, at, sums[i] as number, end);
      assert(wrong === undefined, () => `appended record ${wrong}`);
      at = end;
    }
    this.#offset = at;
    this.#crc = sums[count] as number;
    this.#witnessed = false;
    return count;
  }

  /** Writes a batch with its first page last, so that a partial write is unreadable. Throws `no-space` in that case. */
  #put(batch: Uint8Array, start: number): void {
    const headBytes = Math.min(batch.length, pageBytes - (start % pageBytes));
    try {
      if (headBytes < batch.length) this.#file.writeSync(batch.subarray(headBytes), start + headBytes);
      this.#file.writeSync(batch.subarray(0, headBytes), start);
    } catch (error) {
      if (!isFullDisk(error)) throw error;
      // The same batch may be written again with another split, and the remains of this one must not continue it.
      const { path } = this.#current();
      if (headBytes < batch.length)
        this.#debts.push({ path, offset: start + headBytes, bytes: batch.length - headBytes });
      throw this.#fullDisk(error);
    }
  }

  /** Throws `no-space` while the disk is full. */
  async #settleDebts(): Promise<void> {
    for (let debt = this.#debts[0]; debt !== undefined; debt = this.#debts[0]) {
      try {
        await writeThrough(this.#options.disk, debt);
      } catch (error) {
        // The range is rewritten in full, so that a failed flush leaves no doubt about it.
        throw isFullDisk(error) ? this.#fullDisk(error) : error;
      }
      this.#debts.shift();
    }
  }

  #fullDisk(cause: unknown): HeadpondError {
    const message = `${this.#options.directory}: the disk is full, and this file system needs free space even to overwrite preallocated files: free some space, the journal then resumes automatically`;
    return new HeadpondError("no-space", message, { cause });
  }

  #grow(used: number, needed: number): void {
    const larger = recordBuffer(
      Math.max(needed, Math.min(this.#buffer.bytes.length * 2, this.#options.limits.batchBytes)),
    );
    larger.bytes.set(this.#buffer.bytes.subarray(0, used));
    this.#buffer = larger;
  }

  /** Switches to a new segment. The next one is complete on disk before this one is sealed. */
  async #roll(): Promise<void> {
    if (this.#successor === undefined) {
      // The next segment's header records where this one ends, so an unflushed witness must become durable first.
      if (this.#durableEnd < this.#offset) await this.#file.datasync();
      const { lastIndex, lastTerm } = this.#index;
      const seal = encodeSeal(this.#current().header, this.#index, this.#offset, this.#crc);
      const link = { seed: seal.crc, previousEnd: this.#offset + sealBytes, fresh: false };
      const next = await this.#publish({ ...link, firstIndex: lastIndex + 1, previousTerm: lastTerm });
      this.#successor = { ...next, seal: seal.bytes };
    }
    const { file, segment, seal } = this.#successor;
    try {
      this.#file.writeSync(seal, this.#offset);
    } catch (error) {
      // A partial seal is ignored, and the retry writes the same bytes.
      throw isFullDisk(error) ? this.#fullDisk(error) : error;
    }
    await this.#file.datasync();
    this.#successor = undefined;
    await this.#goOn(file, segment);
  }

  /** Makes a spare the next segment, durable under its name. Throws `no-space` when there is none, or no space for its new head. */
  async #publish(
    place: Pick<SegmentHeader, "firstIndex" | "previousTerm" | "seed" | "previousEnd" | "fresh">,
  ): Promise<{ readonly file: DiskFile; readonly segment: Segment }> {
    const { disk, directory, clusterId } = this.#options;
    const { segmentBytes, sequence } = this.#current().header;
    const { hardState } = this.#index;
    const configurationIndex = place.fresh ? 0 : this.#index.configurationIndex;
    const own = { segmentBytes, sequence: sequence + 1, hardState, clusterId, configurationIndex };
    const header: SegmentHeader = { ...place, ...own };
    const path = `${directory}/${segmentName(header.sequence, header.firstIndex)}`;
    const spare = await this.#spares.take();
    try {
      spare.writeSync(encodeSegmentHeader(header), 0);
      await spare.datasync();
      await disk.rename(spare.path, path);
    } catch (error) {
      if (!isFullDisk(error)) throw error;
      await spare.close();
      this.#spares.giveBack(spare.path);
      throw this.#fullDisk(error);
    }
    await disk.syncDirectory(directory);
    return { file: spare, segment: { path, header, walked: true, readers: 0 } };
  }

  async #goOn(file: DiskFile, segment: Segment): Promise<void> {
    await this.#file.close();
    this.#file = file;
    this.#segments.push(segment);
    this.#index.enter(segment);
    this.#offset = segmentHeaderBytes;
    this.#durableEnd = segmentHeaderBytes;
    this.#crc = segment.header.seed;
    this.#spares.prepare();
  }

  /** Every error except a full disk is fatal to the log. */
  #fail(error: unknown): HeadpondError {
    if (error instanceof HeadpondError) return error;
    if (this.#failure === undefined) {
      const message = messageOf(error);
      const place = this.#segments.at(-1)?.path ?? this.#options.directory;
      const fatal = `${place}: the log failed and cannot be trusted until a restart: ${message}`;
      this.#failure = new HeadpondError("unavailable", fatal, { cause: error });
      this.#options.onFatal(this.#failure);
    }
    return new HeadpondError("unknown-outcome", this.#failure.message, { cause: error });
  }

  async #readSpan(segment: Segment, from: number, to: number): Promise<ReturnType<typeof recordBuffer>> {
    segment.readers++;
    try {
      const buffer = recordBuffer(to - from);
      const file = await this.#options.disk.open(segment.path, "read");
      try {
        await readFully(file, buffer.bytes, from);
      } finally {
        await file.close();
      }
      return buffer;
    } finally {
      segment.readers--;
    }
  }

  /** Marks a segment that the start did not scan. */
  async #walk(coarse: Mark): Promise<void> {
    const { segment } = coarse;
    segment.readers++;
    try {
      const source = await readWhole(this.#options.disk, segment.path, segment.header.segmentBytes, undefined);
      const marks: Mark[] = [];
      const walk = walkSegment(source, segment.header, (record, offset, crc) => {
        let mark = marks.at(-1);
        if (mark === undefined || (isEntryType(record.type) && offset - mark.offset >= markEveryBytes)) {
          const index = mark === undefined ? coarse.index : record.index;
          mark = { index, segment, offset, crc, end: offset };
          marks.push(mark);
        }
        mark.end = record.end;
      });
      if (!walk.sealed) throw this.#damage(segment, walk.end, undefined, walk.defect ?? "no seal");
      this.#index.refine(coarse, marks);
    } finally {
      segment.readers--;
    }
  }

  #damage(segment: Segment, offset: number, index: number | undefined, what: string): HeadpondError {
    return corruption({ file: segment.path, offset, index, message: `durable record is damaged (${what})` });
  }
}

async function writeThrough(disk: Disk, { path, offset, bytes }: Debt): Promise<void> {
  const file = await disk.open(path, "write");
  try {
    if (typeof bytes === "number") {
      for (let at = 0; at < bytes; at += MiB) await file.write(new Uint8Array(Math.min(MiB, bytes - at)), offset + at);
    } else await file.write(bytes, offset);
    await file.datasync();
  } finally {
    await file.close();
  }
}
