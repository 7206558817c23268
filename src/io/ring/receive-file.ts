/**
 * Receives a run of blocks from a range of an open file, such as one on NFS. A read cannot be cancelled and may hang,
 * so it goes into a buffer of its own, and only then into the ring.
 */

import { HeadpondError } from "../../base/errors.ts";
import { MiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import { type FileVersion, hasVersion } from "../disk/file-stat.ts";
import { ForeignCalls } from "../disk/foreign-calls.ts";
import { type FileRef, fileAt } from "../disk/node-disk.ts";
import type { Operation } from "../io-threads.ts";
import {
  type ReceiveOrder,
  type ReceiveOutcome,
  type ReceiveUpdate,
  type RunSource,
  receiveRun,
} from "./receive-run.ts";

export type FileRange = {
  readonly file: FileRef<"read" | "stat">;
  /** The store's directory, and the file's name in it. */
  readonly directory: string;
  readonly name: string;
  readonly position: number;
  readonly lengthBytes: number;
  /** The version to read. A block counts only if the file still has it after it was read. */
  readonly version: FileVersion;
};

type FileOrder = {
  readonly range: FileRange;
  readonly order: ReceiveOrder;
  /** The threads that share the limit on a store's reads. The same for all orders of a process. */
  readonly threadCount: number;
};

const chunkBytes = MiB;
const spareChunksMax = 4;
const spareChunks: Buffer[] = [];
let callsOfThread: ForeignCalls | undefined;

/** Throws `version-mismatch` if the file changes, and the errors of the file system. */
export const receiveFile: Operation<FileOrder, ReceiveOutcome, ReceiveUpdate, unknown> = {
  name: "receive-file",
  run({ range, order, threadCount }, call) {
    callsOfThread ??= new ForeignCalls(threadCount);
    return receiveRun(new FileSource(range, callsOfThread, call.signal), order, call);
  },
};

class FileSource implements RunSource {
  readonly queuedBytes = 0;
  readonly headers = {};
  readonly #range: FileRange;
  readonly #calls: ForeignCalls;
  readonly #signal: AbortSignal;
  #doneBytes = 0;

  constructor(range: FileRange, calls: ForeignCalls, signal: AbortSignal) {
    this.#calls = calls;
    this.#range = range;
    this.#signal = signal;
  }

  async readInto(target: Uint8Array, onBytes?: (bytes: Uint8Array) => void): Promise<number> {
    const { name, position, lengthBytes, version } = this.#range;
    const file = fileAt(this.#range.file);
    const wanted = Math.min(target.length, lengthBytes - this.#doneBytes);
    if (wanted === 0) return 0;
    // After a failure a read may still be using the chunk, so it is not returned then.
    const chunk = spareChunks.pop() ?? Buffer.allocUnsafeSlow(chunkBytes);
    for (let filled = 0; filled < wanted;) {
      const count = await this.#call(() => file.read(chunk.subarray(0, wanted - filled), position + this.#doneBytes));
      if (count === 0) throw new HeadpondError("version-mismatch", `${name} became shorter while it was read`);
      if (filled + count === wanted) {
        const now = await this.#call(() => file.stat());
        if (!hasVersion(now, version)) {
          throw new HeadpondError("version-mismatch", `${name} changed while it was read`);
        }
      }
      target.set(chunk.subarray(0, count), filled);
      this.#doneBytes += count;
      filled += count;
      onBytes?.(target.subarray(filled - count, filled));
    }
    if (spareChunks.length < spareChunksMax) spareChunks.push(chunk);
    return wanted;
  }

  /** Reads end by the call's signal, and the caller closes the file. */
  destroy(): void {}

  #call<T>(call: () => Promise<T>): Promise<T> {
    const signal = this.#signal;
    const unlessAborted = async (): Promise<T> => {
      signal.throwIfAborted();
      return call();
    };
    return untilAborted(this.#calls.run(this.#range.directory, unlessAborted), signal);
  }
}
