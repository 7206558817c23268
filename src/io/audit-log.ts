/**
 * The audit on disk: a line of JSON for each entry, in `audit.jsonl`; when that is full it becomes `audit.1.jsonl`, and the oldest file goes. Lines are written a moment
 * later, many at once, so whoever records does not wait: what was recorded last is lost when the machine dies. When the disk cannot keep up, entries are counted and left
 * out, and a line says how many.
 */

import {
  type Audit,
  type AuditEntry,
  type AuditQuery,
  isRefusal,
  matches,
  type RecordedEntry,
} from "../base/auth/audit.ts";
import { errnoOf } from "../base/errors.ts";
import { MiB } from "../base/units.ts";
import type { Clock, Timer } from "./clock.ts";
import { type Disk, type DiskFile, unlinkIfThere } from "./disk/disk.ts";
import type { Logger } from "./logger.ts";

export type AuditLimits = {
  /** Of all files together. */
  readonly sizeBytes: number;
  /** Lines that wait for the disk. */
  readonly queuedBytesMax: number;
  readonly delayMs: number;
  /** The same read is recorded once in this time, as far as so many reads are remembered. */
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
  /** One whose files are for their owner only. */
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
  /** When each read was recorded, the oldest first. */
  readonly #reads = new Map<string, number>();
  #lines: string[] = [];
  #queuedBytes = 0;
  #missing = 0;
  /** Of the last entry: many come in one millisecond. */
  #time = { ms: 0, text: "" };
  #timer: Timer | undefined;
  #writing = Promise.resolve();
  #file: OpenFile | undefined;

  constructor(options: AuditLogOptions) {
    this.#options = options;
    this.#limits = { ...auditLimits, ...options.limits };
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

  /** Resolves when all that was recorded is in the file. */
  flush(): Promise<void> {
    this.#writing = this.#writing.then(() => this.#write());
    return this.#writing;
  }

  /** The newest `limit` of those that match, the oldest first. */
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

  /** As `JSON.stringify` of a `RecordedEntry`, without an object and a date for each: every change of a file passes here. */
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
    const { repeatMs, readsMax } = this.#limits;
    const nowMs = this.#options.clock.monotonicMs();
    // Each connection has another port.
    const key = `${action} ${outcome} ${from.slice(0, from.lastIndexOf(":"))} ${caller}\n${target}`;
    if (nowMs - (this.#reads.get(key) ?? Number.NEGATIVE_INFINITY) < repeatMs) return true;
    this.#reads.delete(key);
    this.#reads.set(key, nowMs);
    const [oldest] = this.#reads.keys();
    if (this.#reads.size > readsMax && oldest !== undefined) this.#reads.delete(oldest);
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
      logger.error("the audit cannot be written: entries are lost", { directory, entries: lines.length, error });
    }
  }

  async #fileFor(count: number): Promise<OpenFile> {
    const { disk, directory } = this.#options;
    const path = pathOf(directory, 0);
    if (this.#file === undefined) {
      await disk.makeDirectory(directory);
      const handle = await disk.open(path, "open-or-create");
      const { sizeBytes } = await handle.stat();
      // A crash may have cut the last line: the next one must not go on with it.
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

/** As `AuditLog.search`, of the files of a process that need not run. Nothing is found where there is no such directory. */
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

/** Undefined: the count of what is missing, or a line that a crash has cut. */
function parse(line: string): RecordedEntry | undefined {
  try {
    const entry = JSON.parse(line) as RecordedEntry;
    return entry.action === undefined ? undefined : entry;
  } catch {
    return undefined;
  }
}

async function* linesOf(disk: Disk, path: string): AsyncGenerator<string> {
  const file = await disk.open(path, "read");
  try {
    const buffer = Buffer.alloc(readBytes);
    let rest = Buffer.alloc(0);
    for (let position = 0; ; ) {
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
