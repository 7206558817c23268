/**
 * Temporary files of a shared directory, and a per-process marker whose presence proves that the directory is still the
 * one that was opened. Names start with a random per-process prefix. Files older than a day are leftovers of dead
 * processes.
 */

import { errnoOf, HeadpondError } from "../../base/errors.ts";
import { type Clock, sleepBy } from "../../io/clock.ts";
import type { Disk, DiskFile } from "../../io/disk/disk.ts";
import type { Logger } from "../../io/logger.ts";

export type TemporaryFilesDependencies = {
  /** Made if absent; its parent must exist. */
  readonly directory: string;
  readonly disk: Disk;
  readonly clock: Clock;
  readonly logger: Logger;
};

const hourMs = 60 * 60 * 1000;
const leftoverAgeMs = 24 * hourMs;
/** Interval for rewriting the marker and collecting leftovers. */
const maintenanceIntervalMs = hourMs;
/** Maximum leftovers that one round removes. */
const leftoversMax = 1000;
const closeTimeoutMs = 2000;
/** Maximum concurrent background removals. */
const discardsMax = 64;

export class TemporaryFiles {
  readonly #directory: string;
  readonly #disk: Disk;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #mark = crypto.randomUUID();
  readonly #stop = new AbortController();
  readonly #discards = new Set<Promise<void>>();
  #marker: DiskFile | undefined;
  /** An empty file, opened in advance for the next write. */
  #spare: Promise<DiskFile | undefined> | undefined;
  #maintenance: Promise<void> = Promise.resolve();
  #count = 0;

  private constructor({ directory, disk, clock, logger }: TemporaryFilesDependencies) {
    this.#directory = directory;
    this.#disk = disk;
    this.#clock = clock;
    this.#logger = logger;
  }

  /** Also tests the property that the store relies on: a second link with the same name must fail. */
  static async open(dependencies: TemporaryFilesDependencies): Promise<TemporaryFiles> {
    const files = new TemporaryFiles(dependencies);
    await files.#open();
    return files;
  }

  /** A durable file filled by `fill`; its path. Nothing is left when it fails. */
  async make(fill: (file: DiskFile) => Promise<unknown>): Promise<string> {
    if (this.#discards.size >= discardsMax) await Promise.race(this.#discards);
    const file = (await this.#takeSpare()) ?? (await this.#create());
    const { path } = file;
    try {
      await fill(file);
      await file.datasync();
    } catch (error) {
      await file.close();
      this.discard(path);
      throw error;
    }
    // The file is durable, so an error while closing it does not matter.
    file.close().catch(() => {});
    if (!this.#stop.signal.aborted) this.#spare ??= this.#create().catch(() => undefined);
    return path;
  }

  /** Removes the file in the background. The object has its final name by now, or never will. */
  discard(path: string): void {
    const discard: Promise<void> = this.#disk.unlink(path).then(
      () => void this.#discards.delete(discard),
      (error: unknown) => {
        this.#discards.delete(discard);
        this.#logger.warn("shared store: a temporary file could not be removed, a later round will", { path, error });
      },
    );
    this.#discards.add(discard);
  }

  async isMarkerThere(): Promise<boolean> {
    try {
      await this.#disk.stat(this.#path("marker"));
      return true;
    } catch (error) {
      const code = errnoOf(error);
      if (code === "ENOENT" || code === "ENOTDIR") return false;
      throw error;
    }
  }

  async close(): Promise<void> {
    this.#stop.abort();
    // A hung call is abandoned and its file collected a day later. The timer does not keep the process alive.
    const late = sleepBy((callback) => this.#clock.timer(closeTimeoutMs, callback), undefined);
    await Promise.race([this.#clear(), late]);
  }

  #create(): Promise<DiskFile> {
    return this.#disk.open(this.#path(`${++this.#count}`), "create");
  }

  /** `undefined`: there is no spare, or creating it failed; the caller's own attempt then reports the error. */
  async #takeSpare(): Promise<DiskFile | undefined> {
    const spare = this.#spare;
    this.#spare = undefined;
    return spare;
  }

  async #dropSpare(): Promise<void> {
    const spare = await this.#takeSpare();
    if (spare === undefined) return;
    await spare.close();
    this.discard(spare.path);
  }

  async #clear(): Promise<void> {
    await this.#maintenance;
    await this.#dropSpare();
    await Promise.all(this.#discards);
    await this.#marker?.close();
    await this.#disk.unlink(this.#path("marker")).catch(() => {});
  }

  async #open(): Promise<void> {
    await this.#disk.makeDirectory(this.#directory);
    this.#marker = await this.#disk.open(this.#path("marker"), "create");
    const probe = await this.make(async () => {});
    try {
      await this.#tryLinks(probe);
    } catch (error) {
      await this.close();
      throw error;
    } finally {
      this.discard(probe);
    }
    this.#maintenance = this.#maintain();
  }

  async #tryLinks(probe: string): Promise<void> {
    const to = this.#path("probe");
    const answers: string[] = [];
    for (let turn = 0; turn < 2; turn++) {
      const answer = this.#disk.link(probe, to).then(
        () => "done",
        (error: unknown) => errnoOf(error) ?? String(error),
      );
      answers.push(await answer);
    }
    await this.#disk.unlink(to).catch(() => {});
    if (answers[0] === "done" && answers[1] === "EEXIST") return;
    throw new HeadpondError(
      "unsupported",
      `a shared journal cannot be kept in ${this.#directory}: two hard links to one name gave ${answers.join(", ")}, not one success and EEXIST: use another file system`,
    );
  }

  async #maintain(): Promise<void> {
    while (!this.#stop.signal.aborted) {
      try {
        await this.#marker?.write(new Uint8Array(1), 0);
        // Other processes would mistake an old spare for a leftover.
        await this.#dropSpare();
        await this.#collect();
      } catch (error) {
        this.#logger.warn("shared store: leftovers could not be collected", { directory: this.#directory, error });
      }
      // Use a timer, because this must not keep the process alive.
      await sleepBy((callback) => this.#clock.timer(maintenanceIntervalMs, callback), this.#stop.signal).catch(
        () => {},
      );
    }
  }

  async #collect(): Promise<void> {
    let removed = 0;
    // Ages are measured by the file server's clock: the local one may be days ahead, and other processes are writing.
    const { modifiedMs: nowMs } = await this.#disk.stat(this.#path("marker"));
    for (const name of await this.#disk.list(this.#directory)) {
      if (removed >= leftoversMax || this.#stop.signal.aborted) break;
      if (name.startsWith(this.#mark)) continue;
      const path = `${this.#directory}/${name}`;
      try {
        const { modifiedMs } = await this.#disk.stat(path);
        if (nowMs - modifiedMs < leftoverAgeMs) continue;
        await this.#disk.unlink(path);
        removed++;
      } catch (error) {
        // Its owner, or another collector, was quicker.
        if (errnoOf(error) !== "ENOENT") throw error;
      }
    }
    if (removed > 0) this.#logger.info("shared store: removed files of processes that died", { removed });
  }

  #path(name: string): string {
    return `${this.#directory}/${this.#mark}-${name}`;
  }
}
