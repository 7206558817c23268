/**
 * A decorator that makes an under store slow, broken, throttling or dishonest on purpose, and counts what was asked of
 * it. For the tests of workers and masters: `originBytes` is the numerator of the origin amplification.
 */

import { cancellation, HeadpondError, throwIfCancelled } from "../../base/errors.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import type { RemoveOptions, RenameOptions } from "../../under-store/conditions.ts";
import {
  type CallOptions,
  type ListEntry,
  type ListOptions,
  type ListPage,
  type ObjectInfo,
  type ReadOptions,
  type UnderStore,
  type UnderStoreTraits,
  type WriteOptions,
} from "../../under-store/under-store.ts";

export type UnderStoreOperation =
  Exclude<keyof UnderStore, "uri" | "traits" | "close" | "readWhole" | "staging"> | "publish" | "discard";

export type UnderStoreFault =
  /** Fails before anything is asked of the store. */
  | { readonly kind: "error"; readonly error: Error }
  | { readonly kind: "throttle"; readonly retryAfterMs: number }
  /** Waits, then continues as usual. */
  | { readonly kind: "delay"; readonly durationMs: number }
  /** Waits for something else to happen, then continues as usual. */
  | { readonly kind: "wait"; readonly until: Promise<void> }
  /** Never answers; ends when the signal fires. */
  | { readonly kind: "hang" }
  /** Takes effect, but the answer is lost. */
  | { readonly kind: "lost-answer" }
  /** `read` fails with `under-store` after that many bytes. */
  | { readonly kind: "truncate"; readonly afterBytes: number }
  /** `read` hands out only that many bytes and says it was all. */
  | { readonly kind: "short"; readonly afterBytes: number }
  /** `read` fails with `version-mismatch` after that many bytes. */
  | { readonly kind: "change"; readonly afterBytes: number }
  /** `read` flips one bit of the byte at this place of the range. */
  | { readonly kind: "flip"; readonly atByte: number }
  /** `head` and `list` report sizes that are wrong by this much. */
  | { readonly kind: "wrong-size"; readonly deltaBytes: number };

export type FaultRule = {
  readonly operation: UnderStoreOperation;
  /** Matches any key if absent. */
  readonly key?: string | RegExp;
  /** For reads: only those that start at this position. */
  readonly position?: number;
  /** Number of matching calls to skip first. */
  readonly skip?: number;
  /** Number of calls to affect after that; all if absent. */
  readonly times?: number;
  /** A function is called for each affected call. */
  readonly fault: UnderStoreFault | (() => UnderStoreFault);
};

type ActiveRule = { readonly rule: FaultRule; seen: number; readonly remove: () => void };

export class FaultyUnderStore implements UnderStore {
  readonly uri: string;
  readonly traits: UnderStoreTraits;
  /** Present only if the wrapped store has it. */
  readonly currentRoot?: NonNullable<UnderStore["currentRoot"]>;
  readonly confirm?: NonNullable<UnderStore["confirm"]>;
  /** Faults of `write` also apply to `stage`. */
  readonly staging: UnderStore["staging"];
  readonly #inner: UnderStore;
  readonly #clock: Clock;
  readonly #rules: ActiveRule[] = [];
  readonly #requests = new Map<UnderStoreOperation, number>();
  readonly #bytesByKey = new Map<string, number>();
  #originBytes = 0;
  #readsActive = 0;
  #readsActiveMax = 0;

  constructor({ inner, clock }: { readonly inner: UnderStore; readonly clock: Clock }) {
    this.#inner = inner;
    this.#clock = clock;
    this.uri = inner.uri;
    this.traits = inner.traits;
    const { staging } = inner;
    const harmed = async <T>(
      operation: UnderStoreOperation,
      key: string,
      signal: AbortSignal | undefined,
      call: () => Promise<T>,
    ): Promise<T> => {
      const fault = await this.#enter(operation, key, signal);
      const result = await call();
      this.#leave(fault);
      return result;
    };
    this.staging = staging && {
      begin: (key, options) => staging.begin(key, options),
      stage: (key, handle, options) => harmed("write", key, options.signal, () => staging.stage(key, handle, options)),
      ...(staging.stageCopy && { stageCopy: staging.stageCopy.bind(staging) }),
      publish: (key, handle, options) =>
        harmed("publish", key, options.signal, () => staging.publish(key, handle, options)),
      discard: (key, handle, options) =>
        harmed("discard", key, options?.signal, () => staging.discard(key, handle, options)),
    };
    const currentRoot = inner.currentRoot?.bind(inner);
    const confirm = inner.confirm?.bind(inner);
    if (currentRoot !== undefined) {
      this.currentRoot = async (signal) => {
        const fault = await this.#enter("currentRoot", "", signal);
        const root = await currentRoot(signal);
        this.#leave(fault);
        return root;
      };
    }
    if (confirm !== undefined) {
      this.confirm = async (key, etag, signal) => {
        const fault = await this.#enter("confirm", key, signal);
        const isThere = await confirm(key, etag, signal);
        this.#leave(fault);
        return isThere;
      };
    }
  }

