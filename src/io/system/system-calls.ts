/**
 * Linux system calls that Node does not expose, through the optional package `koffi`. Without it, or on other systems,
 * `systemCalls()` resolves to undefined and callers fall back.
 *
 * Calls return the kernel's result or the negated errno, and never throw. Those that take memory are synchronous,
 * so it outlives them.
 */

import fs from "node:fs";
import { MiB } from "../../base/units.ts";
import { type CLibrary, keepSize, lazyBinding, punchHole } from "./c-library.ts";

export type SystemCalls = {
  /** Duplicates a descriptor. */
  duplicate(descriptor: number): number;
  close(descriptor: number): number;
  /** sendfile(2). `position` and `lengthBytes` must be below 2^53. */
  sendFile(socket: number, file: number, position: number, lengthBytes: number): number;
  /** Whether the byte at `position` is in the page cache; true if unknown. Avoids disk I/O where possible. */
  isInMemory(file: number, position: number): boolean;
  /** Reads only what is in the page cache (`RWF_NOWAIT`); returns the number of bytes. */
  readCached(file: number, bytes: Uint8Array, position: number): number;
  /** A non-blocking send(2); returns the number of bytes accepted. */
  send(socket: number, bytes: Uint8Array): number;
  /** Sets `SO_RCVLOWAT`: the socket is readable only with this many bytes, or at the end of the stream. */
  setReceiveLowWater(socket: number, bytes: number): number;
  /** Sets `TCP_CONGESTION`. Fails if the kernel lacks the algorithm, or does not allow it to this process. */
  setCongestionControl(socket: number, name: string): number;
  /** Undefined unless it is a TCP socket. */
  arrivals(socket: number): Arrivals | undefined;
  /** Punches a hole of whole pages, which then read as zeros. Runs in the thread pool; false if it fails. */
  punch(file: number, position: number, lengthBytes: number): Promise<boolean>;
  /**
   * Whether any local process has the file open or mapped through another descriptor, under any name. Undefined if
   * unknown: another user's file, or a network file system.
   */
  isOpenElsewhere(file: number): boolean | undefined;
  /** Reads a file range into the page cache, in huge pages where possible. Runs in the thread pool; never rejects. */
  willNeed(file: number, position: number, lengthBytes: number): Promise<void>;
  /** Allocates disk space for a range inside the file (fallocate(2)). Runs in the thread pool, and ignores errors. */
  allocate(file: number, position: number, lengthBytes: number): Promise<void>;
  /** Writes a range's dirty pages and waits for them, in the thread pool. -1 if that fails; 0 also if it is unsupported. */
  writeOut(file: number, position: number, lengthBytes: number, done: (error: null, result: number) => void): void;
  /** Requests 2 MiB pages for anonymous memory that is touched from now on (`MADV_HUGEPAGE`, madvise(2)). */
  useHugePages(bytes: Uint8Array): void;
  /** Releases whole pages of anonymous memory, which then read as zeros. */
  discard(bytes: Uint8Array): void;
};

/** Receive statistics of a TCP socket. */
export type Arrivals = {
  /** Bytes in the receive queue. */
  readonly unreadBytes: number;
  /** The most bytes received within one round trip. */
  readonly roundTripBytes: number;
  /** Time since data last arrived. */
  readonly quietMs: number;
};

export const errorNumbers = { EINTR: 4, EIO: 5, EAGAIN: 11, EINVAL: 22 } as const;

