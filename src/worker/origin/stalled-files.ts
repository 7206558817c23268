/**
 * Prevents head-of-line blocking by stalled objects. A file is stalled if its first byte takes much longer than usual
 * for its mount. One read stays open as a probe. The file's other reads release their slots to waiting requests, and
 * restart when the probe receives data.
 */

import type { MountId } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Run } from "../fill/run.ts";

/** Ends a read that has received nothing; it restarts later. */
export class SlotYielded extends Error {
  constructor() {
    super("the file is stalled in the under store, and other reads are waiting");
  }
}

type Probe = { readonly run: Pick<Run, "file">; readonly ended: PromiseWithResolvers<void> };

/** A read is stalled after this multiple of the usual time to first byte. */
const stallFactor = 4;

export class StalledFiles {
  readonly #probes = new Map<CachedFile, Probe>();
  /** Recent time to first byte. */
  readonly #usualMs = new Map<MountId, number>();

  /** Resolves when the file delivers bytes or has no probe. Rejects with the error of the last probe. */
  async end(file: CachedFile): Promise<void> {
    await this.#probes.get(file)?.ended.promise;
  }

  /**
   * Reports `silentMs` without bytes; up to `quietMs` never counts as a stall. Returns whether another read is the
   * probe.
   */
  isSecond(run: Pick<Run, "file">, silentMs: number, quietMs: number): boolean {
    const { file } = run;
    const usualMs = this.#usualMs.get(file.descriptor.mountId) ?? quietMs;
    if (silentMs < Math.max(quietMs, stallFactor * usualMs)) return false;
    const probe = this.#probes.get(file);
    if (probe !== undefined) return probe.run !== run;
    const ended = Promise.withResolvers<void>();
    ended.promise.catch(() => {});
    this.#probes.set(file, { run, ended });
    return false;
  }

  firstBytes(run: Pick<Run, "file">, afterMs: number): void {
    const { mountId } = run.file.descriptor;
    const usualMs = this.#usualMs.get(mountId) ?? afterMs;
    this.#usualMs.set(mountId, usualMs + (afterMs - usualMs) / 8);
    this.#end(run.file, undefined);
  }

  /** The read ended without its block. `error` is set if the store was at fault. */
  failed(run: Pick<Run, "file">, error: unknown): void {
    if (this.#probes.get(run.file)?.run === run) this.#end(run.file, error);
  }

  #end(file: CachedFile, error: unknown): void {
    const probe = this.#probes.get(file);
    if (probe === undefined) return;
    this.#probes.delete(file);
    if (error === undefined) probe.ended.resolve();
    else probe.ended.reject(error);
  }
}