  /** Adds a fault; the first rule that matches a call is applied. Returns a function that removes it. */
  inject(rule: FaultRule): () => void {
    const active: ActiveRule = {
      rule,
      seen: 0,
      remove: () => {
        const index = this.#rules.indexOf(active);
        if (index >= 0) this.#rules.splice(index, 1);
      },
    };
    this.#rules.push(active);
    return active.remove;
  }

  clearFaults(): void {
    this.#rules.length = 0;
  }

  /** Bytes that `read` handed out, of all keys or of one. */
  originBytes(key?: string): number {
    return key === undefined ? this.#originBytes : (this.#bytesByKey.get(key) ?? 0);
  }

  /** Calls made, harmed ones included. */
  requests(operation: UnderStoreOperation): number {
    return this.#requests.get(operation) ?? 0;
  }

  /** The most reads that ever ran at once. */
  get readsActiveMax(): number {
    return this.#readsActiveMax;
  }

  resetCounts(): void {
    this.#requests.clear();
    this.#bytesByKey.clear();
    this.#originBytes = 0;
    this.#readsActiveMax = this.#readsActive;
  }

  async list(directoryKey: string, options: ListOptions = {}): Promise<ListPage> {
    const fault = await this.#enter("list", directoryKey, options.signal);
    const page = await this.#inner.list(directoryKey, options);
    this.#leave(fault);
    return fault?.kind === "wrong-size" ? { ...page, entries: page.entries.map((e) => resized(e, fault)) } : page;
  }

  async head(key: string, options: CallOptions = {}): Promise<ListEntry | undefined> {
    const fault = await this.#enter("head", key, options.signal);
    const entry = await this.#inner.head(key, options);
    this.#leave(fault);
    return fault?.kind === "wrong-size" && entry !== undefined ? resized(entry, fault) : entry;
  }

  /** Each by a `read` of its own, which counts and may fail. */
  readWhole(
    files: readonly Pick<ObjectInfo, "key" | "sizeBytes" | "etag">[],
    signal?: AbortSignal,
  ): Promise<readonly (Uint8Array | undefined)[]> {
    return Promise.all(
      files.map(async ({ key, sizeBytes, etag }) => {
        const parts: Uint8Array[] = [];
        const onChunk = (chunk: Uint8Array): void => void parts.push(Uint8Array.from(chunk));
        try {
          await this.read(key, { position: 0, length: sizeBytes, etag, signal, onChunk });
        } catch {
          return undefined;
        }
        const bytes = Buffer.concat(parts);
        return bytes.length === sizeBytes ? bytes : undefined;
      }),
    );
  }

