/**
 * Stores the small files of a cache directory in packs of hundreds. A group of files costs one write and one flush, and
 * a removed file leaves a hole. A file is either complete and durable in a pack, or absent. Packs from earlier runs are
 * never appended to. On disks that cannot punch holes, small files are stored like all others.
 */

import { isMissingFile } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { type Disk, type DiskFile, readFully, unlinkIfThere } from "../../io/disk/disk.ts";
import { xxh64 } from "../../io/hash/hash.ts";
import { ChangeDetector } from "./change-detector.ts";
import {
  decodeGroup,
  encodeGroup,
  firstChain,
  groupHeaderBytes,
  headBytes,
  isOtherPackFormat,
  marksByte,
  type NewPackedFile,
  type PackedFile,
  type PackGroup,
  type PackMarks,
  packPageBytes,
  wholePages,
} from "./pack-format.ts";

const groupFilesMax = 1024;
const groupBytesMax = 8 * MiB;
/** Recently written files stay in memory, because peers request them soon. */
const recentBytesMax = 16 * MiB;

export type RecoveredPackedFile = PackedFile & { readonly place: PackPlace };
type Waiting = {
  readonly files: readonly NewPackedFile[];
  readonly done: PromiseWithResolvers<readonly PackPlace[] | undefined>;
};
type PackChange = "changed" | "vanished";
type Range = { readonly from: number; readonly to: number };

export type PacksDependencies = {
  readonly disk: Disk;
  readonly path: string;
  readonly clusterId: () => string | undefined;
  /** A pack beyond this size takes no more files. */
  readonly packBytesMax: () => number;
  /** Called when a disk error prevents freeing space. */
  readonly onFailed: (error: unknown) => void;
};

export class Packs {
  readonly #deps: PacksDependencies;
  readonly #packs = new Set<Pack>();
  #waiting: Waiting[] = [];
  #writing: Promise<void> | undefined;
  #current: Pack | undefined;
  #lastNumber = 0;
  /** Whether this disk can punch holes; undefined: not tried yet. */
  #isPossible: boolean | undefined;

  constructor(dependencies: PacksDependencies) {
    this.#deps = dependencies;
  }

