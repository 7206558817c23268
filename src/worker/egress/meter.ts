/**
 * Counts every byte that comes into this worker from outside of its egress domain, when it arrives: also of reads that fail, are repeated or given up.
 * Telling it costs an addition.
 *
 * What the book has of a row is an upper bound, ahead of the count by a little, and by all that is still to come of reads that run: how much of that had
 * crossed the link and was not read, nobody knows after a crash. So a crash makes a row larger, and never smaller. Whoever wants more than the book has waits
 * until it has that, too; nobody else waits for the disk. If it hangs, they are refused after a while, and others may bring in what they wanted. Reports are closed in
 * the book before they are told, and told until the masters have them: they count each one once.
 */

import { type EgressCount, type EgressReport, type EgressWay, otherSubjects } from "../../base/egress/egress.ts";
import { hourMs } from "../../base/egress/periods.ts";
import { microDollars, type PriceLocation, type PriceView } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { KiB, MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Allowances } from "./allowances.ts";
import type { EgressStore } from "./book.ts";

type CountedFile = Pick<FileDescriptor, "mountId" | "path">;

export type Movement = {
  readonly file: CountedFile;
  /** An egress domain (`aws/us-east-1`), or the place of a store. */
  readonly from: PriceLocation;
  /** Whether it came from the under store of the file's mount, and not from a worker elsewhere. */
  readonly store: boolean;
  readonly bytes: number;
  /** Of which read that was begun; absent: of none, or beside what it had asked for. */
  readonly read?: object;
};

export type MeterLimits = {
  /** Rows beyond are summed up by mount and places; beyond twice as many, by places. */
  readonly rowsMax: number;
  /** How far the book is ahead of a row: a part of what the row has had, within these. */
  readonly aheadPart: number;
  readonly aheadBytesMin: number;
  readonly aheadBytesMax: number;
  /** A disk that has not taken the book for so long hangs. */
  readonly hangMs: number;
};

export const meterLimits: MeterLimits = {
  rowsMax: 60,
  aheadPart: 1 / 256,
  aheadBytesMin: 256 * KiB,
  aheadBytesMax: 32 * MiB,
  hangMs: 10_000,
};

/** Longer names are not told apart: all rows have to fit into the book. */
const nameLengthMax = 300;

export type MeterDependencies = {
  readonly book: EgressStore;
  readonly clock: Clock;
  readonly prices: PriceView;
  /** The egress domain of this worker. */
  readonly self: PriceLocation;
  readonly stores: {
    spot(id: MountId): PriceLocation;
    /** Undefined: no master has told of it. */
    mount(id: MountId): { readonly path: string; readonly uri: string } | undefined;
  };
  /** Names the meter, if the book is new. */
  readonly name: string;
  readonly allowances: Pick<Allowances, "moved" | "cut">;
  readonly limits?: Partial<MeterLimits>;
  /** There is something to report. */
  readonly onNews?: () => void;
};

type Subject = {
  readonly hourMs: number;
  readonly mount: string;
  readonly store: string;
  readonly directory: string;
  readonly from: PriceLocation;
  readonly to: PriceLocation;
  readonly way: EgressWay;
  readonly dollarsPerGb: number;
};

type Row = Subject & {
  bytes: number;
  copyBytes: number;
  /** Still to come of reads that run. */
  openBytes: number;
  /** What the last write has as `bytes`, also while it is on its way. */
  writtenBytes: number;
  /** What the book has, whatever becomes of that write. */
  keptBytes: number;
  /** Since the process began, also what was reported. */
  pastBytes: number;
};

type KeptRow = Subject & Pick<Row, "bytes" | "copyBytes">;

type Kept = {
  readonly meter: string;
  readonly sequence: number;
  readonly closed: EgressReport | undefined;
  readonly rows: readonly KeptRow[];
};

type OpenRead = { readonly row: Row; leftBytes: number };