  async read(key: string, options: ReadOptions): Promise<void> {
    this.#readsActive++;
    this.#readsActiveMax = Math.max(this.#readsActiveMax, this.#readsActive);
    try {
      const fault = await this.#enter("read", key, options.signal, options.position);
      if (fault?.kind === "truncate" || fault?.kind === "short" || fault?.kind === "change") {
        await this.#readPart(key, options, fault);
      } else {
        let at = 0;
        await this.#inner.read(key, {
          ...options,
          onChunk: (chunk) => {
            const bytes = fault?.kind === "flip" ? flipped(chunk, fault.atByte - at) : chunk;
            at += chunk.length;
            this.#count(key, chunk.length);
            return options.onChunk(bytes);
          },
        });
      }
      this.#leave(fault);
    } finally {
      this.#readsActive--;
    }
  }

  async write(key: string, options: WriteOptions): Promise<ObjectInfo> {
    const fault = await this.#enter("write", key, options.signal);
    const info = await this.#inner.write(key, options);
    this.#leave(fault);
    return info;
  }

  async makeDirectory(key: string, options: CallOptions = {}): Promise<void> {
    const fault = await this.#enter("makeDirectory", key, options.signal);
    await this.#inner.makeDirectory(key, options);
    this.#leave(fault);
  }

  async remove(key: string, options: RemoveOptions = {}): Promise<void> {
    const fault = await this.#enter("remove", key, options.signal);
    await this.#inner.remove(key, options);
    this.#leave(fault);
  }

  async removeDirectory(key: string, options: CallOptions = {}): Promise<void> {
    const fault = await this.#enter("removeDirectory", key, options.signal);
    await this.#inner.removeDirectory(key, options);
    this.#leave(fault);
  }

  async rename(from: string, to: string, options: RenameOptions = {}): Promise<void> {
    const fault = await this.#enter("rename", from, options.signal);
    await this.#inner.rename(from, to, options);
    this.#leave(fault);
  }

  async close(): Promise<void> {
    await this.#inner.close();
  }

  async #enter(
    operation: UnderStoreOperation,
    key: string,
    signal?: AbortSignal,
    position?: number,
  ): Promise<UnderStoreFault | undefined> {
    this.#requests.set(operation, this.requests(operation) + 1);
    throwIfCancelled(signal);
    const fault = this.#take(operation, key, position);
    switch (fault?.kind) {
      case "error":
        throw fault.error;
      case "throttle":
        throw new HeadpondError("overloaded", `${this.uri} asks for fewer requests`, {
          details: { retryAfterMs: fault.retryAfterMs },
        });
      case "delay":
        await this.#clock.sleep(fault.durationMs, signal).catch((error: unknown) => {
          throwIfCancelled(signal);
          throw error;
        });
        return fault;
      case "wait":
        await untilAborted(fault.until, signal).catch((error: unknown) => {
          throwIfCancelled(signal);
          throw error;
        });
        return fault;
      case "hang":
        return new Promise((_, reject) =>
          signal?.addEventListener("abort", () => reject(cancellation(signal)), { once: true }),
        );
      default:
        return fault;
    }
  }

  #leave(fault: UnderStoreFault | undefined): void {
    if (fault?.kind === "lost-answer") {
      throw new HeadpondError("under-store", `${this.uri}: the answer was lost`, { outcome: "unknown" });
    }
  }

  #take(operation: UnderStoreOperation, key: string, position?: number): UnderStoreFault | undefined {
    for (const active of [...this.#rules]) {
      const { rule } = active;
      const isOfKey = rule.key instanceof RegExp ? rule.key.test(key) : (rule.key ?? key) === key;
      if (rule.operation !== operation || !isOfKey) continue;
      if (rule.position !== undefined && rule.position !== position) continue;
      active.seen++;
      const turn = active.seen - (rule.skip ?? 0);
      if (turn <= 0) continue;
      if (rule.times !== undefined && turn >= rule.times) active.remove();
      return typeof rule.fault === "function" ? rule.fault() : rule.fault;
    }
    return undefined;
  }

  /** Reads the first bytes of the range only, then ends as the fault says. */
  async #readPart(
    key: string,
    options: ReadOptions,
    fault: Extract<UnderStoreFault, { readonly afterBytes: number }>,
  ): Promise<void> {
    const length = Math.min(fault.afterBytes, options.length);
    if (length > 0) {
      await this.#inner.read(key, {
        ...options,
        length,
        onChunk: (chunk) => {
          this.#count(key, chunk.length);
          return options.onChunk(chunk);
        },
      });
    }
    if (fault.kind === "short" || length === options.length) return;
    const at = `${key} in ${this.uri}, after ${length} of ${options.length} bytes`;
    if (fault.kind === "truncate") throw new HeadpondError("under-store", `the body broke off: ${at}`);
    throw new HeadpondError("version-mismatch", `the content changed: ${at}`);
  }

  #count(key: string, bytes: number): void {
    this.#originBytes += bytes;
    this.#bytesByKey.set(key, (this.#bytesByKey.get(key) ?? 0) + bytes);
  }
}

function resized(entry: ListEntry, fault: Extract<UnderStoreFault, { readonly kind: "wrong-size" }>): ListEntry {
  if (entry.kind === "directory") return entry;
  return { kind: "file", info: { ...entry.info, sizeBytes: Math.max(0, entry.info.sizeBytes + fault.deltaBytes) } };
}

function flipped(chunk: Uint8Array, atByte: number): Uint8Array {
  if (atByte < 0 || atByte >= chunk.length) return chunk;
  const copy = Uint8Array.from(chunk);
  copy[atByte] = (copy[atByte] as number) ^ 1;
  return copy;
}