const fcntlDuplicateCloseOnExec = 1030;
const fcntlSetSignal = 10;
const fcntlSetLease = 1024;
const writeLease = 1;
const noLease = 2;
/** SIGURG is ignored by default. A lease's default signal would end the process. */
const harmlessSignal = 23;
const adviceWillNeed = 3;
const memoryDontNeed = 4;
const memoryHugePage = 14;
const memoryPopulateRead = 22;
/** SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE | SYNC_FILE_RANGE_WAIT_AFTER. */
const writeAndWait = 7;
const readable = 1;
const shared = 1;
/** The same number on all architectures. */
const cachestatCall = 451;
/** Reads aligned to this size can use huge pages. */
export const hugePageBytes = 2 * MiB;
/** MSG_DONTWAIT | MSG_NOSIGNAL. */
const sendFlags = 0x40 | 0x4000;
const socketLevel = 1;
const receiveLowWater = 18;
const FIONREAD = 0x541b;
const tcpLevel = 6;
const tcpInfo = 11;
const tcpCongestion = 13;
/** `tcpi_last_data_recv` and `tcpi_rcv_space` of `struct tcp_info`. */
const lastReceivedAt = 52;
const receiveSpaceAt = 96;

/** Undefined without `koffi`, or unless on Linux x64 or arm64. Loaded once per thread. */
export const systemCalls: () => Promise<SystemCalls | undefined> = lazyBinding(bind);

/** Makes a call in the thread pool. False if it fails, or if `koffi` already has as many such calls as it allows. */
function inPool(call: { async(...values: unknown[]): unknown }, ...values: readonly number[]): Promise<boolean> {
  return new Promise<boolean>((resolve) => {
    call.async(...values, (_error: unknown, result: number) => resolve(result === 0));
  }).catch(() => false);
}

