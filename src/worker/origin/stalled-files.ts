/**
 * Files of which an under store gives nothing, for much longer than it usually takes. Each keeps one read, which looks out for the first
 * byte; the rest of its reads stand aside while somebody waits for their room, and come back when something has come. So a file that
 * hangs does not hold up the others of its mount.
 */

import type { MountId } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fill } from "../fill/fill.ts";

/** Why a read ended that had got nothing: it is begun anew later. */
export class StoodAside extends Error {
  constructor() {
    super("the under store gives nothing of this file, and others wait");
  }
}

type Lookout = { readonly fill: Fill; readonly ended: PromiseWithResolvers<void> };

/** Quiet is who takes so many times as long as usual for the first byte. */
const patienceFactor = 4;

export class StalledFiles {
  readonly #lookouts = new Map<CachedFile, Lookout>();
  /** How long the first byte takes, lately. */
  readonly #usualMs = new Map<MountId, number>();

  /** Resolves when bytes of the file have come, or nobody looks out for them; rejects with what the last one who did failed with. */
  async end(file: CachedFile): Promise<void> {
    await this.#lookouts.get(file)?.ended.promise;
  }

  /** Nothing has come for this read for `silentMs`, of which `quietMs` are nothing in any case. Returns whether another one looks out. */
  isSecond(fill: Fill, silentMs: number, quietMs: number): boolean {
    const { file } = fill;
    const usualMs = this.#usualMs.get(file.descriptor.mountId) ?? quietMs;
    if (silentMs < Math.max(quietMs, patienceFactor * usualMs)) return false;
    const lookout = this.#lookouts.get(file);
    if (lookout !== undefined) return lookout.fill !== fill;
    const ended = Promise.withResolvers<void>();
    ended.promise.catch(() => {});
    this.#lookouts.set(file, { fill, ended });
    return false;
  }

  firstBytes(fill: Fill, afterMs: number): void {
    const { mountId } = fill.file.descriptor;
    const usualMs = this.#usualMs.get(mountId) ?? afterMs;
    this.#usualMs.set(mountId, usualMs + (afterMs - usualMs) / 8);
    this.#end(fill.file, undefined);
  }

  /** The read has ended without its block; `error`: why, if that says something about the store. */
  failed(fill: Fill, error: unknown): void {
    if (this.#lookouts.get(fill.file)?.fill === fill) this.#end(fill.file, error);
  }

  #end(file: CachedFile, error: unknown): void {
    const lookout = this.#lookouts.get(file);
    if (lookout === undefined) return;
    this.#lookouts.delete(file);
    if (error === undefined) lookout.ended.resolve();
    else lookout.ended.reject(error);
  }
}
