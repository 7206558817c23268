/** Sparse in-memory index from entries to positions in WAL segments. Also tracks the log's bounds and truncations. */

import { partitionPoint } from "../../base/compare.ts";
import { KiB } from "../../base/units.ts";
import { isEntryType, recordType, type WalRecord } from "./record.ts";
import { type HardState, initialHardState, type SegmentHeader, segmentHeaderBytes } from "./segment.ts";

/** A mark per this many bytes: one read of the log decodes about as much. */
export const markEveryBytes = 256 * KiB;

export type Segment = {
  readonly path: string;
  readonly header: SegmentHeader;
  /** Whether its records are marked, or only its beginning is known. */
  walked: boolean;
  /** Reads in progress. A segment with readers must not be overwritten. */
  readers: number;
};

export type Mark = {
  readonly index: number;
  readonly segment: Segment;
  readonly offset: number;
  /** The CRC that the record at `offset` continues. */
  readonly crc: number;
  /** Where the last record under this mark ends. */
  end: number;
};

export class WalIndex {
  /** Sorted by strictly increasing index. Each mark covers the entries up to the next one. */
  #marks: Mark[] = [];
  /** The next entry follows a truncation, so it needs a new mark. */
  #apart = false;
  /** Lowest index that can be read; `lastIndex + 1` if the log is empty. */
  firstIndex = 1;
  /** Term of the entry right before `firstIndex`; 0 if there was none. */
  previousTerm = 0;
  lastIndex = 0;
  /** Term of the entry at `lastIndex`. */
  lastTerm = 0;
  hardState: HardState = initialHardState;
  /** Lowest index that a truncation in the current segment made void, 0 if none. */
  lowestVoid = 0;
  /** The terms of the log: each begins at an index and lasts up to the next. Rising in both. */
  #terms: { readonly fromIndex: number; readonly term: number }[] = [];
  /** Memberships among the walked entries, by rising index. */
  #configurations: { readonly index: number; readonly payload: Uint8Array }[] = [];
  /** Index of the newest membership entry before the first segment. */
  #configurationBase = 0;

  get configurations(): readonly { readonly index: number; readonly payload: Uint8Array }[] {
    return this.#configurations;
  }

  /** Index of the newest membership entry in the log, even if it has been compacted; 0 if there was none. */
  get configurationIndex(): number {
    return this.#configurations.at(-1)?.index ?? this.#configurationBase;
  }

  /** Continues in a new segment, whose header either repeats the known state or starts a new log. */
  enter(segment: Segment): void {
    const { header } = segment;
    const last = this.#marks.at(-1);
    if (last === undefined || header.fresh) {
      this.#marks = [];
      this.#terms = [];
      this.#configurations = [];
      this.#configurationBase = header.configurationIndex ?? 0;
      this.firstIndex = header.firstIndex;
      this.previousTerm = header.previousTerm;
    } else if (!last.segment.walked) {
      last.end = header.previousEnd;
    }
    this.lastIndex = header.firstIndex - 1;
    this.lastTerm = header.previousTerm;
    this.#noteTerm(this.lastIndex, this.lastTerm);
    this.hardState = header.hardState;
    this.lowestVoid = 0;
    this.#push(segment, header.firstIndex, segmentHeaderBytes, header.seed);
  }

