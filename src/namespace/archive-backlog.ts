/**
 * The state of write-back (docs/internals/write-back.md): for each `workers://` mount with an archive, the changes that
 * the archive lacks, in the order in which it must get them. Entries are decoded in memory beside their rows. The
 * records of files, which outlive the entries, are only in rows. apply/archives.ts has the rules that change both.
 */

import type { FileVersionId, InodeId, MountId } from "../base/ids.ts";
import { appendTo } from "../base/maps.ts";
import { archivedFilePrefix, archiveEntryPrefix, archiveSequenceKey, rowKey } from "./keys.ts";
import type { RowTable } from "./row-table.ts";

type EntryBase = {
  /** The position in the backlog. Unique among all mounts, and never reused. */
  readonly sequence: number;
  readonly mountId: MountId;
  /** Relative to the mount, and to its archive. */
  readonly key: string;
  /** The state's version and time at the oldest change that this entry stands for. A rename keeps both. */
  readonly version: number;
  readonly sinceMs: number;
};

/** Publishes one content under `key`. The content stays readable for this, also after the file is overwritten. */
export type CopyEntry = EntryBase & {
  readonly kind: "copy";
  readonly id: FileVersionId;
  readonly sizeBytes: number;
  readonly sha256: string;
  /** The staged write whose publish was begun last. */
  readonly writeId?: FileVersionId;
  /** No delete cancels it any more (checkpoint-rotation.ts). From feature level 12 on. */
  readonly isRetained?: true;
  /** Of an old checkpoint that a rename has set aside. It is never retained under this name. From level 13 on. */
  readonly isRotatedOut?: true;
};

/** Removes the old name of the file at `toKey`, if it still has this content. Those of one rename share a `version`. */
export type RemoveEntry = EntryBase & {
  readonly kind: "remove";
  readonly sha256: string;
  readonly toKey: string;
  /** The sequence of the waiting copy that it undoes. Only later copies of `key` cancel it. From level 13 on. */
  readonly undoes?: number;
};

/** Stands in for a deleted file for a while, because the marker after it may be deleted next. */
type PauseEntry = EntryBase & { readonly kind: "pause" };

export type ArchiveEntry = CopyEntry | RemoveEntry | PauseEntry;
type Unsequenced<E> = E extends unknown ? Omit<E, "sequence"> : never;

export type ArchivedFile = {
  /** The state's version when the file got its content or its own name. Orders the files of a renamed directory. */
  readonly order: number;
  /** Digest of the archive's object under the file's current name. */
  readonly sha256?: string;
};

/** A backlog of this many entries is full. Also the most names that one command may add to it. */
export const archiveEntriesMax = 100_000;

/** The backlog of one mount. */
export class ArchiveQueue {
  readonly #entries = new Map<number, ArchiveEntry>();
  /** Each list is in the order of the backlog. */
  readonly #byKey = new Map<string, ArchiveEntry[]>();
  readonly #byContent = new Map<FileVersionId, ArchiveEntry[]>();
  readonly #byNewKey = new Map<string, ArchiveEntry[]>();
  /** Keys that have more than one entry. */
  readonly #repeatedKeys = new Set<string>();
  readonly #retained = new Set<CopyEntry>();
  #bytes = 0;
  #lastSequence = 0;

  get size(): number {
    return this.#entries.size;
  }

  /** Total size of the pending copies. */
  get bytes(): number {
    return this.#bytes;
  }

  get retained(): ReadonlySet<CopyEntry> {
    return this.#retained;
  }

  /** Oldest first. */
  entries(): IterableIterator<ArchiveEntry> {
    return this.#entries.values();
  }

  get head(): ArchiveEntry | undefined {
    return this.#entries.values().next().value;
  }

  get(sequence: number): ArchiveEntry | undefined {
    return this.#entries.get(sequence);
  }

