/**
 * Limits the calls to file systems that may hang, such as NFS. Each call occupies a thread of the process's one pool
 * until it returns, and cannot be cancelled. Without a limit, a hanging store would take all threads, and stop the
 * journal and the cache too.
 */

import { HeadpondError } from "../../base/errors.ts";
import { Slots } from "../../base/slots.ts";
import type { Disk } from "./disk.ts";

export const foreignCallLimits = {
  /** Concurrent calls to one `file://` store. The I/O threads together make as many reads again. */
  storeCallsMax: 16,
  /** All stores together may make this many times the calls of one. Beyond that, each store makes one call at a time. */
  storesMax: 2,
  /** Threads of the pool that the main thread's calls may take, and as many again those of the I/O threads. */
  callsMax: 96,
  /** Calls that wait for one store. Further ones fail. */
  waitingMax: 50_000,
} as const;

export class ForeignCalls {
  readonly #slots: Slots;

  /** `threadCount`: the threads that have an instance each, and divide the limits among them. */
  constructor(threadCount = 1) {
    const { storeCallsMax, storesMax, callsMax, waitingMax } = foreignCallLimits;
    const storeMax = Math.max(1, Math.floor(storeCallsMax / threadCount));
    const limit = storesMax * storeMax;
    const reserve = { perStore: 1, total: Math.floor(callsMax / threadCount) - limit };
    this.#slots = new Slots({ name: "calls", limit, storeMax, reserve, waitersMax: waitingMax });
  }

  /** Makes the call now, or when earlier ones have returned. */
  async run<T>(directory: string, call: () => Promise<T>): Promise<T> {
    const request = { store: directory };
    const release =
      this.#slots.tryTake(request) ??
      (await this.#slots.take(request).catch((cause: unknown) => {
        throw new HeadpondError("under-store", `the file system of ${directory} does not respond`, { cause });
      }));
    try {
      return await call();
    } finally {
      release();
    }
  }
}

const callsOfDisks = new WeakMap<Disk, ForeignCalls>();
/** Methods of `Disk` and `DiskFile` that do not use the pool. */
const synchronous = new Set<string | symbol>(["makeReader", "readSync", "writeSync", "statSync"]);

/** `disk` for a store in `directory`: its calls, and those of the files that it opens, count against the limits. */
export function foreignDisk(disk: Disk, directory: string): Disk {
  const calls = callsOfDisks.getOrInsertComputed(disk, () => new ForeignCalls());
  const limited = <T extends object>(inner: T): T =>
    new Proxy(inner, {
      get(_, name) {
        const member: unknown = Reflect.get(inner, name);
        if (typeof member !== "function") return member;
        if (synchronous.has(name)) return member.bind(inner) as unknown;
        return (...args: readonly unknown[]) => {
          const result = calls.run(directory, async () => (await member.apply(inner, args)) as object);
          return name === "open" ? result.then(limited) : result;
        };
      },
    });
  return limited(disk);
}
