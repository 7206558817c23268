/**
 * The store of a simulated master's state. Committed data outlives the process, as LMDB's file does; when the machine
 * loses power it may be unchanged, older, or damaged. Copies are files on the master's own disk, so that they can be
 * torn, sent to others and checked like any checkpoint.
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Random } from "../../base/random.ts";
import type { Disk } from "../../io/disk/disk.ts";
import { Batch, inodesTable, namesTable, rowsTable, type Store, type Table } from "../../namespace/store/store.ts";
import { MemoryStore } from "../memory/memory-store.ts";

const tables: readonly Table[] = [inodesTable, namesTable, rowsTable];
/** Every nth commit is copied, as a candidate for an older state. */
const olderEveryCommits = 5;

/** The state that a machine keeps across its processes. */
export class StateAtRest {
  #memory = new MemoryStore();
  #hasOlder = false;
  /** Commits that no loss of power undoes, if there were none behind them. */
  #syncedCommits = 0;

  /** Opens the store for the next process. An earlier process's running commit is lost. */
  open(disk: Disk, isFull: () => boolean = () => false): Store {
    this.#memory.crash();
    return new SimStore(disk, this.#memory, {
      isFull,
      onCommit: () => this.#keepOlder(),
      onSync: (commits) => {
        this.#syncedCommits = commits;
      },
    });
  }

  /** The machine lost power: pages were written in any order, or not at all. */
  async powerLoss(random: Random): Promise<void> {
    if (this.#memory.commits === this.#syncedCommits) return;
    const fate = random.pick(["as it was", "older", "empty", "damaged"] as const);
    if (fate === "older" && this.#hasOlder) await this.#memory.replace("older");
    if (fate === "empty") await this.wipe();
    if (fate === "damaged") await this.#loseRows(random);
  }

  async wipe(): Promise<void> {
    this.#memory = new MemoryStore();
    this.#hasOlder = false;
    this.#syncedCommits = 0;
  }

  #keepOlder(): void {
    if (this.#memory.commits % olderEveryCommits !== 0) return;
    this.#hasOlder = true;
    void this.#memory.backup("older");
  }

  /** Loses only name rows, because without the others the state would not even open. */
  async #loseRows(random: Random): Promise<void> {
    const batch = new Batch();
    this.#memory.scan(namesTable, Buffer.alloc(0), (key) => {
      if (random.chance(0.3)) batch.put(namesTable, Buffer.from(key), undefined);
      return true;
    });
    await this.#memory.commit(batch);
  }
}

type StoreEvents = {
  readonly isFull: () => boolean;
  readonly onCommit: () => void;
  readonly onSync: (commits: number) => void;
};

class SimStore implements Store {
  readonly #disk: Disk;
  readonly #memory: MemoryStore;
  readonly #events: StoreEvents;

  constructor(disk: Disk, memory: MemoryStore, events: StoreEvents) {
    this.#disk = disk;
    this.#memory = memory;
    this.#events = events;
  }

  get(table: Table, key: Uint8Array): Buffer | undefined {
    return this.#memory.get(table, key);
  }

  scan(table: Table, from: Uint8Array, visit: (key: Buffer, value: Buffer) => boolean): void {
    this.#memory.scan(table, from, visit);
  }

  async commit(batch: Batch): Promise<void> {
    if (this.#events.isFull()) throw Object.assign(new Error("ENOSPC: no space left on device"), { code: "ENOSPC" });
    await this.#memory.commit(batch);
    this.#events.onCommit();
  }

  async sync(): Promise<void> {
    const { commits } = this.#memory;
    // Like any flush of this disk, it takes time, and can hang or fail.
    await this.#disk.syncDirectory("/");
    this.#events.onSync(commits);
  }

  async backup(path: string): Promise<undefined> {
    const rows: Row[] = [];
    for (const table of tables) {
      this.#memory.scan(table, Buffer.alloc(0), (key, value) => {
        rows.push([table, key.toString("base64"), value.toString("base64")]);
        return true;
      });
    }
    const file = await this.#disk.open(path, "create");
    try {
      await file.write(Buffer.from(JSON.stringify(rows), "utf8"), 0);
      await file.datasync();
    } finally {
      await file.close();
    }
  }

  async replace(path: string | undefined): Promise<void> {
    const batch = new Batch();
    if (path !== undefined) {
      for (const [table, key, value] of await this.#read(path)) batch.put(table, decode(key), decode(value));
    }
    await this.#memory.replace(undefined);
    await this.#memory.commit(batch);
  }

  async peek(path: string, table: Table, key: Uint8Array): Promise<Buffer | undefined> {
    const wanted = Buffer.from(key).toString("base64");
    const row = (await this.#read(path)).find(([of, name]) => of === table && name === wanted);
    return row === undefined ? undefined : decode(row[2]);
  }

  async close(): Promise<void> {}

  async #read(path: string): Promise<readonly Row[]> {
    const { sizeBytes } = await this.#disk.stat(path);
    const bytes = Buffer.alloc(sizeBytes);
    const file = await this.#disk.open(path, "read");
    try {
      await file.read(bytes, 0);
    } finally {
      await file.close();
    }
    try {
      return JSON.parse(bytes.toString("utf8")) as readonly Row[];
    } catch (error) {
      throw new HeadpondError("corrupt", `${path}: offset 0: no copy of a state`, { cause: error });
    }
  }
}

type Row = readonly [Table, string, string];

function decode(text: string): Buffer {
  return Buffer.from(text, "base64");
}
