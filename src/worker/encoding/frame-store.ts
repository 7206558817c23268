/**
 * Keeps encoded blocks on disk, so that neither a slow receiver nor a later one needs memory. It appends them to segment
 * files and drops the oldest segment first. The files are unlinked when they are created, so no restart finds any.
 */

import type { FileVersionId } from "../../base/ids.ts";
import { MiB } from "../../base/units.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { DiskFile } from "../../io/disk/disk.ts";
import type { Body } from "../../io/sendfile/send.ts";
import type { CacheDirectory } from "../cache/cache-directory.ts";

/** The frames of one block. They are readable until each `put` and successful `retain` has its `release`. */
export type StoredFrames = {
  readonly body: Body;
  readonly lengthBytes: number;
  /** False if the store has dropped them. */
  retain(): boolean;
  release(): void;
};

type Directory = Pick<
  CacheDirectory,
  "path" | "disk" | "state" | "capacityBytes" | "freeBytes" | "hold" | "noteDeleted"
>;

export type FrameStoreOptions = {
  /** For the files. */
  readonly name: string;
  readonly directories: readonly Directory[];
  /** The most that the store keeps in a directory, apart from frames that are being sent. It is checked every second. */
  readonly bytesMax: (directory: Directory) => number;
  readonly keptMs: number;
  readonly clock: Clock;
};

type Segment = {
  readonly directory: Directory;
  readonly file: Promise<DiskFile>;
  /** The files whose bytes are in its frames. */
  readonly sources: Set<FileVersionId>;
  bytes: number;
  writtenMs: number;
  /** The store itself counts as one until it drops the segment. */
  users: number;
};

const segmentBytesMin = 16 * MiB;
/** Segments grow with the limit, so that a directory has about this many open files. */
const segmentsMax = 128;
const trimMs = 1000;

/** Space that no cached file has reserved, up to half of the cache. A full cache is exceeded by 1 %, or 64 MiB. */
export function spareBytes({ capacityBytes, freeBytes }: Directory): number {
  return Math.max(64 * MiB, capacityBytes / 100, Math.min(freeBytes, capacityBytes / 2));
}

export class FrameStore {
  readonly #options: FrameStoreOptions;
  /** The oldest first. */
  readonly #segments = new Set<Segment>();
  #current: Segment | undefined;
  #createdCount = 0;
  #timer: Timer | undefined;
  #isClosed = false;

  constructor(options: FrameStoreOptions) {
    this.#options = options;
  }

  /** Never rejects. If no disk takes the frames, they are copied to memory for this one use. */
  async put(frames: Uint8Array, sources: readonly FileVersionId[]): Promise<StoredFrames> {
    const lengthBytes = frames.length;
    const segment = this.#segmentWithSpace();
    if (segment === undefined) return inMemory(frames);
    const position = segment.bytes;
    segment.bytes += lengthBytes;
    segment.writtenMs = this.#options.clock.monotonicMs();
    segment.users++;
    for (const id of sources) segment.sources.add(id);
    segment.directory.hold(lengthBytes);
    try {
      const file = await segment.file;
      await file.write(frames, position);
      return {
        body: { kind: "file", file, position, lengthBytes },
        lengthBytes,
        retain: () => this.#segments.has(segment) && ++segment.users > 0,
        release: () => release(segment),
      };
    } catch {
      this.#drop(segment);
      release(segment);
      return inMemory(frames);
    }
  }

  /** Drops every segment that has frames of these files. */
  free(ids: readonly FileVersionId[]): void {
    const freed = new Set(ids);
    for (const segment of this.#segments) if ([...segment.sources].some((id) => freed.has(id))) this.#drop(segment);
  }

  close(): void {
    this.#isClosed = true;
    this.#timer?.clear();
    for (const segment of this.#segments) this.#drop(segment);
  }

  #segmentWithSpace(): Segment | undefined {
    const { name, directories, bytesMax, clock } = this.#options;
    const current = this.#current;
    if (current !== undefined && current.bytes < Math.max(segmentBytesMin, bytesMax(current.directory) / segmentsMax))
      return current;
    const healthy = directories.filter(({ state }) => state === "healthy");
    const directory = healthy[++this.#createdCount % healthy.length];
    if (directory === undefined || this.#isClosed) return undefined;
    const file = createUnlinked(directory, `${directory.path}/${name}-${this.#createdCount}.tmp`);
    this.#current = { directory, file, sources: new Set(), bytes: 0, writtenMs: clock.monotonicMs(), users: 1 };
    this.#segments.add(this.#current);
    this.#trim();
    return this.#current;
  }

  #trim(): void {
    const { bytesMax, keptMs, clock } = this.#options;
    const newerBytes = new Map<Directory, number>();
    for (const segment of [...this.#segments].reverse()) {
      const { directory, writtenMs } = segment;
      const bytes = (newerBytes.get(directory) ?? 0) + segment.bytes;
      newerBytes.set(directory, bytes);
      const isOld = clock.monotonicMs() - writtenMs > keptMs;
      if (isOld || bytes > bytesMax(directory) || directory.state !== "healthy") this.#drop(segment);
    }
    this.#timer?.clear();
    this.#timer = this.#segments.size === 0 ? undefined : clock.timer(trimMs, () => this.#trim());
  }

  #drop(segment: Segment): void {
    if (this.#current === segment) this.#current = undefined;
    if (this.#segments.delete(segment)) release(segment);
  }
}

function release(segment: Segment): void {
  if (--segment.users > 0) return;
  segment.directory.noteDeleted(segment.bytes);
  segment.file.then((file) => file.close()).catch(() => {});
}

async function createUnlinked({ disk }: Directory, path: string): Promise<DiskFile> {
  const file = await disk.open(path, "open-or-create");
  try {
    await disk.unlink(path);
    return file;
  } catch (error) {
    await file.close();
    throw error;
  }
}

function inMemory(frames: Uint8Array): StoredFrames {
  const body = { kind: "bytes", bytes: new Uint8Array(frames) } as const;
  return { body, lengthBytes: frames.length, retain: () => false, release: () => {} };
}
