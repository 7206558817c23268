/**
 * The Linux system calls that a FUSE mount needs, through the optional package `koffi`. Like those of
 * `system/system-calls.ts`, they return the kernel's result or the negated errno.
 */

import { getSystemErrorName } from "node:util";
import { HeadpondError } from "../../base/errors.ts";
import { type Call, type CLibrary, lazyBinding } from "../system/c-library.ts";

export type Watch = { close(): void };

export type Linux = {
  readonly pageBytes: number;
  mount(source: string, target: string, type: string, flags: number, data: string): number;
  /** Runs in the thread pool, because it may wait for the file system. */
  unmount(target: string, flags: number): Promise<number>;
  ioctl(descriptor: number, request: number, argument: Uint8Array): number;
  read(descriptor: number, buffer: Uint8Array): number;
  write(descriptor: number, bytes: Uint8Array): number;
  /** Reads only what is in the page cache. */
  readCached(descriptor: number, buffer: Uint8Array, position: number): number;
  setNonBlocking(descriptor: number): number;
  /** Whether poll(2) reports an error or a hang-up. */
  hasEnded(descriptor: number): boolean;
  /** Calls back on this thread while the descriptor is readable. The watch must be closed before the descriptor. */
  watch(descriptor: number, onReadable: () => void): Watch;
  createMemoryFile(name: string): number;
  /** An exclusive flock(2) that does not wait. */
  tryLock(descriptor: number): number;
  /** setsid(2). */
  startSession(): number;
  /** Maps the file shared. The memory must not be touched after `unmap`. */
  map(descriptor: number, lengthBytes: number): { readonly memory: ArrayBuffer; unmap(): void } | number;
  punch(descriptor: number, position: number, lengthBytes: number): number;
  /** Unix sockets of type SOCK_SEQPACKET that do not block. */
  socket(): number;
  socketPair(): readonly [number, number] | number;
  bind(socket: number, path: string): number;
  listen(socket: number): number;
  accept(socket: number): number;
  connect(socket: number, path: string): number;
  send(socket: number, bytes: Uint8Array, descriptors: readonly number[]): number;
  /** Appends the descriptors that came with the message to `descriptors`. */
  receive(socket: number, buffer: Uint8Array, descriptors: number[]): number;
};

const closeOnExec = 0x80000;
const nonBlocking = 0x800;
const unixFamily = 1;
const packetSocket = 5 | closeOnExec | nonBlocking;
/** SOL_SOCKET and SCM_RIGHTS. */
const rightsMessage = 1;
const controlHeaderBytes = 16;
const descriptorsPerMessage = 4;
const noSignal = 0x4000;
const receiveCloseOnExec = 0x40000000;
const getFlags = 3;
const setFlags = 4;

/** Undefined without `koffi`, or unless on Linux x64 or arm64. */
export const loadLinux: () => Promise<Linux | undefined> = lazyBinding(bind);

/** Throws `unsupported`. */
export async function requireLinux(): Promise<Linux> {
  const linux = await loadLinux();
  if (linux !== undefined) return linux;
  throw new HeadpondError("unsupported", "FUSE mounts need Linux on x64 or arm64, and the optional npm package koffi");
}

/** The name of a negated errno, such as `ENOENT`. */
export function errnoName(result: number): string {
  return getSystemErrorName(result);
}

/** Returns the result, or throws an error with a `code` as `node:fs` does. */
export function checked(result: number, what: string): number {
  if (result >= 0) return result;
  throw Object.assign(new Error(`${what}: ${errnoName(result)}`), { code: errnoName(result) });
}

