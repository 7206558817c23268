/**
 * The audit log: one JSON line per entry in `audit.jsonl`, which rotates to `audit.1.jsonl` and so on. Lines are
 * written asynchronously in batches, so a machine crash loses the latest ones. If the disk cannot keep up, entries are
 * dropped and a line records how many.
 */

import {
  type Audit,
  type AuditEntry,
  type AuditQuery,
  isRefusal,
  matches,
  type RecordedEntry,
} from "../base/auth/audit.ts";
import { BoundedMap } from "../base/bounded-map.ts";
import { errnoOf } from "../base/errors.ts";
import { parseJson } from "../base/lenient.ts";
import { Mutex } from "../base/mutex.ts";
import { MiB } from "../base/units.ts";
import type { Clock, Timer } from "./clock.ts";
import { type Disk, type DiskFile, unlinkIfThere } from "./disk/disk.ts";
import type { Logger } from "./logger.ts";

export type AuditLimits = {
  /** Total size of all files. */
  readonly sizeBytes: number;
  /** Limit on lines waiting to be written. */
  readonly queuedBytesMax: number;
  readonly delayMs: number;
  /** Identical reads are recorded once per this interval; up to `readsMax` reads are tracked. */
  readonly repeatMs: number;
  readonly readsMax: number;
  readonly textMax: number;
};

export const auditLimits: AuditLimits = {
  sizeBytes: 64 * MiB,
  queuedBytesMax: 4 * MiB,
  delayMs: 200,
  repeatMs: 60_000,
  readsMax: 10_000,
  textMax: 1024,
};

export type AuditLogOptions = {
  /** Must create files that only their owner can read. */
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly directory: string;
  readonly limits?: Partial<AuditLimits>;
};

type OpenFile = { readonly handle: DiskFile; sizeBytes: number };

const filesMax = 4;
const readBytes = MiB;

export class AuditLog implements Audit {
  readonly #options: AuditLogOptions;
  readonly #limits: AuditLimits;
  /** When each read was last recorded. */
  readonly #reads: BoundedMap<string, number>;
  #lines: string[] = [];
  #queuedBytes = 0;
  #missing = 0;
  /** The last timestamp, cached because many entries share a millisecond. */
  #time = { ms: 0, text: "" };
  #timer: Timer | undefined;
  readonly #writes = new Mutex();
  #file: OpenFile | undefined;

  constructor(options: AuditLogOptions) {
    this.#options = options;
    this.#limits = { ...auditLimits, ...options.limits };
    this.#reads = new BoundedMap({ entriesMax: this.#limits.readsMax });
  }

