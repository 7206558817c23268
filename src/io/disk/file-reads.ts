/**
 * Reads the starts of many files in one batch, with a `stat` before and after each. The calls block, so each reader has
 * an I/O thread to itself: a hanging file system must not stall sockets. Results are packed, because posting an object
 * costs more than the bytes of a small file.
 */

import fs from "node:fs";
import { basename, dirname, join } from "node:path";
import { IoThread, type Operation } from "../io-threads.ts";
import type { FileStat, SmallRead } from "./disk.ts";
import { toFileStat } from "./file-stat.ts";

type ReadsRequest = { readonly paths: readonly string[]; readonly bytesMax: number };

/** `numbers` has `numbersPerFile` per file: its end offset in `bytes`, then size, mtime, inode and ctime before and after. */
type ReadsReply = {
  readonly bytes: Uint8Array;
  readonly numbers: Float64Array;
  /** Entries whose real path differs from the requested one, or that are not regular files. */
  readonly odd: readonly {
    readonly at: number;
    readonly realPath: string;
    readonly kind: "file" | "directory" | "other";
  }[];
  readonly failed: readonly { readonly at: number; readonly message: string; readonly code: string | undefined }[];
};
const numbersPerFile = 9;

export class FileReads {
  #thread: IoThread | undefined;

  /** Returns a result or an error (with Node's code) per path. Rejects if the thread dies; the next read starts another. */
  async read(paths: readonly string[], bytesMax: number): Promise<readonly (SmallRead | Error)[]> {
    this.#thread ??= new IoThread(() => (this.#thread = undefined));
    return readsOf(paths, await this.#thread.run(readSmallFiles, { paths, bytesMax }));
  }
}

export const readSmallFiles: Operation<ReadsRequest, ReadsReply> = { name: "read-small-files", run: readAll };

const { O_RDONLY, O_NOFOLLOW, O_NONBLOCK } = fs.constants;

/** Grows on demand. */
let scratch = new Uint8Array(0);

function readAll({ paths, bytesMax }: ReadsRequest): ReadsReply {
  const numbers = new Float64Array(paths.length * numbersPerFile);
  const odd: ReadsReply["odd"][number][] = [];
  const failed: ReadsReply["failed"][number][] = [];
  const directories = new Map<string, string>();
  let end = 0;
  const read = (path: string, at: number): void => {
    const [realPath, descriptor] = open(path, directories);
    try {
      const before = toFileStat(fs.fstatSync(descriptor));
      if (before.kind !== "file" || realPath !== path) odd.push({ at, realPath, kind: before.kind });
      if (before.kind === "file") {
        const to = end + Math.min(before.sizeBytes, bytesMax);
        if (to > scratch.length) scratch = grown(to);
        for (let count = 1, from = end; count > 0 && end < to; end += count) {
          count = fs.readSync(descriptor, scratch, end, to - end, end - from);
        }
      }
      const after = before.kind === "file" ? toFileStat(fs.fstatSync(descriptor)) : before;
      numbers.set([end, ...numbersOf(before), ...numbersOf(after)], at * numbersPerFile);
    } finally {
      fs.closeSync(descriptor);
    }
  };
  for (const [at, path] of paths.entries()) {
    const begin = end;
    try {
      read(path, at);
    } catch (error) {
      end = begin;
      numbers[at * numbersPerFile] = end;
      failed.push({ at, message: (error as Error).message, code: (error as NodeJS.ErrnoException).code });
    }
  }
  return { bytes: scratch.slice(0, end), numbers, odd, failed };
}

/** Does not block on a FIFO. Unless the file itself is a link, only its directory is resolved, once per batch. */
function open(path: string, directories: Map<string, string>): readonly [realPath: string, descriptor: number] {
  const directory = dirname(path);
  let real = directories.get(directory);
  if (real === undefined) directories.set(directory, (real = fs.realpathSync.native(directory)));
  const name = basename(path);
  const direct = real === directory ? path : join(real, name);
  try {
    return [direct, fs.openSync(direct, O_RDONLY | O_NOFOLLOW | O_NONBLOCK)];
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "ELOOP") throw error;
    const target = fs.realpathSync.native(path);
    return [target, fs.openSync(target, O_RDONLY | O_NONBLOCK)];
  }
}

function numbersOf({ sizeBytes, modifiedMs, inode, changedMs = 0 }: FileStat): readonly number[] {
  return [sizeBytes, modifiedMs, inode, changedMs];
}

function grown(bytes: number): Uint8Array<ArrayBuffer> {
  const larger = new Uint8Array(bytes * 2);
  larger.set(scratch);
  return larger;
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
      after: statOf(numbers, at + 5),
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
    changedMs: numbers[at + 3] as number,
    inode: numbers[at + 2] as number,
  };
}
