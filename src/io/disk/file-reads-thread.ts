/**
 * The thread behind `Disk.makeReader`: reads the starts of files, with a `stat` before and after each. Replies are
 * packed, because posting an object costs more than the bytes of a small file.
 */

import fs from "node:fs";
import { basename, dirname, join } from "node:path";
import { parentPort } from "node:worker_threads";
import { present } from "../../base/assert.ts";
import { numbersPerFile, type ReadsReply, type ReadsRequest } from "./file-reads-messages.ts";
import { toFileStat } from "./file-stat.ts";

const { O_RDONLY, O_NOFOLLOW, O_NONBLOCK } = fs.constants;

/** Large enough for most batches; grows on demand. */
let scratch = new Uint8Array(1024 * 1024);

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

function numbersOf({ sizeBytes, modifiedMs, inode }: ReturnType<typeof toFileStat>): readonly [number, number, number] {
  return [sizeBytes, modifiedMs, inode];
}

function grown(bytes: number): Uint8Array<ArrayBuffer> {
  const larger = new Uint8Array(bytes * 2);
  larger.set(scratch);
  return larger;
}

const port = present(parentPort, "the main thread");
port.on("message", (request: ReadsRequest) => {
  const reply = readAll(request);
  port.postMessage(reply, [reply.bytes.buffer as ArrayBuffer, reply.numbers.buffer as ArrayBuffer]);
});
