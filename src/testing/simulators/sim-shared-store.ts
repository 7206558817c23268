/**
 * Shared storage as one simulated process sees it. Requests and responses take time, get lost, or arrive twice or very
 * late, and a dead process's create still lands. The stored objects outlive all processes
 * (memory/memory-shared-store.ts).
 */

import { HeadpondError } from "../../base/errors.ts";
import type { Disk } from "../../io/disk/disk.ts";
import type { SharedObject, SharedStore } from "../../journal/stores/shared-store.ts";
import type { MemorySharedStore } from "../memory/memory-shared-store.ts";
import type { SimProcess } from "./sim-world.ts";

/** The store's faults, for all machines or for one. Probabilities are per call. */
export class StoreTroubles {
  /** Maximum one-way delay. */
  delayMs = 2;
  /** The request is lost, without effect or error. */
  lostRequest = 0;
  lostAnswer = 0;
  /** A request stays in flight for seconds before it takes effect. */
  lateRequest = 0;
  /** "exists" of a create that has just succeeded. */
  existsAfterSuccess = 0;
  /** A listing omits some existing objects. */
  staleListing = 0;
  /** Until then nothing gets through. */
  downUntilMs = 0;
  fullUntilMs = 0;
  /** Every create first waits this long. */
  slowMs = 0;
}

export type SimSharedStoreOptions = {
  readonly store: MemorySharedStore;
  readonly process: SimProcess;
  readonly disk: Disk;
  /** For all masters, and for this one. */
  readonly troubles: readonly StoreTroubles[];
  readonly parallelCalls: number;
  /** The class that the caller knows: that of the product, or of a copy of it. */
  readonly errors?: typeof HeadpondError;
};

/** A call without a response after this long has failed. */
const callTimeoutMs = 250;
const lateMs = 4000;

export class SimSharedStore implements SharedStore {
  readonly uri = "simulated:";
  readonly parallelCalls: number;
  readonly #options: SimSharedStoreOptions;
  readonly #errors: typeof HeadpondError;

  constructor(options: SimSharedStoreOptions) {
    this.#options = options;
    this.parallelCalls = options.parallelCalls;
    this.#errors = options.errors ?? HeadpondError;
  }

  create(name: string, bytes: Uint8Array, signal?: AbortSignal): Promise<"created" | "exists"> {
    const copy = Buffer.from(bytes);
    const slowMs = this.#worst("slowMs");
    if (slowMs > 0) return this.#options.process.clock.sleep(slowMs).then(() => this.#create(name, copy, signal));
    return this.#create(name, copy, signal);
  }

  async read(name: string, signal?: AbortSignal): Promise<Uint8Array | undefined> {
    return this.#call(name, signal, () => {
      const found = this.#options.store.objects.get(name);
      return found === undefined ? undefined : Buffer.from(found);
    });
  }

  async list(prefix: string, after: string, limit: number, signal?: AbortSignal): Promise<readonly SharedObject[]> {
    const { store, process } = this.#options;
    const { random } = process.world;
    const isStale = random.chance(this.#worst("staleListing"));
    return this.#call(prefix, signal, () =>
      store
        .names(prefix)
        .filter((name) => name > after && !name.slice(prefix.length).includes("/"))
        .filter(() => !isStale || random.chance(0.7))
        .slice(0, limit)
        .map((name) => ({ name, sizeBytes: store.objects.get(name)?.length ?? 0 })),
    );
  }

  async remove(name: string, signal?: AbortSignal): Promise<void> {
    await this.#call(name, signal, () => this.#options.store.objects.delete(name));
  }

  async upload(name: string, path: string, signal?: AbortSignal): Promise<"created" | "exists"> {
    const { disk } = this.#options;
    const { sizeBytes } = await disk.stat(path);
    const bytes = Buffer.alloc(sizeBytes);
    const file = await disk.open(path, "read");
    try {
      await file.read(bytes, 0);
    } finally {
      await file.close();
    }
    return this.#create(name, bytes, signal);
  }

  async download(name: string, path: string, signal?: AbortSignal): Promise<{ readonly bytes: number } | undefined> {
    const { disk, store } = this.#options;
    const found = await this.#call(name, signal, () => store.objects.get(name));
    if (found === undefined) return undefined;
    const file = await disk.open(path, "create");
    try {
      await file.write(found, 0);
      await file.datasync();
    } finally {
      await file.close();
    }
    return { bytes: found.length };
  }

  async close(): Promise<void> {}

  #create(name: string, bytes: Buffer, signal: AbortSignal | undefined): Promise<"created" | "exists"> {
    const { store, process } = this.#options;
    const { world } = process;
    const isDoubtful = world.random.chance(this.#worst("existsAfterSuccess"));
    return this.#call(name, signal, () => {
      if (this.#worst("fullUntilMs") > world.nowMs) throw new this.#errors("no-space", `${name}: the store is full`);
      const answer = store.create(name, bytes);
      return isDoubtful ? "exists" : answer;
    });
  }

  /** A call takes effect once, even if its process dies before the response. */
  #call<T>(name: string, signal: AbortSignal | undefined, effect: () => T): Promise<T> {
    const { process } = this.#options;
    const { world } = process;
    const { random } = world;
    return new Promise((resolve, reject) => {
      if (!process.isAlive) return;
      const unanswered = (): HeadpondError =>
        new this.#errors("unavailable", `${name}: no answer`, { outcome: "unknown" });
      if (signal?.aborted === true) {
        reject(new this.#errors("cancelled", `${name}: cancelled`));
        return;
      }
      let isOver = false;
      const end = (settle: () => void): void => {
        if (isOver) return;
        isOver = true;
        signal?.removeEventListener("abort", onAbort);
        settle();
      };
      const onAbort = (): void =>
        end(() => reject(new this.#errors("cancelled", `${name}: cancelled`, { outcome: "unknown" })));
      signal?.addEventListener("abort", onAbort);
      process.after(callTimeoutMs, () => end(() => reject(unanswered())), true);
      const isDown = this.#worst("downUntilMs") > world.nowMs;
      if (isDown || random.chance(this.#worst("lostRequest"))) return;
      const delayMs = this.#worst("delayMs");
      const isLate = random.chance(this.#worst("lateRequest"));
      const answerIsLost = random.chance(this.#worst("lostAnswer"));
      const goMs = random.float() * (isLate ? lateMs : delayMs);
      world.events.after(goMs, () => {
        let result: T;
        try {
          result = effect();
        } catch (error) {
          process.after(random.float() * delayMs, () => end(() => reject(error as HeadpondError)));
          return;
        }
        if (!answerIsLost) process.after(random.float() * delayMs, () => end(() => resolve(result)));
      });
    });
  }

  #worst(what: keyof StoreTroubles): number {
    return Math.max(...this.#options.troubles.map((troubles) => troubles[what]));
  }
}
