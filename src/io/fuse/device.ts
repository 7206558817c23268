/** An open `/dev/fuse`: one connection to the kernel. It is read on the main thread, without blocking. */

import fs from "node:fs";
import { constants } from "node:os";
import { checked, type Linux, type Watch } from "./linux.ts";

export interface FuseDevice {
  /** Reads one request. Returns its length, 0 if none is waiting, or `ended` once the connection is gone. */
  read(buffer: Uint8Array): number | "ended";
  /** Writes one reply. False if the kernel no longer waits for it. */
  write(reply: Uint8Array): boolean;
  /** Like `write`, on another thread: for large replies, and for notifications, which may block. */
  writeAsync(reply: Uint8Array): Promise<boolean>;
  /** Calls back while a request is waiting, and when the connection ends. */
  watch(onReadable: () => void): Watch;
}

const { EAGAIN, EINTR, ENOENT } = constants.errno;
/** FUSE_DEV_IOC_BACKING_OPEN and FUSE_DEV_IOC_BACKING_CLOSE. */
const backingOpen = 0x4010e501;
const backingClose = 0x4004e502;

export class LinuxFuseDevice implements FuseDevice {
  readonly descriptor: number;
  readonly #linux: Linux;

  /** Takes ownership of the descriptor. */
  constructor(linux: Linux, descriptor: number) {
    this.#linux = linux;
    this.descriptor = descriptor;
    checked(linux.setNonBlocking(descriptor), `descriptor ${descriptor} of the FUSE device`);
  }

  get hasEnded(): boolean {
    return this.#linux.hasEnded(this.descriptor);
  }

  read(buffer: Uint8Array): number | "ended" {
    const result = this.#linux.read(this.descriptor, buffer);
    if (result > 0) return result;
    // ENOENT: the request was withdrawn while it was read.
    return [-EAGAIN, -EINTR, -ENOENT].includes(result) || (result < 0 && !this.hasEnded) ? 0 : "ended";
  }

  write(reply: Uint8Array): boolean {
    return this.#linux.write(this.descriptor, reply) > 0;
  }

  writeAsync(reply: Uint8Array): Promise<boolean> {
    return new Promise((resolve) => fs.write(this.descriptor, reply, (error) => resolve(error === null)));
  }

  watch(onReadable: () => void): Watch {
    return this.#linux.watch(this.descriptor, onReadable);
  }

  /** Registers a file for passthrough and returns its id, or the negated errno. Needs CAP_SYS_ADMIN. */
  openBacking(file: number): number {
    const argument = Buffer.alloc(16);
    argument.writeInt32LE(file);
    return this.#linux.ioctl(this.descriptor, backingOpen, argument);
  }

  /** Files that are open with this id keep working. */
  closeBacking(id: number): void {
    const argument = Buffer.alloc(4);
    argument.writeUInt32LE(id);
    this.#linux.ioctl(this.descriptor, backingClose, argument);
  }

  /** No watch may be open, and no write in flight. */
  close(): void {
    fs.closeSync(this.descriptor);
  }
}
