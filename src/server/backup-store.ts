/**
 * A series of journal backups of one cluster, in any writable under store (docs/formats/backup.md). Each is a directory
 * that is named after its time. It counts only once its `backup.json` is there, which is written last and removed first.
 */

import { createReadStream } from "node:fs";
import { mkdir, mkdtemp, open, readdir, rm, stat } from "node:fs/promises";
import { join } from "node:path";
import { shareLineage } from "../base/cluster-lineage.ts";
import { HeadpondError, ignoring, isHeadpondError } from "../base/errors.ts";
import { lastName } from "../base/path.ts";
import { MiB } from "../base/units.ts";
import { NodeDisk } from "../io/disk/node-disk.ts";
import { silentLogger } from "../io/logger.ts";
import { Metrics } from "../io/metrics.ts";
import { NodeClock } from "../io/node-clock.ts";
import { readCheckedJson } from "../journal/directory.ts";
import { aboutName, type BackupAbout } from "../journal/tools/backup.ts";
import { backupSource, type RestoreSource } from "../journal/tools/restore.ts";
import { openUnderStore } from "../under-store/open.ts";
import type { ListEntry, ObjectInfo, UnderStore } from "../under-store/under-store.ts";

export type BackupLocation = { readonly uri: string; readonly options: Readonly<Record<string, string>> };
export type StoredBackup = { readonly name: string; readonly bytes: number };

/** `2026-12-27T10-41-03Z`, which sorts by time and is a valid name in every store. */
const namePattern = /^\d{4}-\d\d-\d\dT\d\d-\d\d-\d\dZ$/;
const rangeBytes = 64 * MiB;

export class BackupStore implements AsyncDisposable {
  readonly #store: UnderStore;
  readonly #signal: AbortSignal;
  readonly #disk = new NodeDisk({ isPrivate: true });

  static async open({ uri, options }: BackupLocation, signal: AbortSignal): Promise<BackupStore> {
    // Backups contain secrets, so a directory gets files that only their owner reads.
    const disk = new NodeDisk({ isPrivate: true });
    const parts = { disk, clock: new NodeClock(), logger: silentLogger, metrics: new Metrics() };
    return new BackupStore(await openUnderStore(uri, options, { ...parts, environment: process.env }), signal);
  }

  private constructor(store: UnderStore, signal: AbortSignal) {
    this.#store = store;
    this.#signal = signal;
  }

  /** The complete backups, oldest first. */
  async list(): Promise<StoredBackup[]> {
    const backups: StoredBackup[] = [];
    for (const name of await this.#names()) {
      const files = await this.#files(name);
      if (!files.some(isAbout)) continue;
      backups.push({ name, bytes: files.reduce((bytes, { sizeBytes }) => bytes + sizeBytes, 0) });
    }
    return backups;
  }

  /**
   * Uploads a finished backup, and returns its name. Throws `already-exists` if the series is of another cluster:
   * masters that have lost their disks and started empty must not push out the backups that can bring them back.
   */
  async add(directory: string, { clusterId, createdMs }: BackupAbout): Promise<string> {
    const signal = this.#signal;
    const backups = await this.list();
    const newest = backups.at(-1);
    let owner: string | undefined;
    for (const { name } of backups.toReversed()) owner ??= await this.#clusterOf(name, directory);
    if (owner !== undefined && !shareLineage(owner, clusterId)) {
      throw new HeadpondError(
        "already-exists",
        `${this.#store.uri} has the backups of cluster ${owner}, and this is ${clusterId}: restore one of them, or choose another location`,
      );
    }
    const name = `${new Date(createdMs).toISOString().slice(0, 19).replaceAll(":", "-")}Z`;
    if (newest !== undefined && name <= newest.name) {
      const reason = "is not older than this one: try again, and check the masters' clocks";
      throw new HeadpondError("already-exists", `the backup ${newest.name} in ${this.#store.uri} ${reason}`);
    }
    await this.#store.makeDirectory(name, { signal });
    for (const file of [...(await readdir(directory)).filter((each) => each !== aboutName), aboutName]) {
      const path = join(directory, file);
      const { size: sizeBytes } = await stat(path);
      await this.#store.write(`${name}/${file}`, { body: createReadStream(path), sizeBytes, signal });
    }
    return name;
  }