function bind(library: CLibrary): SystemCalls {
  const { call, raw, pageBytes, fcntl, ioctl, mmap, munmap, punch, readCached } = library;
  const close = call("int close(int)");
  const allocate = raw("int fallocate(int, int, int64_t, int64_t)");
  const syncRange = raw("int sync_file_range(int, int64_t, int64_t, unsigned int)");
  const sendfile = call("int64_t sendfile(int, int, void *, size_t)");
  const fadvise = call("int posix_fadvise(int, int64_t, int64_t, int)");
  const send = call("int64_t send(int, void *, size_t, int)");
  const setsockopt = call("int setsockopt(int, int, int, void *, unsigned int)");
  const getsockopt = call("int getsockopt(int, int, int, void *, void *)");
  const madvise = call("int madvise(void *, size_t, int)");
  const cachestat = call("int64_t syscall(int64_t, int, void *, void *, unsigned int)");
  const mincore = call("int mincore(int64_t, size_t, void *)");
  const adviseMapped = raw("int madvise(int64_t, size_t, int)");
  // With 64 KiB pages, as on some arm64 systems, a huge page has 512 MiB.
  const hasHugePages = pageBytes === 4096;

  const offset = new DataView(new ArrayBuffer(8));
  const range = new DataView(new ArrayBuffer(16));
  range.setUint32(8, 1, true);
  const cached = Buffer.alloc(40);
  const residence = Buffer.alloc(1);
  const byte = Buffer.alloc(1);
  const option = Buffer.alloc(4);
  const optionView = new DataView(option.buffer, option.byteOffset, 4);
  const info = Buffer.alloc(receiveSpaceAt + 4);
  const infoLength = Buffer.alloc(4);
  const bytesOf = (view: DataView): Buffer => Buffer.from(view.buffer as ArrayBuffer);
  const offsetBytes = bytesOf(offset);
  const rangeBytes = bytesOf(range);
  const putLong = (view: DataView, at: number, value: number): void => {
    view.setUint32(at, value % 2 ** 32, true);
    view.setUint32(at + 4, Math.floor(value / 2 ** 32), true);
  };
  const setNumber = (socket: number, level: number, name: number, value: number): number => {
    optionView.setInt32(0, value, true);
    return setsockopt(socket, level, name, option, 4);
  };
  /** Fast, but always false on overlay file systems; true if the kernel lacks cachestat(2). */
  const hasPage = (file: number, position: number): boolean => {
    putLong(range, 0, position);
    return cachestat(cachestatCall, file, rangeBytes, cached, 0) !== 0 || cached[0] === 1;
  };
  const isResident = (file: number, position: number): boolean => {
    const address = mmap(0, pageBytes, readable, shared, file, position - (position % pageBytes));
    if (address < 0) return true;
    const answer = mincore(address, pageBytes, residence);
    munmap(address, pageBytes);
    return answer !== 0 || residence[0] === 1;
  };
  /** False where `MADV_POPULATE_READ` fails, as it does before Linux 5.14. */
  const populate = async (file: number, position: number, lengthBytes: number): Promise<boolean> => {
    const begin = position - (position % hugePageBytes);
    const bytes = position + lengthBytes - begin;
    const address = hasHugePages ? mmap(0, bytes, readable, shared, file, begin) : -1;
    if (address < 0) return false;
    const isDone =
      adviseMapped(address, bytes, memoryHugePage) === 0 &&
      (await inPool(adviseMapped, address, bytes, memoryPopulateRead));
    munmap(address, bytes);
    return isDone;
  };

  return {
    duplicate: (descriptor) => fcntl(descriptor, fcntlDuplicateCloseOnExec, 0),
    close: (descriptor) => close(descriptor),
    setCongestionControl: (socket, name) => setsockopt(socket, tcpLevel, tcpCongestion, Buffer.from(name), name.length),
    // The second call also covers a pool that has no room for the first.
    punch: async (file, position, lengthBytes) =>
      (await inPool(allocate, file, keepSize | punchHole, position, lengthBytes)) ||
      punch(file, position, lengthBytes) === 0,
    readCached,
    isOpenElsewhere: (file) => {
      // A write lease is granted only if no other descriptor has the file open.
      if (fcntl(file, fcntlSetSignal, harmlessSignal) < 0) return undefined;
      const answer = fcntl(file, fcntlSetLease, writeLease);
      if (answer === 0) fcntl(file, fcntlSetLease, noLease);
      return answer === 0 ? false : answer === -errorNumbers.EAGAIN ? true : undefined;
    },
    sendFile: (socket, file, position, lengthBytes) => {
      putLong(offset, 0, position);
      return sendfile(socket, file, offsetBytes, lengthBytes);
    },
    // Try the read last: on a miss it makes the kernel read the data in small pages.
    isInMemory: (file, position) =>
      (hasPage(file, position) || isResident(file, position)) &&
      readCached(file, byte, position) !== -errorNumbers.EAGAIN,
    send: (socket, bytes) => send(socket, bytes, bytes.length, sendFlags),
    setReceiveLowWater: (socket, bytes) => setNumber(socket, socketLevel, receiveLowWater, bytes),
    arrivals: (socket) => {
      infoLength.writeUInt32LE(info.length);
      if (getsockopt(socket, tcpLevel, tcpInfo, info, infoLength) < 0 || ioctl(socket, FIONREAD, option) < 0) {
        return undefined;
      }
      return {
        unreadBytes: optionView.getInt32(0, true),
        roundTripBytes: info.readUInt32LE(receiveSpaceAt),
        quietMs: info.readUInt32LE(lastReceivedAt),
      };
    },
    willNeed: async (file, position, lengthBytes) => {
      if (await populate(file, position, lengthBytes)) return;
      // The advice only starts the read, so wait for its last byte.
      fadvise(file, position, lengthBytes, adviceWillNeed);
      await new Promise((resolve) => fs.read(file, Buffer.alloc(1), 0, 1, position + lengthBytes - 1, resolve));
    },
    allocate: async (file, position, lengthBytes) =>
      void (await inPool(allocate, file, keepSize, position, lengthBytes)),
    writeOut: (file, position, lengthBytes, done) => {
      try {
        // Without flags the call does nothing, and fails only where a sandbox lacks it.
        if (syncRange(file, 0, 0, 0) === 0) syncRange.async(file, position, lengthBytes, writeAndWait, done);
        else setImmediate(done, null, 0);
      } catch {
        // `koffi` has as many calls as it allows.
        setImmediate(done, null, 0);
      }
    },
    useHugePages: (bytes) => void (hasHugePages && madvise(bytes, bytes.length, memoryHugePage)),
    discard: (bytes) => void madvise(bytes, bytes.length, memoryDontNeed),
  };
}