  /** Space that is no file's content, and stays in use until its pack is deleted. */
  get tableBytes(): number {
    let bytes = 0;
    for (const pack of this.#packs) bytes += pack.tableBytes;
    return bytes;
  }

  /** Durable when it resolves. Undefined if this disk does not support packs. Throws disk errors. */
  add(files: readonly NewPackedFile[]): Promise<readonly PackPlace[] | undefined> {
    const done = Promise.withResolvers<readonly PackPlace[] | undefined>();
    this.#waiting.push({ files, done });
    this.#writing ??= this.#writeAll().finally(() => {
      this.#writing = undefined;
    });
    return done.promise;
  }

  /** Returns the trusted files from earlier runs, and one finding per defect. */
  async recover(): Promise<{ readonly files: readonly RecoveredPackedFile[]; readonly findings: readonly string[] }> {
    const { disk, path, clusterId } = this.#deps;
    const files: RecoveredPackedFile[] = [];
    const findings: string[] = [];
    const names = await disk.list(path).catch(() => []);
    const numbers = names.flatMap((name) => /^([0-9]{1,15})\.pack$/.exec(name)?.[1] ?? []).map(Number);
    for (const number of numbers.sort((a, b) => a - b)) {
      this.#lastNumber = number;
      const pack = this.#make(number);
      const { groups, finding } = await pack.read();
      if (finding !== undefined) findings.push(`packs/${number}.pack: ${finding}`);
      if (groups === undefined) continue;
      for (const group of groups) {
        const isOurs = group.clusterId === clusterId();
        // An older release without pack support may have moved the directory to another cluster.
        if (!isOurs) findings.push(`packs/${number}.pack: files of cluster ${group.clusterId} were dropped`);
        for (const file of group.files) {
          if (file.marks.dropped) continue;
          const place = pack.hold(file);
          if (isOurs) files.push({ ...file, place });
          else await place.free();
        }
      }
      if (pack.isEmpty) await pack.close().then(() => pack.remove());
      else this.#packs.add(pack);
    }
    return { files, findings };
  }

  /** The packs that another program has changed or removed since the last call, by path. Throws disk errors. */
  async inspect(): Promise<ReadonlyMap<string, PackChange>> {
    const changes = new Map<string, PackChange>();
    for (const pack of [...this.#packs]) {
      const change = await pack.inspect();
      if (change !== undefined) changes.set(pack.path, change);
    }
    return changes;
  }

  async close(): Promise<void> {
    await this.#writing;
    await Promise.all(Array.from(this.#packs, (pack) => pack.close()));
  }

  async #writeAll(): Promise<void> {
    // Batch the files that arrive in the same tick.
    await Promise.resolve();
    while (this.#waiting.length > 0) {
      let files = 0;
      let bytes = 0;
      const more = this.#waiting.findIndex((waiting, i) => {
        files += waiting.files.length;
        bytes += waiting.files.reduce((sum, file) => sum + file.bytes.length, 0);
        return i > 0 && (files > groupFilesMax || bytes > groupBytesMax);
      });
      const group = this.#waiting.splice(0, more === -1 ? this.#waiting.length : more);
      try {
        const pack = await this.#pack();
        const places = await pack?.write(
          group.flatMap((waiting) => waiting.files),
          this.#deps.clusterId(),
        );
        let at = 0;
        for (const { files: own, done } of group) done.resolve(places?.slice(at, (at += own.length)));
      } catch (error) {
        for (const { done } of group) done.reject(error);
      }
    }
  }

  #make(number: number): Pack {
    return new Pack(this.#deps, number, (pack) => this.#packs.delete(pack));
  }

  /** The pack that takes new files. */
  async #pack(): Promise<Pack | undefined> {
    if (this.#isPossible === false) return undefined;
    if (this.#current !== undefined && this.#current.takesMore) return this.#current;
    const { disk, path } = this.#deps;
    await disk.makeDirectory(path);
    const pack = this.#make(++this.#lastNumber);
    this.#isPossible = await pack.create().catch(async (error: unknown) => {
      await pack.remove().catch(() => {});
      throw error;
    });
    if (!this.#isPossible) return undefined;
    this.#packs.add(pack);
    this.#current?.retire();
    this.#current = pack;
    return pack;
  }
}

/** The location of a small file in a pack. */
export class PackPlace {
  readonly #pack: Pack;
  readonly #file: PackedFile;

  constructor(pack: Pack, file: PackedFile) {
    this.#pack = pack;
    this.#file = file;
  }

  get path(): string {
    return this.#pack.path;
  }

  /** Reads up to `buffer.length` bytes of the file at `position`; returns how many. */
  read(buffer: Uint8Array, position: number): Promise<number> {
    const { bytesAt, descriptor } = this.#file;
    const bytes = buffer.subarray(0, Math.max(0, descriptor.sizeBytes - position));
    return this.#pack.readAt(bytes, bytesAt + position);
  }

  /** The content, if it is still in memory from its write. */
  get recent(): Uint8Array | undefined {
    const { bytesAt, descriptor } = this.#file;
    return this.#pack.recent(bytesAt, descriptor.sizeBytes);
  }

  /** Durable when it resolves. */
  mark(marks: PackMarks): Promise<void> {
    return this.#pack.mark(this.#file, marks);
  }

  /** Frees the space soon. The file must have no readers. */
  free(): Promise<void> {
    return this.#pack.free(this.#file);
  }
}

