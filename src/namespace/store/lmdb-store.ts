/**
 * The store on LMDB: one file with three tables, written by LMDB's writer thread. Commits are not synced, because the
 * journal provides durability. A killed process loses nothing, but a machine crash may corrupt the file. A master
 * removes such a file unread (journal/state/trust.ts). The file also records the boot id, in case it was copied or
 * restored apart from its journal: if it was in use when another boot ended, it is discarded.
 * This is the only module that imports LMDB. Damage is reported as `corrupt`, naming the file.
 */

import { ABORT, open as openLmdb, type RootDatabaseOptionsWithPath } from "lmdb";
import { errnoOf, HeadpondError, isHeadpondError, messageOf } from "../../base/errors.ts";
import { explainSystemError } from "../../base/system-errors.ts";
import { copyWhole, type StoreCopier, type StoreDisk, type StoreFile, syncFile } from "./lmdb-copy.ts";
import { eraser, type Meta, metaBytes, PageSet, readFreePages, readMeta } from "./lmdb-pages.ts";
import { type Batch, type FileChecksum, rowsTable, type Store, type Table } from "./store.ts";

export type LmdbStoreOptions = {
  /** Holds `state.mdb` and its lock file. */
  readonly directory: string;
  readonly disk: StoreDisk;
  /** Names the running boot of the machine (Linux: /proc/sys/kernel/random/boot_id). Absent: crashes of the machine are not noticed. */
  readonly bootId?: string | undefined;
  /** Copies the file of a backup (io/disk/rate-limited-copy.ts). Absent: LMDB does, as fast as the disk lets it, which others notice. */
  readonly copier?: StoreCopier;
};

/** Less free space than this counts as a full disk, because a commit writes many whole pages. */
const fullDiskBytes = 1024 * 1024;
const fileName = "state.mdb";
const newFileName = "state-new.mdb";
const tableNames = ["inodes", "names", "rows"] as const;
/** `{ bootId, clean }`, in the table of small rows. */
const bootKey = Buffer.of(0x01);

/** A key without an object of its own: lmdb copies it out at once. */
type KeyRef = { bytes: Uint8Array; start: number; end: number };
type Database = ReturnType<ReturnType<typeof openLmdb>["openDB"]>;
type Environment = { readonly root: ReturnType<typeof openLmdb>; readonly tables: readonly Database[] };
/** lmdb takes the bytes from `start` to `end` of such a buffer by address, without a copy. */
type Slab = Buffer & { start?: number; end?: number };

const keyEncoder = {
  writeKey(key: KeyRef, target: Uint8Array, position: number): number {
    const { bytes, end } = key;
    let at = position;
    for (let i = key.start; i < end; i++) target[at++] = bytes[i] as number;
    return at;
  },
  readKey(source: Uint8Array, start: number, end: number): Buffer {
    return Buffer.from(source.subarray(start, end));
  },
};

export class LmdbStore implements Store {
  readonly #options: LmdbStoreOptions;
  readonly #path: string;
  #environment: Environment;
  readonly #key: KeyRef = { bytes: Buffer.alloc(0), start: 0, end: 0 };
  /** The running commit. */
  #committing: Promise<unknown> | undefined;
  /** Nothing was written since the last `sync`. */
  #isDurable = false;
  /** The file is marked clean. */
  #isNotedClean = false;
  #commits = 0;
  /** Whether the state of before was thrown away, because the machine had crashed with it open. */
  discardedUnclean = false;

  private constructor(options: LmdbStoreOptions, environment: Environment) {
    this.#options = options;
    this.#path = `${options.directory}/${fileName}`;
    this.#environment = environment;
  }

  /** Throws `corrupt` for a foreign or damaged file. */
  static async open(options: LmdbStoreOptions): Promise<LmdbStore> {
    await options.disk.makeDirectory(options.directory);
    const path = `${options.directory}/${fileName}`;
    const store = new LmdbStore(options, await openEnvironment(path, options.disk, false));
    try {
      const boot = store.#boot();
      if (options.bootId !== undefined && boot !== undefined && !boot.clean && boot.bootId !== options.bootId) {
        await store.replace(undefined);
        store.discardedUnclean = true;
      }
      if (boot?.clean === true) store.#keepClean();
      else store.#noteUse();
    } catch (error) {
      await store.#environment.root.close();
      throw storeError(error, path);
    }
    return store;
  }

