/**
 * The state of a mount that must survive its server: the requests that were read but not answered (request-slots.ts),
 * and the tables of nodes and handles. It lies in shared memory (docs/formats/fuse.md), and is consistent after every single store, so a
 * server may be killed at any instruction. Pure.
 */

import { assert } from "../../base/assert.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileSelection } from "../../base/models/selection-schema.ts";
import type { Path } from "../../base/path.ts";
import { GiB, KiB, MiB } from "../../base/units.ts";
import type { SharedMemory } from "../../io/fuse/memory-file.ts";
import type { MountOptions } from "./options.ts";
import { FuseError, transferBytesMax } from "./protocol.ts";
import type { Negotiated } from "./replies.ts";

/** One commit of a model. */
type CommitView = {
  readonly kind: "commit";
  readonly path: Path;
  readonly commit: string;
  /** Default: all files. */
  readonly selection?: FileSelection;
  /** The mount has no token: its creator has checked that its users may read these files, and loads them itself. */
  readonly isAdmitted?: true;
  /** `namespace/name` of the pod whose volume this is. */
  readonly pod?: string;
};

/** What a mount shows. */
export type MountView = CommitView | { readonly kind: "tree"; readonly path: Path; readonly hubRoot: Path };

/** The facts about a mount that never change. */
export type MountRecord = {
  /** Random; unlike the device number, it is never reused. */
  readonly id: string;
  readonly directory: string;
  /** `major:minor`; absent if the connection was handed over as a descriptor. */
  readonly device?: string;
  /** The path or model as the user wrote it. */
  readonly source: string;
  readonly view: MountView;
  /** The socket of its worker; absent if the keeper serves it. */
  readonly socket?: string;
  readonly options: MountOptions & { readonly uid: number; readonly gid: number };
  readonly method: "mount" | "fusermount3" | "descriptor";
  readonly kernel: Negotiated;
  /** Why passthrough is not used, if it is not. */
  readonly noPassthrough?: string;
  readonly readAheadBytes: number;
};

export type StateLayout = {
  /** Requests that a mount works on at once. Further ones wait in the kernel. */
  readonly requestsMax: number;
  /** WRITE requests above 8 KiB that a mount works on at once. 0 in a read-only mount. */
  readonly largeWritesMax: number;
  /** Size of the log of nodes and handles. Only its used part takes memory. */
  readonly logBytesMax: number;
  /** The log is compacted when it has doubled, and grown by at least this much. */
  readonly growthBytesMin: number;
};

export const stateLimits: StateLayout = {
  requestsMax: 16_384,
  largeWritesMax: 128,
  logBytesMax: 1 * GiB,
  growthBytesMin: 4 * MiB,
};

/** Also the alignment of all parts: a multiple of every page size. */
export const headerBytes = 64 * KiB;

const magic = "HPFUSE\0\0";
/** The state of a writable mount also has large slots. */
const formats = { readOnly: 1, writable: 2 };
/** The kernel refuses smaller buffers, and fits BATCH_FORGET to the size. */
export const slotBytes = 8 * KiB;
/** In a writable mount, the kernel refuses a buffer without space for the largest WRITE. */
export const largeSlotBytes = transferBytesMax + 64 * KiB;
/** Offsets in the header. */
export const at = {
  version: 8,
  recordBytes: 12,
  slotsUsed: 16,
  activeLog: 20,
  logEnds: 24,
  lastId: 32,
  largeSlotsUsed: 40,
  record: 64,
} as const;

export function layoutOf(header: Buffer): StateLayout {
  return header.readUInt32LE(at.version) === formats.writable ? stateLimits : { ...stateLimits, largeWritesMax: 0 };
}

export function stateBytes({ requestsMax, largeWritesMax, logBytesMax }: StateLayout): number {
  return headerBytes + 2 * logBytesMax + requestsMax * slotBytes + largeWritesMax * largeSlotBytes;
}

export function encodeHeader(record: MountRecord): Buffer {
  const header = Buffer.alloc(headerBytes);
  header.write(magic);
  header.writeUInt32LE(record.options.writable === true ? formats.writable : formats.readOnly, at.version);
  header.writeUInt32LE(header.write(JSON.stringify(record), at.record), at.recordBytes);
  return header;
}

/** Throws `unsupported` for another format. */
export function decodeHeader(header: Buffer): MountRecord {
  const version = header.readUInt32LE(at.version);
  if (header.toString("latin1", 0, magic.length) !== magic || !Object.values(formats).includes(version)) {
    const reason = `the mount's state has format ${version}, and this release reads formats up to ${formats.writable}`;
    throw new HeadpondError("unsupported", `${reason}: use the release that mounted it, or mount it again`);
  }
  return JSON.parse(header.toString("utf8", at.record, at.record + header.readUInt32LE(at.recordBytes))) as MountRecord;
}

/** A map whose changes the next server sees. Values are JSON, and must be replaced rather than modified. */
export type Table<Key extends string | number, Value> = {
  readonly rows: ReadonlyMap<Key, Value>;
  set(key: Key, value: Value): void;
  delete(key: Key): void;
};