class Pack {
  readonly path: string;
  /** The pages with the headers and tables of its groups. */
  tableBytes = 0;
  readonly #deps: PacksDependencies;
  readonly #onGone: (pack: Pack) => void;
  #opened: Promise<DiskFile> | undefined;
  #end = 0;
  #chain = firstChain;
  #held = 0;
  #isWritten = false;
  #recent: { readonly at: number; readonly bytes: Buffer }[] = [];
  #freed: Range[] = [];
  readonly #dropped = new WeakSet<PackedFile>();
  #freeing: Promise<void> | undefined;
  /** A foreign change that `inspect` has not returned yet. */
  #isChanged = false;
  /** Handles of files that another program has replaced. Reads may still use them. */
  readonly #replaced: Promise<DiskFile>[] = [];
  readonly #detector = new ChangeDetector((change) => {
    this.#isChanged = true;
    if (change === "modified" || this.#opened === undefined) return;
    this.#replaced.push(this.#opened);
    this.#opened = undefined;
  });

  constructor(dependencies: PacksDependencies, number: number, onGone: (pack: Pack) => void) {
    this.#deps = dependencies;
    this.#onGone = onGone;
    this.path = `${dependencies.path}/${number}.pack`;
  }

  get takesMore(): boolean {
    return this.#isWritten && this.#end < this.#deps.packBytesMax();
  }

  get isEmpty(): boolean {
    return this.#held === 0;
  }

  /** False if the disk cannot punch holes; no pack is left behind. */
  async create(): Promise<boolean> {
    const { disk, path } = this.#deps;
    const file = await this.#file("create");
    if ((await file.punch?.(0, packPageBytes)) !== true) {
      await this.remove();
      return false;
    }
    await disk.syncDirectory(path);
    await disk.syncDirectory(path.slice(0, path.lastIndexOf("/")));
    this.#isWritten = true;
    return true;
  }

  /** Reads the intact groups, keeping only verified files of the last. `groups` is undefined for another format. */
  async read(): Promise<{ readonly groups: readonly PackGroup[] | undefined; readonly finding: string | undefined }> {
    const file = await this.#file("write");
    const { sizeBytes } = await this.#detector.check(() => file.stat());
    const groups: PackGroup[] = [];
    while (this.#end < sizeBytes) {
      const header = Buffer.alloc(groupHeaderBytes);
      await readFully(file, header, this.#end);
      if (this.#end === 0 && isOtherPackFormat(header)) {
        await this.close();
        return { groups: undefined, finding: "another release of Headpond wrote it; left alone, and out of service" };
      }
      const lengthBytes = headBytes(header);
      const head = Buffer.alloc(Math.min(lengthBytes ?? 0, sizeBytes - this.#end));
      await readFully(file, head, this.#end);
      const group = head.length === lengthBytes ? decodeGroup(head, this.#end, this.#chain) : undefined;
      if (group === undefined) break;
      groups.push(group);
      this.#append(group);
    }
    const last = groups.pop();
    if (last === undefined) return { groups, finding: sizeBytes === 0 ? undefined : "it has no complete group" };
    const right: PackedFile[] = [];
    for (const packed of last.files) {
      if (packed.marks.dropped) continue;
      const bytes = Buffer.alloc(packed.descriptor.sizeBytes);
      const count = await readFully(file, bytes, packed.bytesAt);
      if (count === bytes.length && Buffer.from(xxh64(bytes)).equals(packed.checksum)) right.push(packed);
    }
    // A killed process may have left them in the page cache only.
    await file.datasync();
    const lost = last.files.filter(({ marks }) => !marks.dropped).length - right.length;
    groups.push({ ...last, files: right });
    return { groups, finding: lost === 0 ? undefined : `${lost} files that were being written are not there` };
  }

  /** A pack that was changed takes no more files. */
  async inspect(): Promise<PackChange | undefined> {
    let change: PackChange | undefined;
    try {
      await this.#detector.check(() => this.#deps.disk.stat(this.path));
      if (this.#isChanged) change = "changed";
    } catch (error) {
      if (!isMissingFile(error)) throw error;
      change = "vanished";
    }
    this.#isChanged = false;
    if (change !== undefined && this.#isWritten) this.retire();
    return change;
  }

  hold(file: PackedFile): PackPlace {
    this.#held++;
    return new PackPlace(this, file);
  }

  /** One group, durable when it resolves. */
  async write(files: readonly NewPackedFile[], clusterId: string | undefined): Promise<readonly PackPlace[]> {
    const file = await this.#file("write");
    const at = this.#end;
    const { bytes, group } = encodeGroup(files, { at, chain: this.#chain, clusterId });
    try {
      await this.#own(file, () => file.write(bytes, at));
    } catch (error) {
      // A full disk needs the space back. If truncation fails, the next group overwrites the rest.
      await this.#own(file, () => file.truncate(at)).catch(() => {});
      throw error;
    }
    await file.datasync();
    this.#append(group);
    this.#recent.unshift({ at, bytes });
    let recentBytes = 0;
    this.#recent = this.#recent.filter((group) => (recentBytes += group.bytes.length) <= recentBytesMax);
    return group.files.map((packed) => this.hold(packed));
  }

  #append({ files, end, chain }: PackGroup): void {
    this.tableBytes += (files[0]?.bytesAt ?? end) - this.#end;
    this.#end = end;
    this.#chain = chain;
  }

  recent(position: number, lengthBytes: number): Uint8Array | undefined {
    const group = this.#recent.find(({ at, bytes }) => position >= at && position < at + bytes.length);
    return group?.bytes.subarray(position - group.at, position - group.at + lengthBytes);
  }

  async readAt(buffer: Uint8Array, position: number): Promise<number> {
    const recent = this.recent(position, buffer.length);
    if (recent === undefined) return (await this.#file("write")).read(buffer, position);
    buffer.set(recent);
    return recent.length;
  }

  async mark(packed: PackedFile, marks: PackMarks): Promise<void> {
    const file = await this.#file("write");
    await this.#own(file, () => file.write(Uint8Array.of(marksByte(marks)), packed.marksAt));
    // Writes may be reordered: a file that was dropped meanwhile must stay dropped.
    if (this.#dropped.has(packed)) await this.#markDropped(packed);
    await file.datasync();
  }

  async free(packed: PackedFile): Promise<void> {
    const { bytesAt, descriptor } = packed;
    this.#dropped.add(packed);
    await this.#markDropped(packed);
    this.#held--;
    this.#freed.push({ from: bytesAt, to: bytesAt + wholePages(descriptor.sizeBytes) });
    this.#giveBackSoon();
  }

  async #markDropped({ marks, marksAt }: PackedFile): Promise<void> {
    const file = await this.#file("write");
    await this.#own(file, () => file.write(Uint8Array.of(marksByte({ ...marks, dropped: true })), marksAt));
  }

  /** Takes no more files; the pack is deleted with its last one. */
  retire(): void {
    this.#isWritten = false;
    this.#recent = [];
    this.#giveBackSoon();
  }

  async close(): Promise<void> {
    await this.#freeing;
    this.#recent = [];
    if (this.#isWritten && this.isEmpty) return this.remove().catch(() => {});
    await this.#closeHandles();
  }

  async remove(): Promise<void> {
    await this.#closeHandles();
    await unlinkIfThere(this.#deps.disk, this.path);
  }

  async #closeHandles(): Promise<void> {
    const handles = [this.#opened, ...this.#replaced.splice(0)];
    this.#opened = undefined;
    for (const opened of handles) await (await opened)?.close();
  }

  #own(file: DiskFile, write: () => Promise<void>): Promise<void> {
    return this.#detector.own("write", () => file.statSync?.() ?? file.stat(), write);
  }

  #giveBackSoon(): void {
    this.#freeing ??= this.#giveBack().finally(() => {
      this.#freeing = undefined;
      if (this.#freed.length > 0) this.#giveBackSoon();
    });
  }

  /** Marks first, holes second: a file without bytes must not look present. */
  async #giveBack(): Promise<void> {
    try {
      // Batch the files that are freed in the same tick.
      await new Promise<void>((resolve) => queueMicrotask(resolve));
      while (this.#freed.length > 0) {
        const ranges = merged(this.#freed.splice(0));
        const file = await this.#file("write");
        await file.datasync();
        await this.#own(file, async () => {
          for (const { from, to } of ranges) await file.punch?.(from, to - from);
        });
      }
      if (!this.isEmpty || this.#isWritten) return;
      await this.remove();
      this.#onGone(this);
    } catch (error) {
      this.#deps.onFailed(error);
    }
  }

  #file(mode: "create" | "write"): Promise<DiskFile> {
    this.#opened ??= this.#deps.disk.open(this.path, mode, { punches: true });
    return this.#opened;
  }
}

function merged(ranges: readonly Range[]): readonly Range[] {
  const result: Range[] = [];
  for (const range of ranges.toSorted((a, b) => a.from - b.from)) {
    const last = result.at(-1);
    if (last?.to === range.from) result[result.length - 1] = { from: last.from, to: range.to };
    else result.push(range);
  }
  return result;
}