/** The row that a file's bytes went to last. */
type Last = { readonly epoch: number; readonly from: PriceLocation; readonly way: EgressWay; readonly row: Row };

export class EgressMeter {
  readonly #deps: MeterDependencies;
  readonly #limits: MeterLimits;
  readonly #name: string;
  readonly #rows = new Map<string, Row>();
  readonly #last = new WeakMap<CountedFile, Last>();
  readonly #reads = new Map<object, OpenRead>();
  #sequence = 0;
  #closed: EgressReport | undefined;
  /** Raised when rows begin anew: what was remembered of them is void. */
  #epoch = 0;
  #hourMs = 0;
  #pricesVersion = -1;
  /** The cluster's time, less this machine's. */
  #aheadMs = 0;
  #totalBytes = 0;
  /** All writes until now; never rejects. */
  #writes = Promise.resolve();
  /** The one that runs, or ran last. */
  #running = Promise.resolve();
  /** The one that begins then. */
  #next: Promise<void> | undefined;
  #isClosed = false;

  constructor(dependencies: MeterDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...meterLimits, ...dependencies.limits };
    const { found } = dependencies.book;
    const kept = found === undefined ? undefined : (JSON.parse(found) as Kept);
    this.#name = kept?.meter ?? dependencies.name;
    this.#sequence = kept?.sequence ?? 0;
    this.#closed = kept?.closed;
    for (const row of kept?.rows ?? []) {
      const { bytes } = row;
      this.#rows.set(keyOf(row), { ...row, openBytes: 0, writtenBytes: bytes, keptBytes: bytes, pastBytes: bytes });
    }
  }

  /** By which masters know it. */
  get name(): string {
    return this.#name;
  }

  /** Since the start. */
  get totalBytes(): number {
    return this.#totalBytes;
  }

  /** Whether masters have not been told of everything. */
  get hasNews(): boolean {
    return this.#closed !== undefined || [...this.#rows.values()].some(isNews);
  }

  /**
   * So many bytes are about to come. Resolves when they may, for no crash forgets them any more, with what to call when the read is over. Rejects with `unavailable`
   * when the disk hangs.
   */
  async begin({ file, from, store, bytes, read }: Movement & { readonly read: object }): Promise<() => void> {
    const row = this.#row(file, from, store ? "store" : "region");
    const open = { row, leftBytes: bytes };
    this.#reads.set(read, open);
    row.openBytes += bytes;
    const end = (): void => {
      row.openBytes -= open.leftBytes;
      open.leftBytes = 0;
      if (this.#reads.get(read) === open) this.#reads.delete(read);
    };
    try {
      await this.#keepAhead(row);
    } catch (error) {
      end();
      throw error;
    }
    return end;
  }

  /** Bytes have come from elsewhere. */
  moved({ file, from, store, bytes, read }: Movement): void {
    this.#totalBytes += bytes;
    this.#deps.allowances.moved(file, from, this.#deps.self, bytes, read);
    const open = read === undefined ? undefined : this.#reads.get(read);
    if (open !== undefined) {
      const cameBytes = Math.min(bytes, open.leftBytes);
      open.leftBytes -= cameBytes;
      open.row.openBytes -= cameBytes;
    }
    void this.#add(this.#row(file, from, store ? "store" : "region"), bytes);
  }

  /** Bytes are about to go into the under store: they may when it resolves, if there is anything to wait for. Rejects as `begin`. */
  uploaded(file: CountedFile, bytes: number): Promise<void> | undefined {
    const { stores, self, allowances } = this.#deps;
    const to = stores.spot(file.mountId);
    allowances.moved(file, self, to, bytes);
    return this.#add(this.#row(file, to, "upload"), bytes);
  }

  /** Bytes have come onto this machine, from wherever: a copy of its own would have come from the store. */
  copied(file: CountedFile, bytes: number): void {
    this.#row(file, this.#deps.stores.spot(file.mountId), "store").copyBytes += bytes;
    this.#deps.onNews?.();
  }

  /** What the cluster's time is now: hours are its hours. */
  learnTime(clusterMs: number): void {
    this.#aheadMs = clusterMs - this.#deps.clock.wallMs();
  }

  /** What masters have to be told next; the same until it was `told`. Undefined: nothing. Once it resolves, no crash changes it. */
  async report(): Promise<EgressReport | undefined> {
    if (this.#closed === undefined) {
      const news = [...this.#rows.values()].filter(isNews);
      if (news.length === 0) return undefined;
      this.#deps.allowances.cut();
      this.#closed = { meter: this.#name, sequence: ++this.#sequence, counts: news.map(countOf) };
      for (const [key, row] of this.#rows) {
        if (row.openBytes === 0 && (!isNews(row) || row.hourMs !== this.#hourMs)) this.#rows.delete(key);
        row.writtenBytes -= row.bytes;
        row.keptBytes -= row.bytes;
        row.bytes = 0;
        row.copyBytes = 0;
      }
      this.#epoch++;
      void this.#write();
    }
    await this.#writes;
    await this.#deps.book.sync();
    return this.#closed;
  }

  /** The masters have it. */
  told({ sequence }: Pick<EgressReport, "sequence">): void {
    if (this.#closed?.sequence !== sequence) return;
    this.#closed = undefined;
    void this.#write();
  }

  /** The book has what came, and no more. */
  async close(): Promise<void> {
    void this.#write();
    this.#isClosed = true;
    await this.#writes;
    await this.#deps.book.close();
  }

  #add(row: Row, bytes: number): Promise<void> | undefined {
    row.bytes += bytes;
    row.pastBytes += bytes;
    return this.#keepAhead(row);
  }

  /** Half of what the book is ahead stays: for what comes while it is written. Returns the write that has to be waited for; undefined: none. */
  #keepAhead(row: Row): Promise<void> | undefined {
    const mostBytes = mostOf(row);
    const written = mostBytes + this.#aheadOf(row) / 2 > row.writtenBytes ? this.#write() : this.#running;
    return mostBytes > row.keptBytes && !this.#deps.book.isBroken ? written : undefined;
  }

  #aheadOf({ pastBytes }: Row): number {
    const { aheadPart, aheadBytesMin, aheadBytesMax } = this.#limits;
    return Math.min(aheadBytesMax, Math.max(aheadBytesMin, Math.ceil(pastBytes * aheadPart)));
  }

  /** Resolves when the book has all that there is now: one write for all who ask while another one runs. Rejects when the disk hangs. */
  #write(): Promise<void> {
    // An answer that comes now is for nobody: the report is told again after the next start.
    if (this.#isClosed) return this.#running;
    const { clock, onNews } = this.#deps;
    onNews?.();
    if (this.#next !== undefined) return this.#next;
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    // Most of what is written nobody waits for.
    promise.catch(() => {});
    const timer = clock.timer(this.#limits.hangMs, () => reject(hanging()));
    this.#next = promise;
    this.#writes = this.#writes.then(async () => {
      this.#running = promise;
      this.#next = undefined;
      await this.#save();
      timer.clear();
      resolve();
    });
    return promise;
  }

  async #save(): Promise<void> {
    for (const row of this.#rows.values()) {
      const mostBytes = mostOf(row);
      row.writtenBytes = this.#isClosed ? row.bytes : mostBytes === 0 ? 0 : mostBytes + this.#aheadOf(row);
      row.keptBytes = Math.min(row.keptBytes, row.writtenBytes);
    }
    const rows = [...this.#rows.values()]
      .filter((row) => row.writtenBytes > 0 || row.copyBytes > 0)
      .map((row) => keptRow(row, row.writtenBytes));
    const kept: Kept = { meter: this.#name, sequence: this.#sequence, closed: this.#closed, rows };
    const { book } = this.#deps;
    await book.write(JSON.stringify(kept));
    if (!book.isBroken) for (const row of this.#rows.values()) row.keptBytes = row.writtenBytes;
  }

  #row(file: CountedFile, other: PriceLocation, way: EgressWay): Row {
    const { clock, prices } = this.#deps;
    const nowMs = clock.wallMs() + this.#aheadMs;
    if (nowMs < this.#hourMs || nowMs >= this.#hourMs + hourMs || prices.current.version !== this.#pricesVersion) {
      this.#hourMs = nowMs - (nowMs % hourMs);
      this.#pricesVersion = prices.current.version;
      this.#epoch++;
    }
    const last = this.#last.get(file);
    if (last?.epoch === this.#epoch && last.from === other && last.way === way) return last.row;
    const row = this.#find(file, other, way);
    this.#last.set(file, { epoch: this.#epoch, from: other, way, row });
    return row;
  }

  #find({ mountId, path }: CountedFile, other: PriceLocation, way: EgressWay): Row {
    const { stores, self, prices } = this.#deps;
    const [from, to] = way === "upload" ? [self, other] : [other, self];
    const mount = stores.mount(mountId);
    const about = {
      hourMs: this.#hourMs,
      mount: named(mount?.path ?? "/"),
      store: named(mount?.uri ?? ""),
      directory: named(path.slice(0, Math.max(1, path.lastIndexOf("/")))),
      from,
      to,
      way,
      dollarsPerGb: prices.current.dollarsPerGb(from, to),
    };
    const known = this.#rows.get(keyOf(about));
    if (known !== undefined) return known;
    const subject = this.#rows.size < this.#limits.rowsMax ? about : { ...about, directory: otherSubjects };
    const row = this.#rows.get(keyOf(subject)) ?? this.#alike(about) ?? emptyRow(subject);
    this.#rows.set(keyOf(row), row);
    return row;
  }

  /** No master has taken a report for long: another row between these places has to do. */
  #alike({ from, to, way, dollarsPerGb }: Subject): Row | undefined {
    if (this.#rows.size < 2 * this.#limits.rowsMax) return undefined;
    return [...this.#rows.values()].find(
      (row) => row.from === from && row.to === to && row.way === way && row.dollarsPerGb === dollarsPerGb,
    );
  }
}

function hanging(): HeadpondError {
  const message = "the disk of this worker hangs: nothing comes from elsewhere until it takes the count of that";
  return new HeadpondError("unavailable", message);
}

function emptyRow(subject: Subject): Row {
  return { ...subject, bytes: 0, copyBytes: 0, openBytes: 0, writtenBytes: 0, keptBytes: 0, pastBytes: 0 };
}

/** What a row may have by now, if all came that was asked for. */
function mostOf({ bytes, openBytes }: Row): number {
  return bytes + openBytes;
}

function named(text: string): string {
  return text.length > nameLengthMax ? otherSubjects : text;
}

function isNews({ bytes, copyBytes }: Row): boolean {
  return bytes > 0 || copyBytes > 0;
}

function keyOf({ hourMs: hour, mount, store, directory, from, to, way, dollarsPerGb }: Subject): string {
  return [hour, from, to, way, dollarsPerGb, mount, store, directory].join("\n");
}

function countOf(row: Row): EgressCount {
  const { dollarsPerGb, ...count } = keptRow(row, row.bytes);
  return {
    ...count,
    microDollars: microDollars(count.bytes, dollarsPerGb),
    copyMicroDollars: microDollars(count.copyBytes, dollarsPerGb),
  };
}

function keptRow(
  { hourMs: hour, mount, store, directory, from, to, way, dollarsPerGb, copyBytes }: Row,
  bytes: number,
): KeptRow {
  return { hourMs: hour, mount, store, directory, from, to, way, dollarsPerGb, bytes, copyBytes };
}