  get(table: Table, key: Uint8Array): Buffer | undefined {
    let value: Buffer | undefined;
    try {
      value = (this.#environment.tables[table] as Database).getBinaryFast(this.#keyOf(key) as never);
    } catch (error) {
      throw storeError(error, this.#path);
    }
    // lmdb returns one large buffer whose `length` is only a property, so Buffer methods would read beyond it.
    return value === undefined ? undefined : Buffer.from(value.buffer, value.byteOffset, value.length);
  }

  scan(table: Table, from: Uint8Array, visit: (key: Buffer, value: Buffer) => boolean): void {
    const start = { bytes: from, start: 0, end: from.length };
    try {
      for (const { key, value } of (this.#environment.tables[table] as Database).getRange({ start: start as never })) {
        if (!visit(key as unknown as Buffer, value as Buffer)) return;
      }
    } catch (error) {
      throw storeError(error, this.#path);
    }
  }

  async commit(batch: Batch): Promise<void> {
    const { root, tables } = this.#environment;
    this.#commits++;
    this.#isDurable = false;
    try {
      if (this.#isNotedClean) this.#noteBoot(false);
    } catch (error) {
      throw await this.#writeError(error);
    }
    // Use a separate view. The properties that lmdb needs would change the hidden class of the writer's buffer, and
    // make all code that writes and hashes bytes several times slower.
    const { buffer, byteOffset, byteLength } = batch.writer.buffer;
    const slab: Slab = Buffer.from(buffer, byteOffset, byteLength);
    const { rows } = batch;
    const key: KeyRef = { bytes: slab, start: 0, end: 0 };
    const committed = root.batch(() => {
      for (let i = 0; i < rows.length; i += 4) {
        const table = tables[rows[i] as Table] as Database;
        const valueStart = rows[i + 2] as number;
        const end = rows[i + 3] as number;
        key.start = rows[i + 1] as number;
        // The promises of single writes resolve with the batch.
        if (valueStart === -1) {
          key.end = end;
          table.remove(key as never).catch(ignore);
        } else {
          key.end = valueStart;
          slab.start = valueStart;
          slab.end = end;
          void table.put(key as never, slab);
        }
      }
    });
    this.#committing = committed;
    try {
      await committed;
    } catch (error) {
      throw await this.#writeError(await commitError(error));
    } finally {
      if (this.#committing === committed) this.#committing = undefined;
    }
    // Reads within this turn of the event loop must see the batch, too.
    root.resetReadTxn();
  }

  async sync(): Promise<void> {
    if (this.#isDurable) return;
    const { root } = this.#environment;
    const commits = this.#commits;
    try {
      // The clean mark must not reach the disk before the data.
      await sync(root);
      // Later commits are not covered by this sync.
      if (commits !== this.#commits) return;
      this.#noteBoot(true);
      await sync(root);
    } catch (error) {
      throw await this.#writeError(error);
    }
    this.#isDurable = commits === this.#commits;
  }

  /** LMDB reports a short write, which a full disk causes, as an I/O error. */
  async #writeError(error: unknown): Promise<HeadpondError> {
    const known = storeError(error, this.#path);
    if (!isHeadpondError(known, "corrupt") || !/Input\/output error|EIO/.test(known.message)) return known;
    const { freeBytes } = await this.#options.disk.space(this.#options.directory);
    if (freeBytes < fullDiskBytes) {
      const message = `no space for ${this.#path}: ${freeBytes} bytes free: make room, and writes resume automatically`;
      return new HeadpondError("no-space", message, { cause: error });
    }
    const message = `cannot write ${this.#path}: input/output error: check the disk; the journal has everything`;
    return new HeadpondError("unavailable", message, { cause: error });
  }

  async backup(path: string, signal?: AbortSignal): Promise<FileChecksum | undefined> {
    const { copier, disk } = this.#options;
    try {
      if (copier !== undefined) return await this.#backupBy(copier, path, signal);
      await this.#environment.root.backup(path, false);
      await syncFile(disk, path);
      return undefined;
    } catch (error) {
      await disk.removeTree(path);
      throw signal?.aborted === true ? signal.reason : storeError(error, path);
    }
  }

  /**
   * LMDB never overwrites a page that an open read transaction can reach. So those pages can be copied slowly, and form
   * one commit together with the meta pages from the start of the transaction.
   */
  async #backupBy(copier: StoreCopier, path: string, signal: AbortSignal | undefined): Promise<FileChecksum> {
    const from = await this.#options.disk.open(this.#path, "write");
    try {
      while (this.#committing !== undefined) await this.#committing.catch(ignore);
      // No commit can run in this turn, so the transaction, meta pages and counts are consistent.
      const { root, tables } = this.#environment;
      root.resetReadTxn();
      const transaction = root.useReadTransaction();
      try {
        const { head, meta } = this.#readMetaPages(from);
        const usedPages = countPages(tables) + 2;
        const free = await readFreePages((buffer, at) => from.read(buffer, at), meta);
        // LMDB may lose a free page now and then, and can never have one more than it does not use.
        const isValid = free !== undefined && free.size + usedPages <= meta.pageCount;
        const runs = (isValid ? free : new PageSet(meta.pageCount)).complementRuns(freeRunPagesMin);
        const { pageSizeBytes, pageCount } = meta;
        const isExact = isValid && free.size + usedPages === pageCount;
        return await copier.copy({
          from,
          to: path,
          sizeBytes: pageCount * pageSizeBytes,
          head,
          runs: inBytes(runs, pageSizeBytes),
          // Deleted or overwritten data, such as a secret, must not end up in a backup.
          ...(isValid ? { amend: eraser(free, meta, isExact) } : {}),
          ...(signal === undefined ? {} : { signal }),
        });
      } finally {
        transaction.done();
      }
    } finally {
      await from.close();
    }
  }

  #readMetaPages(file: StoreFile): { readonly head: Buffer; readonly meta: Meta } {
    const first = Buffer.alloc(metaBytes);
    const pageSizeBytes = file.readSync(first, 0) < metaBytes ? undefined : readMeta(first)?.pageSizeBytes;
    const head = Buffer.alloc(2 * (pageSizeBytes ?? 0));
    if (pageSizeBytes !== undefined && file.readSync(head, 0) === head.length) {
      const even = readMeta(head);
      const odd = readMeta(head.subarray(pageSizeBytes));
      if (even !== undefined && odd !== undefined)
        return { head, meta: even.transaction > odd.transaction ? even : odd };
    }
    throw new HeadpondError("corrupt", `${this.#path}: its first pages are damaged; ${advice}`);
  }

  async peek(path: string, table: Table, key: Uint8Array): Promise<Buffer | undefined> {
    const copy = await openEnvironment(path, this.#options.disk, true);
    try {
      const value = (copy.tables[table] as Database).getBinary({ bytes: key, start: 0, end: key.length } as never);
      return value === undefined ? undefined : Buffer.from(value);
    } finally {
      await copy.root.close();
      await this.#options.disk.removeTree(`${path}-lock`);
    }
  }

  async replace(path: string | undefined): Promise<void> {
    const { directory, disk, copier } = this.#options;
    const newPath = `${directory}/${newFileName}`;
    await disk.removeTree(newPath);
    if (path !== undefined) {
      // Open the copy first, so that an invalid file is detected before the old state is removed.
      const copy = await openEnvironment(path, disk, true);
      try {
        if (copier === undefined) await copy.root.backup(newPath, false);
        else await copyWhole(copier, disk, path, newPath);
      } finally {
        await copy.root.close();
        await disk.removeTree(`${path}-lock`);
      }
      await syncFile(disk, newPath);
    }
    await this.#environment.root.close();
    await disk.removeTree(`${this.#path}-lock`);
    if (path === undefined) await disk.removeTree(this.#path);
    else await disk.rename(newPath, this.#path);
    await disk.syncDirectory(directory);
    this.#environment = await openEnvironment(this.#path, disk, false);
    this.#isDurable = false;
    this.#noteBoot(false);
  }

  async close(): Promise<void> {
    await this.sync();
    await this.#environment.root.close();
  }

  #keyOf(bytes: Uint8Array): KeyRef {
    const key = this.#key;
    key.bytes = bytes;
    key.end = bytes.length;
    return key;
  }

  #boot(): { readonly bootId?: string; readonly clean: boolean } | undefined {
    const row = this.get(rowsTable, bootKey);
    if (row === undefined) return undefined;
    try {
      return JSON.parse(row.toString("utf8")) as { bootId?: string; clean: boolean };
    } catch (error) {
      throw storeError(error, this.#path);
    }
  }

  /**
   * The journal's mark still says "clean", so an unsynced write now could leave a damaged file that is trusted. A write that
   * is rolled back still finds damage in the list of free pages.
   */
  #keepClean(): void {
    this.#environment.root.transactionSync(() => {
      this.#noteBoot(false);
      return ABORT;
    });
    this.#isDurable = true;
    this.#isNotedClean = true;
  }

  /**
   * A full disk must not block reads. The file is unchanged until the first commit, so the mark can wait until then.
   */
  #noteUse(): void {
    try {
      this.#noteBoot(false);
    } catch (error) {
      if (!isHeadpondError(storeError(error, this.#path), "no-space")) throw error;
      this.#isNotedClean = true;
    }
  }

  #noteBoot(clean: boolean): void {
    const row = Buffer.from(JSON.stringify({ bootId: this.#options.bootId, clean }));
    (this.#environment.tables[rowsTable] as Database).putSync(this.#keyOf(bootKey) as never, row);
    this.#environment.root.resetReadTxn();
    this.#isNotedClean = clean;
  }
}

/** Shorter runs of free pages are copied with their neighbours, because many small writes cost more. */
const freeRunPagesMin = 16;

type TreeStats = { readonly [count in "treeBranchPageCount" | "treeLeafPageCount" | "overflowPages"]: number };

/** Pages of all tables, of the table of tables and of the tree of free pages. */
function countPages(databases: readonly { getStats(): unknown }[]): number {
  const trees = databases.map((database) => database.getStats() as TreeStats);
  const { free } = trees[0] as unknown as { readonly free: TreeStats };
  const { root } = trees[0] as unknown as { readonly root: TreeStats };
  let count = 0;
  for (const tree of [...trees, root, free]) {
    count += tree.treeBranchPageCount + tree.treeLeafPageCount + tree.overflowPages;
  }
  return count;
}

function* inBytes(
  runs: Iterable<readonly [number, number]>,
  pageSizeBytes: number,
): Generator<readonly [number, number]> {
  for (const [first, count] of runs) yield [first * pageSizeBytes, count * pageSizeBytes];
}

async function openEnvironment(path: string, disk: StoreDisk, readOnly: boolean): Promise<Environment> {
  try {
    await checkFile(path, disk, readOnly);
    // LMDB would make the file world-readable; the disk layer sets the permissions.
    if (!readOnly) for (const name of [path, `${path}-lock`]) await (await disk.open(name, "open-or-create")).close();
    const root = openLmdb({
      path,
      noSubdir: true,
      maxDbs: tableNames.length,
      noSync: true,
      // Otherwise the unused parts of pages keep freed memory of this process, which may hold secrets.
      noMemInit: false,
      readOnly,
      encoding: "binary",
      // With batching, a failed commit rejects an internal promise of lmdb, and the unhandled rejection ends the
      // process.
      eventTurnBatching: false,
    } as RootDatabaseOptionsWithPath);
    try {
      const tables = tableNames.map((name) => root.openDB({ name, encoding: "binary", keyEncoder } as never));
      if (tables.some((table) => table === undefined)) {
        throw new HeadpondError("corrupt", `${path} is not a Headpond state database: it lacks a table; ${advice}`);
      }
      return { root, tables };
    } catch (error) {
      await root.close();
      throw error;
    }
  } catch (error) {
    throw storeError(error, path);
  }
}

const advice = "move it away, the journal will rebuild it";

/**
 * LMDB maps the file, and a read past its end kills the process. So the two meta pages are first compared with the
 * file's length (layout: struct MDB_meta of LMDB 0.9.90, as lmdb-js builds it). A commit may leave out a few unused
 * pages at the end. They are padded with zeros, which LMDB reports as an error if it needs them.
 */
async function checkFile(path: string, disk: StoreDisk, mustExist: boolean): Promise<void> {
  const sizeBytes = await fileSizeBytes(path, disk);
  if (sizeBytes === undefined || (sizeBytes === 0 && !mustExist)) {
    if (mustExist) throw new HeadpondError("not-found", `no state at ${path}`);
    return;
  }
  const file = await disk.open(path, "write");
  try {
    const page = Buffer.alloc(metaBytes);
    let newest: Meta | undefined;
    let pageSizeBytes = 4096;
    for (const number of [0, 1]) {
      const count = await file.read(page, number * pageSizeBytes);
      const meta = count < metaBytes ? undefined : readMeta(page);
      if (meta === undefined) {
        throw new HeadpondError(
          "corrupt",
          `${path} is not a Headpond state database, or is truncated: it has ${sizeBytes} bytes; ${advice}`,
        );
      }
      pageSizeBytes = meta.pageSizeBytes;
      if (newest === undefined || meta.transaction > newest.transaction) newest = meta;
    }
    const neededBytes = (newest?.pageCount ?? 0) * pageSizeBytes;
    if (sizeBytes + unusedPagesMax * pageSizeBytes < neededBytes) {
      throw new HeadpondError(
        "corrupt",
        `${path} is truncated: it has ${sizeBytes} bytes, expected ${neededBytes}; ${advice}`,
      );
    }
    if (sizeBytes < neededBytes) await file.truncate(neededBytes);
  } finally {
    await file.close();
  }
}

const unusedPagesMax = 64;

async function fileSizeBytes(path: string, disk: StoreDisk): Promise<number | undefined> {
  try {
    return (await disk.stat(path)).sizeBytes;
  } catch (error) {
    if (errnoOf(error) === "ENOENT") return undefined;
    throw error;
  }
}

/** lmdb says why a commit failed in a second promise, which must not stay unhandled. */
async function commitError(error: unknown): Promise<unknown> {
  const reason = (error as { commitError?: Promise<never> }).commitError;
  if (reason === undefined) return error;
  return reason.then(
    () => error,
    (cause: unknown) => cause,
  );
}

function ignore(): void {
  // The promise of the batch rejects as well.
}

function storeError(error: unknown, path: string): HeadpondError {
  if (isHeadpondError(error)) return error;
  const message = messageOf(error);
  if (/ENOSPC|no space|MAP_FULL|disk full/i.test(message)) {
    return new HeadpondError("no-space", `no space for ${path}: ${message}`, { cause: error });
  }
  if (/ENOENT|no such file/i.test(message)) {
    return new HeadpondError("not-found", `no state at ${path}`, { cause: error });
  }
  // A missing permission or resource is not damage, and the state must not be rebuilt for it.
  const errno = linuxErrnos[Number((error as { code?: unknown }).code)] ?? errnoOf(error);
  return (
    explainSystemError(error, `cannot open ${path}`, errno) ??
    new HeadpondError("corrupt", `cannot read ${path}: ${message}; ${advice}`, { cause: error })
  );
}

/** LMDB reports system errors by number. These have the same numbers on all Linux architectures (errno-base.h). */
const linuxErrnos: Readonly<Record<number, string>> = {
  1: "EPERM",
  12: "ENOMEM",
  13: "EACCES",
  23: "ENFILE",
  24: "EMFILE",
  30: "EROFS",
};

function sync(root: Environment["root"]): Promise<void> {
  return new Promise((resolve, reject) => {
    (root as unknown as { sync(done: (error?: Error) => void): void }).sync((error) => {
      if (error instanceof Error) reject(error);
      else resolve();
    });
  });
}