  /** Removes all but the newest `keep` backups, and unfinished ones before them. Returns the names. */
  async prune(keep: number): Promise<string[]> {
    const signal = this.#signal;
    const kept = (await this.list()).slice(-keep).map(({ name }) => name);
    const removed = (await this.#names()).filter((name) => !kept.includes(name) && name < (kept.at(-1) ?? ""));
    for (const name of removed) {
      const files = (await this.#files(name)).sort((a, b) => Number(isAbout(b)) - Number(isAbout(a)));
      for (const { key } of files) await this.#store.remove(key, { signal });
      await this.#store.removeDirectory(name, { signal }).catch(ignoring("not-found"));
    }
    return removed;
  }

  /**
   * Downloads the backup `wanted`, or the newest for `latest`, to a temporary directory in `scratch`, and runs `use` on
   * it. Throws `not-found` or `corrupt`.
   */
  async withBackup<T>(
    wanted: string,
    scratch: string,
    use: (source: RestoreSource, name: string) => Promise<T>,
  ): Promise<T> {
    const names = (await this.list()).map(({ name }) => name);
    const name = wanted === "latest" ? names.at(-1) : names.find((each) => each === wanted);
    if (name === undefined) {
      const known = names.length === 0 ? "it has none" : `its newest are ${names.slice(-3).join(", ")}`;
      throw new HeadpondError("not-found", `${this.#store.uri} has no backup ${JSON.stringify(wanted)}: ${known}`);
    }
    await mkdir(scratch, { recursive: true });
    const directory = await mkdtemp(join(scratch, "headpond-backup-"));
    try {
      for (const file of await this.#files(name)) await this.#download(file, join(directory, lastName(file.key)));
      return await use(await backupSource(this.#disk, directory), name);
    } finally {
      await rm(directory, { recursive: true, force: true });
    }
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#store.close();
  }

  /** Undefined if the backup is damaged, which must not stop the series. */
  async #clusterOf(name: string, scratch: string): Promise<string | undefined> {
    const about = (await this.#files(name)).find(isAbout);
    const path = join(scratch, `${name}.json`);
    try {
      if (about !== undefined) await this.#download(about, path);
      return (await readCheckedJson(this.#disk, path))?.["clusterId"] as string | undefined;
    } catch (error) {
      if (isHeadpondError(error, "corrupt")) return undefined;
      throw error;
    } finally {
      await rm(path, { force: true });
    }
  }

  async #download({ key, sizeBytes, etag }: ObjectInfo, path: string): Promise<void> {
    await using file = await open(path, "w", 0o600);
    const onChunk = (chunk: Uint8Array): Promise<void> => file.appendFile(chunk);
    for (let position = 0; position < sizeBytes; position += rangeBytes) {
      const length = Math.min(rangeBytes, sizeBytes - position);
      await this.#store.read(key, { position, length, etag, onChunk, signal: this.#signal });
    }
  }

  async #names(): Promise<string[]> {
    const keys = (await this.#entries("")).flatMap((entry) => (entry.kind === "directory" ? entry.key : []));
    return keys.filter((key) => namePattern.test(key)).sort();
  }

  async #files(name: string): Promise<ObjectInfo[]> {
    return (await this.#entries(name)).flatMap((entry) => (entry.kind === "file" ? entry.info : []));
  }

  async #entries(directory: string): Promise<ListEntry[]> {
    const entries: ListEntry[] = [];
    let next: string | undefined;
    do {
      const options = { signal: this.#signal, continuation: next };
      const page = await this.#store.list(directory, options);
      entries.push(...page.entries);
      next = page.next;
    } while (next !== undefined);
    return entries;
  }
}

function isAbout(file: ObjectInfo): boolean {
  return lastName(file.key) === aboutName;
}
