/** A sparse file in memory (memfd) that outlives any one process, and that one process at a time maps. */

import fs from "node:fs";
import { constants } from "node:os";
import { checked, type Linux } from "./linux.ts";

/** Memory whose content survives this process. Untouched parts are zero and cost nothing. */
export interface SharedMemory {
  /** A view. Views of one range share their bytes. */
  bytes(offset: number, lengthBytes: number): Buffer;
  /** Frees whole pages, which then read as zeros. */
  discard(offset: number, lengthBytes: number): void;
}

export type LockedMemory = SharedMemory & {
  /** Lets the next process in. No view may be touched afterwards. */
  unlock(): void;
};

export class MemoryFile {
  readonly descriptor: number;
  readonly #linux: Linux;

  /** Takes ownership of the descriptor. */
  constructor(linux: Linux, descriptor: number) {
    this.#linux = linux;
    this.descriptor = descriptor;
  }

  static create(linux: Linux, name: string, sizeBytes: number, header: Uint8Array): MemoryFile {
    const descriptor = checked(linux.createMemoryFile(name), "memfd_create");
    fs.ftruncateSync(descriptor, sizeBytes);
    fs.writeSync(descriptor, header, 0, header.length, 0);
    return new MemoryFile(linux, descriptor);
  }

  /** A copy of the first bytes. Needs no lock. */
  header(lengthBytes: number): Buffer {
    const bytes = Buffer.alloc(lengthBytes);
    fs.readSync(this.descriptor, bytes, 0, lengthBytes, 0);
    return bytes;
  }

  /** Fills `target` with the first bytes. Throws if the file is shorter. */
  readStart(target: Uint8Array): void {
    const count = fs.readSync(this.descriptor, target, 0, target.length, 0);
    if (count < target.length) throw new RangeError(`a memory file has ${count} bytes instead of ${target.length}`);
  }

  /** Overwrites the first bytes. Throws if memory is short. */
  writeStart(bytes: Uint8Array): void {
    const count = fs.writeSync(this.descriptor, bytes, 0, bytes.length, 0);
    if (count < bytes.length) throw new RangeError(`a memory file took ${count} bytes instead of ${bytes.length}`);
  }

  /** Undefined while another holder has the lock. The kernel releases the lock of a process that dies. */
  tryLock(): LockedMemory | undefined {
    const linux = this.#linux;
    // A lock belongs to an open file description, and a passed descriptor shares its description with the sender.
    const own = fs.openSync(`/proc/self/fd/${this.descriptor}`, "r+");
    const result = linux.tryLock(own);
    const mapped = result < 0 ? result : linux.map(own, fs.fstatSync(own).size);
    if (typeof mapped === "number") {
      fs.closeSync(own);
      if (result !== -constants.errno.EWOULDBLOCK) checked(mapped, "mapping the state of the mount");
      return undefined;
    }
    return {
      bytes: (offset, lengthBytes) => Buffer.from(mapped.memory, offset, lengthBytes),
      discard: (offset, lengthBytes) => void linux.punch(own, offset, lengthBytes),
      unlock: () => {
        mapped.unmap();
        fs.closeSync(own);
      },
    };
  }

  close(): void {
    fs.closeSync(this.descriptor);
  }
}