  /** Whether no entry follows this one. */
  isLast({ sequence }: ArchiveEntry): boolean {
    if (!this.#entries.has(this.#lastSequence)) {
      for (const each of this.#entries.keys()) this.#lastSequence = each;
    }
    return sequence === this.#lastSequence;
  }

  copiesAt(key: string): CopyEntry[] {
    return this.#byKey.get(key)?.filter((entry) => entry.kind === "copy") ?? [];
  }

  removalsAt(key: string): RemoveEntry[] {
    return this.#byKey.get(key)?.filter((entry) => entry.kind === "remove") ?? [];
  }

  /** The old names of the file that is at `key` now. */
  oldNamesOf(key: string): RemoveEntry[] {
    return this.#byNewKey.get(key)?.filter((entry) => entry.kind === "remove") ?? [];
  }

  copyOf(id: FileVersionId): CopyEntry | undefined {
    return this.#byContent.get(id)?.find((entry) => entry.kind === "copy");
  }

  /** The copies that a later one of the same key follows, in no defined order. */
  superseded(): CopyEntry[] {
    return [...this.#repeatedKeys].flatMap((key) => this.copiesAt(key).slice(0, -1));
  }

  /** An entry with a known sequence keeps its position. */
  set(entry: ArchiveEntry): void {
    const before = this.#entries.get(entry.sequence);
    if (before === undefined) this.#lastSequence = entry.sequence;
    else this.#unindex(before);
    this.#entries.set(entry.sequence, entry);
    if (entry.kind === "pause") return;
    appendTo(this.#byKey, entry.key, entry);
    const sameKey = this.#byKey.get(entry.key) ?? [];
    if (before !== undefined) sameKey.sort((a, b) => a.sequence - b.sequence);
    if (sameKey.length > 1) this.#repeatedKeys.add(entry.key);
    if (entry.kind === "remove") return appendTo(this.#byNewKey, entry.toKey, entry);
    appendTo(this.#byContent, entry.id, entry);
    if (entry.isRetained === true) this.#retained.add(entry);
    this.#bytes += entry.sizeBytes;
  }

  /** Returns whether it was there. */
  delete(sequence: number): boolean {
    const entry = this.#entries.get(sequence);
    if (entry !== undefined) this.#unindex(entry);
    return this.#entries.delete(sequence);
  }

  #unindex(entry: ArchiveEntry): void {
    if (entry.kind === "pause") return;
    if (removeFrom(this.#byKey, entry.key, entry) < 2) this.#repeatedKeys.delete(entry.key);
    if (entry.kind === "remove") return void removeFrom(this.#byNewKey, entry.toKey, entry);
    removeFrom(this.#byContent, entry.id, entry);
    this.#retained.delete(entry);
    this.#bytes -= entry.sizeBytes;
  }
}

const emptyQueue = new ArchiveQueue();

export class ArchiveBacklog {
  readonly #rows: RowTable;
  /** Only queues that have entries. */
  readonly #queues = new Map<MountId, ArchiveQueue>();

  constructor(rows: RowTable) {
    this.#rows = rows;
    for (const { value } of rows.list(archiveEntryPrefix, Number.POSITIVE_INFINITY)) {
      this.#remember(JSON.parse(value.toString("utf8")) as ArchiveEntry);
    }
  }

  get isEmpty(): boolean {
    return this.#queues.size === 0;
  }

  /** Valid until the next change. */
  of(mountId: MountId): Omit<ArchiveQueue, "set" | "delete"> {
    return this.#queues.get(mountId) ?? emptyQueue;
  }

  /** The entry that is being published by this staged write. */
  publishedBy(writeId: FileVersionId): CopyEntry | undefined {
    for (const { head } of this.#queues.values()) if (head?.kind === "copy" && head.writeId === writeId) return head;
    return undefined;
  }

  /** An entry that needs this content. */
  copyOf(id: FileVersionId): CopyEntry | undefined {
    for (const queue of this.#queues.values()) {
      const entry = queue.copyOf(id);
      if (entry !== undefined) return entry;
    }
    return undefined;
  }

  /** The copies of overwritten versions and of deleted checkpoints, of all mounts. */
  superseded(): CopyEntry[] {
    return [...this.#queues.values()].flatMap((queue) => [...new Set([...queue.superseded(), ...queue.retained])]);
  }

  append(entry: Unsequenced<ArchiveEntry>): void {
    const sequence = Number(this.#rows.get(archiveSequenceKey)?.toString("utf8") ?? 0) + 1;
    this.#rows.set(archiveSequenceKey, Buffer.from(String(sequence)));
    this.set({ ...entry, sequence });
  }

  /** Replaces the entry with this sequence. */
  set(entry: ArchiveEntry): void {
    this.#remember(entry);
    this.#rows.set(rowKey(archiveEntryPrefix, entry.sequence), Buffer.from(JSON.stringify(entry)));
  }

  /** Has no effect if the entry is gone. */
  delete({ mountId, sequence }: Pick<ArchiveEntry, "mountId" | "sequence">): void {
    const queue = this.#queues.get(mountId);
    if (queue?.delete(sequence) !== true) return;
    if (queue.size === 0) this.#queues.delete(mountId);
    this.#rows.set(rowKey(archiveEntryPrefix, sequence), undefined);
  }

  clear(mountId: MountId): void {
    for (const entry of this.of(mountId).entries()) this.delete(entry);
  }

  file(inodeId: InodeId): ArchivedFile | undefined {
    const value = this.#rows.get(rowKey(archivedFilePrefix, inodeId));
    return value === undefined ? undefined : (JSON.parse(value.toString("utf8")) as ArchivedFile);
  }

  setFile(inodeId: InodeId, file: ArchivedFile | undefined): void {
    this.#rows.set(rowKey(archivedFilePrefix, inodeId), file && Buffer.from(JSON.stringify(file)));
  }

  #remember(entry: ArchiveEntry): void {
    this.#queues.getOrInsertComputed(entry.mountId, () => new ArchiveQueue()).set(entry);
  }
}

/** Whether `key` is `directoryKey` or below it. The empty key is the mount's root. */
export function isKeyWithin(key: string, directoryKey: string): boolean {
  return directoryKey === "" || key === directoryKey || key.startsWith(`${directoryKey}/`);
}

/** Returns how many entries the list still has. */
function removeFrom<K>(lists: Map<K, ArchiveEntry[]>, key: K, entry: ArchiveEntry): number {
  const list = lists.get(key) ?? [];
  list.splice(list.indexOf(entry), 1);
  if (list.length === 0) lists.delete(key);
  return list.length;
}
