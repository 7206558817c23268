/**
 * Limits the calls to file systems that may hang, such as NFS. Each call occupies a thread of the process's one pool
 * until it returns, and cannot be cancelled. Without a limit, a hanging store would take all threads, and stop the
 * journal and the cache too.
 */

import { HeadpondError } from "../../base/errors.ts";
import { getOrCreate } from "../../base/maps.ts";
import type { Disk } from "./disk.ts";

export const foreignCallLimits = {
  /** Concurrent calls to one `file://` store. The I/O threads together make as many reads again. */
  storeCallsMax: 16,
  /** All stores together may make this many times the calls of one. */
  storesMax: 2,
  /** Calls that wait for one store. Further ones fail. */
  waitingMax: 50_000,
} as const;

type Store = { runningCount: number; readonly waiting: (() => void)[] };

export class ForeignCalls {
  readonly #storeCallsMax: number;
  /** Those with calls, by directory. */
  readonly #stores = new Map<string, Store>();
  #runningCount = 0;

  constructor(storeCallsMax: number) {
    this.#storeCallsMax = storeCallsMax;
  }

  /** Makes the call now, or when earlier ones have returned. */
  run<T>(directory: string, call: () => Promise<T>): Promise<T> {
    const store = getOrCreate(this.#stores, directory, () => ({ runningCount: 0, waiting: [] }));
    if (this.#hasRoom(store)) return this.#start(store, call);
    if (store.waiting.length >= foreignCallLimits.waitingMax) {
      return Promise.reject(new HeadpondError("under-store", `the file system of ${directory} does not respond`));
    }
    return new Promise((resolve) => store.waiting.push(() => resolve(this.#start(store, call))));
  }

  #hasRoom({ runningCount }: Store): boolean {
    return runningCount < this.#storeCallsMax && this.#runningCount < foreignCallLimits.storesMax * this.#storeCallsMax;
  }

  /** `call` must not throw synchronously. */
  #start<T>(store: Store, call: () => Promise<T>): Promise<T> {
    store.runningCount++;
    this.#runningCount++;
    const end = (): void => {
      store.runningCount--;
      this.#runningCount--;
      // The least busy store goes first.
      for (const [directory, next] of [...this.#stores].sort(([, a], [, b]) => a.runningCount - b.runningCount)) {
        if (this.#hasRoom(next)) next.waiting.shift()?.();
        if (next.runningCount + next.waiting.length === 0) this.#stores.delete(directory);
      }
    };
    const result = call();
    result.then(end, end);
    return result;
  }
}

const callsOfDisks = new WeakMap<Disk, ForeignCalls>();
/** Methods of `Disk` and `DiskFile` that do not use the pool. */
const synchronous = new Set<string | symbol>(["makeReader", "readSync", "writeSync", "statSync", "punch"]);

/** `disk` for a store in `directory`: its calls, and those of the files that it opens, count against the limits. */
export function foreignDisk(disk: Disk, directory: string): Disk {
  const calls = getOrCreate(callsOfDisks, disk, () => new ForeignCalls(foreignCallLimits.storeCallsMax));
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
