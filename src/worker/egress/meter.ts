/**
 * Counts every byte that enters this worker from outside its domain, on arrival, including failed, repeated and aborted
 * reads, and what it sends to sites. Counting a chunk costs one addition.
 *
 * The persisted value of a row is an upper bound: the count, a margin, and the outstanding bytes of running reads,
 * which may have crossed the link unread. A crash can therefore overcount but never undercount. Only a read that would
 * exceed the persisted value waits for the disk; if the disk hangs, that read is refused after a while so that another
 * worker can fetch the data. A report is persisted before it is sent, and resent until acknowledged; the masters count
 * each report once.
 */

import { type EgressCount, type EgressReport, type EgressWay, otherSubjects } from "../../base/egress/egress.ts";
import { microDollars, type PriceLocation, type PriceView, regionOf } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { hourMs, KiB, MiB } from "../../base/units.ts";
import type { Clock } from "../../io/clock.ts";
import type { Allowances } from "./allowances.ts";
import type { EgressStore } from "./store.ts";

type CountedFile = Pick<FileDescriptor, "mountId" | "path">;

export type Movement = {
  readonly file: CountedFile;
  /** Another domain (a region or a zone), or the location of a store. */
  readonly from: PriceLocation;
  /** True if the bytes came from the file's under store, false if from a worker in another domain. */
  readonly store: boolean;
  readonly bytes: number;
  /** The read passed to `begin`; absent for bytes that no read requested. */
  readonly read?: object;
};

export type MeterLimits = {
  /** Further rows are aggregated by mount and locations; beyond twice as many, by locations only. */
  readonly rowsMax: number;
  /** The persisted margin of a row: this fraction of its past traffic, within the following bounds. */
  readonly aheadPart: number;
  readonly aheadBytesMin: number;
  readonly aheadBytesMax: number;
  /** A write that takes this long means that the disk hangs. */
  readonly hangMs: number;
};

export const meterLimits: MeterLimits = {
  rowsMax: 60,
  aheadPart: 1 / 256,
  aheadBytesMin: 256 * KiB,
  aheadBytesMax: 32 * MiB,
  hangMs: 10_000,
};

/** Longer names are not distinguished, because all rows must fit in the store. */
const nameLengthMax = 300;

export type MeterDependencies = {
  readonly egressStore: EgressStore;
  readonly clock: Clock;
  readonly prices: PriceView;
  /** This worker's region. */
  readonly self: PriceLocation;
  readonly stores: {
    locationOf(id: MountId): PriceLocation;
    /** Undefined if no master has sent the mount. */
    mount(id: MountId): { readonly path: string; readonly uri: string } | undefined;
  };
  /** The meter's name, if the store is new. */
  readonly name: string;
  readonly allowances: Pick<Allowances, "moved" | "noteReportClosed">;
  readonly limits?: Partial<MeterLimits>;
  /** There is something to report. */
  readonly onUpdate?: () => void;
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
  /** Absent until encoding has saved any. */
  encodingSavedBytes?: number | undefined;
  /** Outstanding bytes of running reads. */
  openBytes: number;
  /** `bytes` in the latest write, which may still be running. */
  writtenBytes: number;
  /** The persisted value, whether or not that write succeeds. */
  keptBytes: number;
  /** Total since the process started, including reported bytes. */
  pastBytes: number;
};

type KeptRow = Subject & Pick<Row, "bytes" | "copyBytes" | "encodingSavedBytes">;

type Kept = {
  readonly meter: string;
  readonly sequence: number;
  readonly closed: EgressReport | undefined;
  readonly rows: readonly KeptRow[];
};

type OpenRead = { readonly row: Row; leftBytes: number };

/** `site` is stored as `region`, from this worker's region to the site's. */
type Way = EgressWay | "site";

/** Caches the row that a file's bytes were last counted in. */
type Last = { readonly epoch: number; readonly from: PriceLocation; readonly way: Way; readonly row: Row };

export class EgressMeter {
  readonly #deps: MeterDependencies;
  readonly #limits: MeterLimits;
  readonly #name: string;
  readonly #rows = new Map<string, Row>();
  readonly #last = new WeakMap<CountedFile, Last>();
  readonly #reads = new Map<object, OpenRead>();
  #sequence = 0;
  #closed: EgressReport | undefined;
  /** Incremented when the rows are reset, which invalidates cached rows. */
  #epoch = 0;
  #hourMs = 0;
  #pricesVersion = -1;
  /** Cluster time minus local time. */
  #aheadMs = 0;
  #totalBytes = 0;
  /** All writes so far; never rejects. */
  #writes = Promise.resolve();
  /** The running or latest write. */
  #running = Promise.resolve();
  /** The write queued behind it. */
  #next: Promise<void> | undefined;
  #isClosed = false;