  /** Adds the record at `offset`. Returns its defect, if it has one. */
  add(segment: Segment, record: WalRecord, offset: number, previousCrc: number, end: number): string | undefined {
    if (isEntryType(record.type)) {
      if (record.index !== this.lastIndex + 1) return `has index ${record.index}, expected ${this.lastIndex + 1}`;
      if (record.term < this.lastTerm) return `has term ${record.term} after term ${this.lastTerm}`;
      const mark = this.#marks.at(-1);
      if (this.#apart || mark === undefined || offset - mark.offset >= markEveryBytes) {
        this.#push(segment, record.index, offset, previousCrc);
      }
      this.lastIndex = record.index;
      if (record.term !== this.lastTerm) this.#noteTerm(record.index, record.term);
      this.lastTerm = record.term;
      if (record.type === recordType.configuration) {
        this.#configurations.push({ index: record.index, payload: new Uint8Array(record.payload) });
      }
    } else if (record.type === recordType.hardState) {
      this.hardState = { term: record.term, vote: new Uint8Array(record.payload) };
    } else if (record.type === recordType.truncate) {
      const { index, term } = record;
      if (index > this.lastIndex + 1) return `makes entries from ${index} on void, the log ends at ${this.lastIndex}`;
      if (index < this.firstIndex) {
        // Earlier segments were compacted after these entries were rewritten, so all of them are here.
        this.firstIndex = index;
        this.previousTerm = term;
        this.#terms = [];
      }
      this.lowestVoid = this.lowestVoid === 0 ? index : Math.min(this.lowestVoid, index);
      while ((this.#marks.at(-1)?.index ?? 0) >= index) this.#marks.pop();
      while ((this.#terms.at(-1)?.fromIndex ?? 0) >= index) this.#terms.pop();
      while ((this.#configurations.at(-1)?.index ?? 0) >= index) this.#configurations.pop();
      this.lastIndex = index - 1;
      this.lastTerm = term;
      this.#noteTerm(this.lastIndex, term);
      this.#apart = true;
      return undefined;
    }
    const mark = this.#marks.at(-1);
    if (mark !== undefined && !this.#apart) mark.end = end;
    return undefined;
  }

  /**
   * The term of an entry, or of the one right before the first. In segments that were not scanned, only the last
   * entry's term is right. A log that was opened with `needsTerms` has scanned all segments in which the term changes.
   */
  term(index: number): number | undefined {
    if (index < this.firstIndex - 1 || index > this.lastIndex) return undefined;
    if (index === this.lastIndex) return this.lastTerm;
    const count = partitionPoint(this.#terms, ({ fromIndex }) => fromIndex <= index);
    return this.#terms[count - 1]?.term;
  }

  /** The mark to read from to find `index`, and the first index that stands under another one. */
  locate(index: number): { readonly mark: Mark; readonly until: number } | undefined {
    if (index < this.firstIndex || index > this.lastIndex) return undefined;
    const count = partitionPoint(this.#marks, (each) => each.index <= index);
    const mark = this.#marks[count - 1];
    if (mark === undefined) return undefined;
    return { mark, until: this.#marks[count]?.index ?? this.lastIndex + 1 };
  }

  /** Replaces the single mark of a segment that had not been walked. */
  refine(coarse: Mark, fine: readonly Mark[]): void {
    const at = this.#marks.indexOf(coarse);
    const until = this.#marks[at + 1]?.index ?? this.lastIndex + 1;
    if (at >= 0 && fine.length > 0) this.#marks.splice(at, 1, ...fine.filter((mark) => mark.index < until));
    coarse.segment.walked = true;
  }

  /** Forgets the entries before `segment`. */
  cutBefore(segment: Segment): void {
    const keep = this.#marks.findIndex((mark) => mark.segment.header.sequence >= segment.header.sequence);
    this.#marks = keep < 0 ? [] : this.#marks.slice(keep);
    this.firstIndex = segment.header.firstIndex;
    // The header was right when it was written, but the log may have been truncated since.
    this.previousTerm = this.term(this.firstIndex - 1) ?? segment.header.previousTerm;
    while ((this.#terms[1]?.fromIndex ?? this.firstIndex) < this.firstIndex) this.#terms.shift();
  }

  #noteTerm(fromIndex: number, term: number): void {
    if (this.#terms.at(-1)?.term !== term) this.#terms.push({ fromIndex, term });
  }

  #push(segment: Segment, index: number, offset: number, crc: number): void {
    while ((this.#marks.at(-1)?.index ?? 0) >= index) this.#marks.pop();
    this.#marks.push({ index, segment, offset, crc, end: offset });
    this.#apart = false;
  }
}