function bind(library: CLibrary): Linux {
  const { koffi, call, raw, pageBytes, fcntl, ioctl, mmap, munmap, punch, readCached } = library;
  const mount = call("int mount(const char *, const char *, const char *, unsigned long, const char *)");
  const unmount = raw("int umount2(const char *, int)");
  const read = call("int64_t read(int, void *, size_t)");
  const write = call("int64_t write(int, void *, size_t)");
  const poll = call("int poll(void *, unsigned long, int)");
  const memfd = call("int memfd_create(const char *, unsigned int)");
  const flock = call("int flock(int, int)");
  const madvise = call("int madvise(int64_t, size_t, int)");
  const socket = call("int socket(int, int, int)");
  const socketPair = call("int socketpair(int, int, int, void *)");
  const bindSocket = call("int bind(int, void *, unsigned int)");
  const listen = call("int listen(int, int)");
  const accept = call("int accept4(int, void *, void *, int)");
  const connect = call("int connect(int, void *, unsigned int)");
  const sendmsg = call("int64_t sendmsg(int, void *, int)");
  const recvmsg = call("int64_t recvmsg(int, void *, int)");

  // A `struct msghdr`, its one `struct iovec` and its control data. They refer to each other by address.
  const header = Buffer.alloc(56);
  const vector = Buffer.alloc(16);
  const control = Buffer.alloc(controlHeaderBytes + 4 * descriptorsPerMessage);
  const message = (bytes: Uint8Array, controlBytes: number): Buffer => {
    vector.writeBigUInt64LE(koffi.address(bytes), 0);
    vector.writeBigUInt64LE(BigInt(bytes.length), 8);
    header.fill(0);
    header.writeBigUInt64LE(koffi.address(vector), 16);
    header.writeUInt32LE(1, 24);
    header.writeBigUInt64LE(koffi.address(control), 32);
    header.writeUInt32LE(controlBytes, 40);
    return header;
  };
  const withAddress = (use: Call) => (descriptor: number, path: string) => {
    const address = Buffer.alloc(110);
    if (Buffer.byteLength(path) > address.length - 3) return -36;
    address.writeUInt16LE(unixFamily);
    address.write(path, 2);
    return use(descriptor, address, address.length);
  };

  return {
    pageBytes,
    mount,
    unmount: (target, flags) =>
      new Promise((resolve) => {
        unmount.async(target, flags, (_: unknown, result: number) => resolve(result === 0 ? 0 : -koffi.errno()));
      }),
    ioctl,
    read: (descriptor, buffer) => read(descriptor, buffer, buffer.length),
    write: (descriptor, bytes) => write(descriptor, bytes, bytes.length),
    readCached,
    setNonBlocking: (descriptor) => fcntl(descriptor, setFlags, fcntl(descriptor, getFlags, 0) | nonBlocking),
    hasEnded: (descriptor) => {
      const request = Buffer.alloc(8);
      request.writeInt32LE(descriptor);
      return poll(request, 1, 0) > 0;
    },
    watch: (descriptor, onReadable) => {
      let due: NodeJS.Immediate | undefined;
      const fire = (): void => {
        due = undefined;
        onReadable();
      };
      // koffi calls back outside of Node's callback scope, where promises would not run until some later event.
      const handle = koffi.node.poll(descriptor, { readable: true }, () => void (due ??= setImmediate(fire)));
      return {
        close: () => {
          clearImmediate(due);
          handle.close();
        },
      };
    },
    // MFD_CLOEXEC.
    createMemoryFile: (name) => memfd(name, 1),
    // LOCK_EX | LOCK_NB.
    tryLock: (descriptor) => flock(descriptor, 2 | 4),
    startSession: call("int setsid()"),
    map: (descriptor, lengthBytes) => {
      // PROT_READ | PROT_WRITE, MAP_SHARED.
      const address = mmap(0, lengthBytes, 3, 1, descriptor, 0);
      if (address < 0) return address;
      // MADV_DONTFORK and MADV_DONTDUMP: a child would keep the file's lock, and a core dump would fill its holes.
      for (const advice of [10, 16]) madvise(address, lengthBytes, advice);
      return { memory: koffi.view(BigInt(address), lengthBytes), unmap: () => void munmap(address, lengthBytes) };
    },
    punch,
    socket: () => socket(unixFamily, packetSocket, 0),
    socketPair: () => {
      const pair = Buffer.alloc(8);
      const result = socketPair(unixFamily, packetSocket, 0, pair);
      return result < 0 ? result : [pair.readInt32LE(0), pair.readInt32LE(4)];
    },
    bind: withAddress(bindSocket),
    listen: (descriptor) => listen(descriptor, 128),
    accept: (descriptor) => accept(descriptor, null, null, closeOnExec | nonBlocking),
    connect: withAddress(connect),
    send: (descriptor, bytes, descriptors) => {
      const controlBytes = controlHeaderBytes + 4 * descriptors.length;
      control.fill(0).writeUInt32LE(controlBytes);
      control.writeInt32LE(rightsMessage, 8);
      control.writeInt32LE(rightsMessage, 12);
      for (const [i, passed] of descriptors.entries()) control.writeInt32LE(passed, controlHeaderBytes + 4 * i);
      return sendmsg(descriptor, message(bytes, descriptors.length === 0 ? 0 : controlBytes), noSignal);
    },
    receive: (descriptor, buffer, descriptors) => {
      const result = recvmsg(descriptor, message(buffer, control.fill(0).length), receiveCloseOnExec);
      const end = result >= 0 && control.readInt32LE(12) === rightsMessage ? control.readUInt32LE(0) : 0;
      for (let at = controlHeaderBytes; at < end; at += 4) descriptors.push(control.readInt32LE(at));
      return result;
    },
  };
}