  constructor(dependencies: MeterDependencies) {
    this.#deps = dependencies;
    this.#limits = { ...meterLimits, ...dependencies.limits };
    const { found } = dependencies.egressStore;
    const kept = found === undefined ? undefined : (JSON.parse(found) as Kept);
    this.#name = kept?.meter ?? dependencies.name;
    this.#sequence = kept?.sequence ?? 0;
    this.#closed = kept?.closed;
    for (const row of kept?.rows ?? []) {
      const { bytes } = row;
      this.#rows.set(keyOf(row), { ...row, openBytes: 0, writtenBytes: bytes, keptBytes: bytes, pastBytes: bytes });
    }
  }

  /** Identifies the meter to the masters. */
  get name(): string {
    return this.#name;
  }

  /** Since the start. */
  get totalBytes(): number {
    return this.#totalBytes;
  }

  /** Whether there are unreported counts. */
  get hasUpdate(): boolean {
    return this.#closed !== undefined || [...this.#rows.values()].some(hasCounts);
  }

  /**
   * Announces a read. Resolves once its bytes are persisted as an upper bound, with a function to call when the read
   * ends. Rejects with `unavailable` if the disk hangs.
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

  /** Counts received bytes. */
  moved({ file, from, store, bytes, read }: Movement): void {
    this.#totalBytes += bytes;
    const way = store ? "store" : "region";
    this.#deps.allowances.moved(file, { from, to: this.#deps.self, way }, bytes, read);
    const open = read === undefined ? undefined : this.#reads.get(read);
    if (open !== undefined) {
      const receivedBytes = Math.min(bytes, open.leftBytes);
      open.leftBytes -= receivedBytes;
      open.row.openBytes -= receivedBytes;
    }
    void this.#add(this.#row(file, from, way), bytes);
  }

  /** Counts bytes that compression or a delta has kept off the link. */
  saved({ file, from, store, bytes }: Movement): void {
    const row = this.#row(file, from, store ? "store" : "region");
    row.encodingSavedBytes = (row.encodingSavedBytes ?? 0) + bytes;
    this.#deps.onUpdate?.();
  }

  /** Announces an upload to the under store, which must await the result, if any. Rejects like `begin`. */
  uploaded(file: CountedFile, bytes: number): Promise<void> | undefined {
    const { stores, self, allowances } = this.#deps;
    const to = stores.locationOf(file.mountId);
    allowances.moved(file, { from: self, to, way: "upload" }, bytes);
    return this.#add(this.#row(file, to, "upload"), bytes);
  }

  /** Announces bytes for a site at `to`, like `uploaded`. Without encoding they would have been `plainBytes`. */
  sent(file: CountedFile, to: PriceLocation, bytes: number, plainBytes: number): Promise<void> | undefined {
    const { self, allowances, onUpdate } = this.#deps;
    allowances.moved(file, { from: self, to, way: "region" }, bytes);
    const row = this.#row(file, to, "site");
    row.copyBytes += plainBytes;
    if (plainBytes > bytes) row.encodingSavedBytes = (row.encodingSavedBytes ?? 0) + plainBytes - bytes;
    onUpdate?.();
    return this.#add(row, bytes);
  }

  /** Counts bytes that arrived from any source: without a cache they would have come from the store. */
  copied(file: CountedFile, bytes: number): void {
    this.#row(file, this.#deps.stores.locationOf(file.mountId), "store").copyBytes += bytes;
    this.#deps.onUpdate?.();
  }

  /** Sets the cluster time, which defines the hourly buckets. */
  learnTime(clusterMs: number): void {
    this.#aheadMs = clusterMs - this.#deps.clock.wallMs();
  }