  record({ isRead = false, ...entry }: AuditEntry): void {
    if (isRead && this.#isRepeated(entry)) return;
    const { clock } = this.#options;
    const { queuedBytesMax, delayMs } = this.#limits;
    const line = this.#lineOf(entry);
    if (this.#queuedBytes + line.length > queuedBytesMax) {
      this.#missing++;
      return;
    }
    this.#lines.push(line);
    this.#queuedBytes += line.length;
    this.#timer ??= clock.timer(delayMs, () => {
      this.#timer = undefined;
      this.flush().catch(() => {});
    });
  }

  /** Resolves when all recorded entries have been written. */
  flush(): Promise<void> {
    return this.#writes.run(() => this.#write());
  }

  /** The newest `limit` matching entries, oldest first. */
  async search(query: AuditQuery, limit: number): Promise<RecordedEntry[]> {
    await this.flush();
    return searchAudit(this.#options.disk, this.#options.directory, query, limit);
  }

  async close(): Promise<void> {
    this.#timer?.clear();
    await this.flush();
    await this.#file?.handle.close();
    this.#file = undefined;
  }

  /** Serializes a `RecordedEntry` by hand to avoid allocations: every file change passes through here. */
  #lineOf({ caller, from, door, action, target, outcome }: AuditEntry): string {
    const nowMs = Math.floor(this.#options.clock.wallMs());
    if (nowMs !== this.#time.ms) this.#time = { ms: nowMs, text: new Date(nowMs).toISOString() };
    const { textMax } = this.#limits;
    const text = (value: string): string => JSON.stringify(value.length > textMax ? value.slice(0, textMax) : value);
    return (
      `{"time":"${this.#time.text}","caller":${text(caller)},"from":${text(from)},"door":"${door}","action":${text(action)},` +
      `"target":${text(target)},"outcome":"${outcome}","allowed":${!isRefusal(outcome)}}\n`
    );
  }

  #isRepeated({ caller, from, action, target, outcome }: AuditEntry): boolean {
    const { repeatMs } = this.#limits;
    const nowMs = this.#options.clock.monotonicMs();
    // Ignore the client port, which differs per connection.
    const key = `${action} ${outcome} ${from.slice(0, from.lastIndexOf(":"))} ${caller}\n${target}`;
    if (nowMs - (this.#reads.get(key) ?? Number.NEGATIVE_INFINITY) < repeatMs) return true;
    this.#reads.set(key, nowMs);
    return false;
  }

  async #write(): Promise<void> {
    const lines = this.#lines;
    const missing = this.#missing;
    if (lines.length === 0) return;
    this.#lines = [];
    this.#queuedBytes = 0;
    this.#missing = 0;
    const { clock, logger, directory } = this.#options;
    const gap = missing > 0 ? `${JSON.stringify({ time: new Date(clock.wallMs()).toISOString(), missing })}\n` : "";
    const bytes = Buffer.from(lines.join("") + gap);
    try {
      const file = await this.#fileFor(bytes.length);
      await file.handle.write(bytes, file.sizeBytes);
      file.sizeBytes += bytes.length;
    } catch (error) {
      this.#missing += missing + lines.length;
      logger.error("the audit log cannot be written: entries are lost", { directory, entries: lines.length, error });
    }
  }

  async #fileFor(count: number): Promise<OpenFile> {
    const { disk, directory } = this.#options;
    const path = pathOf(directory, 0);
    if (this.#file === undefined) {
      await disk.makeDirectory(directory);
      const handle = await disk.open(path, "open-or-create");
      const { sizeBytes } = await handle.stat();
      // A crash may have truncated the last line, so start a new one.
      if (sizeBytes > 0) await handle.write(Buffer.from("\n"), sizeBytes);
      this.#file = { handle, sizeBytes: sizeBytes === 0 ? 0 : sizeBytes + 1 };
    }
    if (this.#file.sizeBytes === 0 || this.#file.sizeBytes + count <= this.#limits.sizeBytes / filesMax) {
      return this.#file;
    }
    const { handle } = this.#file;
    this.#file = undefined;
    await handle.close();
    await unlinkIfThere(disk, pathOf(directory, filesMax - 1));
    for (let age = filesMax - 2; age >= 0; age--) {
      await disk.rename(pathOf(directory, age), pathOf(directory, age + 1)).catch((error: unknown) => {
        if (errnoOf(error) !== "ENOENT") throw error;
      });
    }
    return this.#fileFor(count);
  }
}

/** Like `AuditLog.search`, without a running process. A missing directory gives no entries. */
export async function searchAudit(
  disk: Disk,
  directory: string,
  query: AuditQuery,
  limit: number,
): Promise<RecordedEntry[]> {
  const found: RecordedEntry[] = [];
  const names = await disk.list(directory).catch((error: unknown) => {
    if (errnoOf(error) === "ENOENT") return [];
    throw error;
  });
  for (let age = filesMax - 1; age >= 0; age--) {
    const path = pathOf(directory, age);
    if (!names.some((name) => path.endsWith(`/${name}`))) continue;
    for await (const line of linesOf(disk, path)) {
      const entry = parse(line);
      if (entry === undefined || !matches(entry, query)) continue;
      found.push(entry);
      if (found.length > 2 * limit) found.splice(0, found.length - limit);
    }
  }
  return found.slice(-limit);
}

function pathOf(directory: string, age: number): string {
  return `${directory}/audit${age === 0 ? "" : `.${age}`}.jsonl`;
}

/** Undefined for a dropped-entries marker or a line truncated by a crash. */
function parse(line: string): RecordedEntry | undefined {
  const entry = parseJson(line) as RecordedEntry | null | undefined;
  return entry?.action === undefined ? undefined : entry;
}

async function* linesOf(disk: Disk, path: string): AsyncGenerator<string> {
  const file = await disk.open(path, "read");
  try {
    const buffer = Buffer.alloc(readBytes);
    let rest = Buffer.alloc(0);
    for (let position = 0; ;) {
      const count = await file.read(buffer, position);
      if (count === 0) break;
      position += count;
      const bytes = Buffer.concat([rest, buffer.subarray(0, count)]);
      const end = bytes.lastIndexOf(0x0a) + 1;
      rest = bytes.subarray(end);
      if (end > 0) yield* bytes.toString("utf8", 0, end - 1).split("\n");
    }
  } finally {
    await file.close();
  }
}
