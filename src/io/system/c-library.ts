/** Loads the C library through the optional package `koffi`, and binds the functions that several modules use. */

type Koffi = typeof import("koffi").default;

/** Returns the function's result, or the negated errno where that is -1. */
export type Call = (...values: readonly unknown[]) => number;

export type CLibrary = ReturnType<typeof open>;

/** FALLOC_FL_KEEP_SIZE. */
export const keepSize = 1;
export const punchHole = 2;
/** RWF_NOWAIT. */
const readNoWait = 8;

let opened: Promise<CLibrary> | undefined;

/**
 * Returns a function that runs `bind` once per thread. It resolves with undefined unless on Linux x64 or arm64, if
 * `koffi` is not installed or built for another platform, or if the C library lacks a function.
 */
export function lazyBinding<T>(bind: (library: CLibrary) => T): () => Promise<T | undefined> {
  let bound: Promise<T | undefined> | undefined;
  const load = async (): Promise<T | undefined> => {
    if (process.platform !== "linux" || !["x64", "arm64"].includes(process.arch)) return undefined;
    opened ??= import("koffi").then(({ default: koffi }) => open(koffi));
    return bind(await opened);
  };
  return () => (bound ??= load().catch(() => undefined));
}

function open(koffi: Koffi) {
  const library = koffi.load(null);
  /** The function as `koffi` gives it: it leaves errno alone, and can run in the thread pool. */
  const raw = (prototype: string) => library.func(prototype);
  const call = (prototype: string): Call => {
    const bound = raw(prototype) as unknown as Call;
    return (...values) => {
      const result = bound(...values);
      return result === -1 ? -koffi.errno() : result;
    };
  };
  const fallocate = call("int fallocate(int, int, int64_t, int64_t)");
  koffi.struct("headpond_iovec", { base: "void *", length: "size_t" });
  const preadv2 = call("int64_t preadv2(int, headpond_iovec *, int, int64_t, int)");
  return {
    koffi,
    raw,
    call,
    pageBytes: call("int getpagesize()")(),
    fcntl: call("int fcntl(int, int, int)"),
    ioctl: call("int ioctl(int, unsigned long, void *)"),
    // Mapping addresses are passed as numbers, since no Buffer backs them.
    mmap: call("int64_t mmap(int64_t, size_t, int, int, int, int64_t)"),
    munmap: call("int munmap(int64_t, size_t)"),
    punch: (file: number, position: number, lengthBytes: number): number =>
      fallocate(file, keepSize | punchHole, position, lengthBytes),
    /** Reads only what is in the page cache. */
    readCached: (file: number, base: Uint8Array, position: number): number =>
      preadv2(file, { base, length: base.length }, 1, position, readNoWait),
  };
}