  /** The next report, if any; the same one until it is acknowledged. Persisted before this resolves. */
  async report(): Promise<EgressReport | undefined> {
    if (this.#closed === undefined) {
      const rows = [...this.#rows.values()].filter(hasCounts);
      if (rows.length === 0) return undefined;
      this.#deps.allowances.noteReportClosed();
      this.#closed = { meter: this.#name, sequence: ++this.#sequence, counts: rows.map(countOf) };
      for (const [key, row] of this.#rows) {
        if (row.openBytes === 0 && (!hasCounts(row) || row.hourMs !== this.#hourMs)) this.#rows.delete(key);
        row.writtenBytes -= row.bytes;
        row.keptBytes -= row.bytes;
        row.bytes = 0;
        row.copyBytes = 0;
        row.encodingSavedBytes = undefined;
      }
      this.#epoch++;
      void this.#write();
    }
    await this.#writes;
    await this.#deps.egressStore.sync();
    return this.#closed;
  }

  /** The masters have acknowledged the report. */
  acknowledge({ sequence }: Pick<EgressReport, "sequence">): void {
    if (this.#closed?.sequence !== sequence) return;
    this.#closed = undefined;
    void this.#write();
  }

  /** Persists the exact counts, without the margin. */
  async close(): Promise<void> {
    void this.#write();
    this.#isClosed = true;
    await this.#writes;
    await this.#deps.egressStore.close();
  }

  #add(row: Row, bytes: number): Promise<void> | undefined {
    row.bytes += bytes;
    row.pastBytes += bytes;
    return this.#keepAhead(row);
  }

  /**
   * Writes when half of the margin is used; the rest covers bytes that arrive meanwhile. Returns a write to wait for,
   * if any.
   */
  #keepAhead(row: Row): Promise<void> | undefined {
    const mostBytes = mostOf(row);
    const written = mostBytes + this.#aheadOf(row) / 2 > row.writtenBytes ? this.#write() : this.#running;
    return mostBytes > row.keptBytes && !this.#deps.egressStore.isBroken ? written : undefined;
  }

  #aheadOf({ pastBytes }: Row): number {
    const { aheadPart, aheadBytesMin, aheadBytesMax } = this.#limits;
    return Math.min(aheadBytesMax, Math.max(aheadBytesMin, Math.ceil(pastBytes * aheadPart)));
  }

  /**
   * Resolves when the current state is persisted. Callers that arrive during a write share the next. Rejects on a hang.
   */
  #write(): Promise<void> {
    // Ignore a late acknowledgement: the report is resent after the next start.
    if (this.#isClosed) return this.#running;
    const { clock, onUpdate } = this.#deps;
    onUpdate?.();
    if (this.#next !== undefined) return this.#next;
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    // Most writes are not awaited.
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
      .filter((row) => row.writtenBytes > 0 || hasCounts(row))
      .map((row) => keptRow(row, row.writtenBytes));
    const kept: Kept = { meter: this.#name, sequence: this.#sequence, closed: this.#closed, rows };
    const { egressStore } = this.#deps;
    await egressStore.write(JSON.stringify(kept));
    if (!egressStore.isBroken) for (const row of this.#rows.values()) row.keptBytes = row.writtenBytes;
  }

  #row(file: CountedFile, other: PriceLocation, way: Way): Row {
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

  #find({ mountId, path }: CountedFile, other: PriceLocation, kind: Way): Row {
    const { stores, self, prices } = this.#deps;
    const way = kind === "site" ? "region" : kind;
    const [from, to] = kind === "upload" || kind === "site" ? [self, other] : [other, self];
    const mount = stores.mount(mountId);
    const about = {
      hourMs: this.#hourMs,
      mount: named(mount?.path ?? "/"),
      store: named(mount?.uri ?? ""),
      directory: named(path.slice(0, Math.max(1, path.lastIndexOf("/")))),
      from: regionOf(from),
      to,
      way,
      dollarsPerGb: prices.current.dollarsPerGb(from, to, way),
    };
    const known = this.#rows.get(keyOf(about));
    if (known !== undefined) return known;
    const subject = this.#rows.size < this.#limits.rowsMax ? about : { ...about, directory: otherSubjects };
    const row = this.#rows.get(keyOf(subject)) ?? this.#similarRow(about) ?? emptyRow(subject);
    this.#rows.set(keyOf(row), row);
    return row;
  }

  /** No report was accepted for a long time and rows have run out: use another row with the same locations. */
  #similarRow({ from, to, way, dollarsPerGb }: Subject): Row | undefined {
    if (this.#rows.size < 2 * this.#limits.rowsMax) return undefined;
    return [...this.#rows.values()].find(
      (row) => row.from === from && row.to === to && row.way === way && row.dollarsPerGb === dollarsPerGb,
    );
  }
}

function hanging(): HeadpondError {
  const message = "the disk of this worker hangs: cross-region reads are refused until the egress count can be written";
  return new HeadpondError("unavailable", message);
}

function emptyRow(subject: Subject): Row {
  return { ...subject, bytes: 0, copyBytes: 0, openBytes: 0, writtenBytes: 0, keptBytes: 0, pastBytes: 0 };
}

/** The row's value if all requested bytes have arrived. */
function mostOf({ bytes, openBytes }: Row): number {
  return bytes + openBytes;
}

function named(text: string): string {
  return text.length > nameLengthMax ? otherSubjects : text;
}

function hasCounts({ bytes, copyBytes, encodingSavedBytes = 0 }: Row): boolean {
  return bytes > 0 || copyBytes > 0 || encodingSavedBytes > 0;
}

function keyOf({ hourMs: hour, mount, store, directory, from, to, way, dollarsPerGb }: Subject): string {
  return [hour, from, to, way, dollarsPerGb, mount, store, directory].join("\n");
}

function countOf(row: Row): EgressCount {
  const { dollarsPerGb, encodingSavedBytes, ...count } = keptRow(row, row.bytes);
  return {
    ...count,
    microDollars: microDollars(count.bytes, dollarsPerGb),
    copyMicroDollars: microDollars(count.copyBytes, dollarsPerGb),
    ...(encodingSavedBytes === undefined
      ? {}
      : { encodingSavedBytes, encodingSavedMicroDollars: microDollars(encodingSavedBytes, dollarsPerGb) }),
  };
}

function keptRow(
  { hourMs: hour, mount, store, directory, from, to, way, dollarsPerGb, copyBytes, encodingSavedBytes }: Row,
  bytes: number,
): KeptRow {
  return { hourMs: hour, mount, store, directory, from, to, way, dollarsPerGb, bytes, copyBytes, encodingSavedBytes };
}