/** Tables in an append-only log of JSON lines, which is compacted into a second area and then switched to it. */
export class StateTables {
  readonly #memory: SharedMemory;
  readonly #layout: StateLayout;
  readonly #words: Uint32Array;
  readonly #lastId: Float64Array;
  /** Includes the tables of a later release, so that they survive a rollback. */
  readonly #tables = new Map<string, Map<string | number, unknown>>();
  #area: number;
  #log: Buffer;
  #end: number;
  #compactAt = 0;
  #isInTransaction = false;
  #isClosed = false;

  constructor(memory: SharedMemory, layout: StateLayout = stateLimits) {
    this.#memory = memory;
    this.#layout = layout;
    this.#words = headerWords(memory);
    this.#lastId = new Float64Array(this.#words.buffer, this.#words.byteOffset + at.lastId, 1);
    this.#area = this.#words[at.activeLog / 4] ?? 0;
    this.#log = this.#bytesOf(this.#area);
    this.#end = this.#words[at.logEnds / 4 + this.#area] ?? 0;
    for (let start = 0; start < this.#end;) {
      const end = this.#log.indexOf(0x0a, start);
      const [name, key, value] = JSON.parse(this.#log.toString("utf8", start, end)) as [string, string, unknown];
      if (value === undefined) this.#rows(name).delete(key);
      else this.#rows(name).set(key, value);
      start = end + 1;
    }
    this.#planCompaction();
  }

  /** A number above the root's node id that this mount has never used. */
  nextId(): number {
    assert(!this.#isClosed, "the state of the mount is closed");
    return (this.#lastId[0] = Math.max(this.#lastId[0] ?? 0, 1) + 1);
  }

  table<Key extends string | number, Value>(name: string): Table<Key, Value> {
    const rows = this.#rows(name) as Map<Key, Value>;
    return {
      rows,
      set: (key, value) => {
        if (!this.#append(JSON.stringify([name, key, value])))
          throw new FuseError("ENFILE", "the mount's state is full");
        rows.set(key, value);
      },
      delete: (key) => {
        // If the log is full, the compaction that made space has already left the row out.
        if (rows.delete(key)) this.#append(JSON.stringify([name, key]));
      },
    };
  }

  /** The next server sees all of the changes that `change` makes, or none. */
  atomically<T>(change: () => T): T {
    if (this.#isInTransaction) return change();
    assert(!this.#isClosed, "the state of the mount is closed");
    if (this.#end >= this.#compactAt) this.#compact();
    this.#isInTransaction = true;
    try {
      return change();
    } finally {
      this.#isInTransaction = false;
      this.#words[at.logEnds / 4 + this.#area] = this.#end;
    }
  }

  /** Call before the memory is unmapped. Later changes throw instead of touching it. */
  close(): void {
    this.#isClosed = true;
  }

  #rows(name: string): Map<string | number, unknown> {
    return this.#tables.getOrInsertComputed(name, () => new Map());
  }

  #append(line: string): boolean {
    assert(!this.#isClosed, "the state of the mount is closed");
    // A UTF-16 unit takes at most three bytes.
    const bytesMax = 3 * line.length + 1;
    if (this.#end + bytesMax > this.#compactAt && !this.#isInTransaction) this.#compact();
    if (this.#end + bytesMax > this.#layout.logBytesMax) return false;
    this.#end = writeLine(this.#log, this.#end, line);
    if (!this.#isInTransaction) this.#words[at.logEnds / 4 + this.#area] = this.#end;
    return true;
  }

  #compact(): void {
    const area = 1 - this.#area;
    const log = this.#bytesOf(area);
    let end = 0;
    for (const [name, rows] of this.#tables) {
      for (const [key, value] of rows) end = writeLine(log, end, JSON.stringify([name, key, value]));
    }
    this.#words[at.logEnds / 4 + area] = end;
    this.#words[at.activeLog / 4] = area;
    this.#memory.discard(headerBytes + this.#area * this.#layout.logBytesMax, this.#layout.logBytesMax);
    [this.#area, this.#log, this.#end] = [area, log, end];
    this.#planCompaction();
  }

  #planCompaction(): void {
    const { growthBytesMin, logBytesMax } = this.#layout;
    // A transaction cannot compact, so half of the free space is left for one that begins just before this point.
    const spareBytes = Math.floor((logBytesMax - this.#end) / 2);
    this.#compactAt = this.#end + Math.min(spareBytes, Math.max(this.#end, growthBytesMin));
  }

  #bytesOf(area: number): Buffer {
    return this.#memory.bytes(headerBytes + area * this.#layout.logBytesMax, this.#layout.logBytesMax);
  }
}

function writeLine(log: Buffer, start: number, line: string): number {
  const end = start + log.write(line, start);
  log[end] = 0x0a;
  return end + 1;
}

export function headerWords(memory: SharedMemory): Uint32Array {
  const header = memory.bytes(0, headerBytes);
  return new Uint32Array(header.buffer, header.byteOffset, at.record / 4);
}
