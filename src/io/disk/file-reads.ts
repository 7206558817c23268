/** Reads the starts of many files in one batch on a separate thread, which is cheaper than a call per file. */

import { Worker } from "node:worker_threads";
import type { FileStat, SmallRead } from "./disk.ts";
import { numbersPerFile, type ReadsReply, type ReadsRequest } from "./file-reads-messages.ts";

type Asked = { readonly paths: readonly string[]; readonly done: PromiseWithResolvers<readonly (SmallRead | Error)[]> };

export class FileReads {
  #thread: Worker | undefined;
  /** Pending requests; replies arrive in this order. */
  readonly #asked: Asked[] = [];

  /** Returns a result or an error (with Node's code) per path. Rejects if the thread dies. */
  read(paths: readonly string[], bytesMax: number): Promise<readonly (SmallRead | Error)[]> {
    const done = Promise.withResolvers<readonly (SmallRead | Error)[]>();
    this.#thread ??= this.#begin();
    this.#thread.ref();
    this.#asked.push({ paths, done });
    this.#thread.postMessage({ paths, bytesMax } satisfies ReadsRequest);
    return done.promise;
  }

  #begin(): Worker {
    // The thread's entry file has the same extension as this one: .ts, or .js when built.
    const suffix = import.meta.url.slice(import.meta.url.lastIndexOf("."));
    const thread = new Worker(new URL(`./file-reads-thread${suffix}`, import.meta.url));
    thread.on("message", (reply: ReadsReply) => {
      const asked = this.#asked.shift();
      if (this.#asked.length === 0) thread.unref();
      asked?.done.resolve(readsOf(asked.paths, reply));
    });
    thread.on("error", (error) => this.#fail(thread, error as Error));
    thread.on("exit", () => this.#fail(thread, new Error("the thread that reads files has ended")));
    return thread;
  }

  /** The next read starts a new thread. */
  #fail(thread: Worker, error: Error): void {
    if (this.#thread !== thread) return;
    this.#thread = undefined;
    for (const { done } of this.#asked.splice(0)) done.reject(error);
  }
}

function readsOf(
  paths: readonly string[],
  { bytes, numbers, odd, failed }: ReadsReply,
): readonly (SmallRead | Error)[] {
  let from = 0;
  const reads: (SmallRead | Error)[] = paths.map((realPath, i) => {
    const at = i * numbersPerFile;
    const to = numbers[at] as number;
    const read = {
      realPath,
      before: statOf(numbers, at + 1),
      bytes: bytes.subarray(from, to),
      after: statOf(numbers, at + 4),
    };
    from = to;
    return read;
  });
  for (const { at, realPath, kind } of odd) {
    const read = reads[at] as SmallRead;
    reads[at] = { ...read, realPath, before: { ...read.before, kind }, after: { ...read.after, kind } };
  }
  for (const { at, message, code } of failed) reads[at] = Object.assign(new Error(message), { code });
  return reads;
}

function statOf(numbers: Float64Array, at: number): FileStat {
  return {
    kind: "file",
    sizeBytes: numbers[at] as number,
    modifiedMs: numbers[at + 1] as number,
    inode: numbers[at + 2] as number,
  };
}
