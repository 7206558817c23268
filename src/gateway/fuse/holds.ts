/**
 * Protects the files that a mount uses from eviction. Open files are held. Files of a commit stay held after they are
 * closed, because an engine may read them again, until the mount itself needs their space.
 */

import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { Clock, Timer } from "../../io/clock.ts";
import type { HeldFile, LocalCache } from "./local-cache.ts";

/** Closed files that one mount protects from eviction. */
const retainedFilesMax = 10_000;

export class Holds {
  readonly #cache: LocalCache;
  readonly #clock: Clock;
  readonly #retainMs: number | undefined;
  /** Oldest first. */
  readonly #retained = new Map<FileVersionId, { readonly held: HeldFile; readonly timer: Timer | undefined }>();
  #isClosed = false;

  /** Without `retainMs`, closed files stay held for the life of the mount. */
  constructor(cache: LocalCache, clock: Clock, retainMs: number | undefined) {
    this.#cache = cache;
    this.#clock = clock;
    this.#retainMs = retainMs;
  }

  find(file: FileDescriptor): HeldFile | undefined {
    return this.#cache.find(file);
  }

  /** Undefined if the file does not fit. */
  async hold(file: FileDescriptor): Promise<HeldFile | undefined> {
    let held = await this.#cache.hold(file);
    for (let count = 1; held === "no-space" && this.#retained.size > 0; count *= 2) {
      for (const id of [...this.#retained.keys()].slice(0, count)) this.#release(id);
      held = await this.#cache.hold(file);
    }
    return typeof held === "string" ? undefined : held;
  }

  /** Keeps what is cached of the file. */
  retain(file: FileDescriptor): void {
    const held = this.#isClosed ? undefined : this.#cache.find(file);
    this.#release(file.id);
    if (held === undefined) return;
    const retainMs = this.#retainMs;
    const timer = retainMs === undefined ? undefined : this.#clock.timer(retainMs, () => this.#release(file.id));
    this.#retained.set(file.id, { held, timer });
    const [oldest = file.id] = this.#retained.keys();
    if (this.#retained.size > retainedFilesMax) this.#release(oldest);
  }

  close(): void {
    this.#isClosed = true;
    for (const id of this.#retained.keys()) this.#release(id);
  }

  #release(id: FileVersionId): void {
    const retained = this.#retained.get(id);
    this.#retained.delete(id);
    retained?.timer?.clear();
    retained?.held.release();
  }
}
