/**
 * Creates and reads one cluster's objects in the shared store. After an ambiguous create it reads the object back to
 * learn which master wrote it. Transient failures are retried with backoff until the signal fires.
 */

import { exponentialMs } from "../../base/backoff.ts";
import { HeadpondError, isHeadpondError, toHeadpondError } from "../../base/errors.ts";
import type { ClusterId } from "../../base/ids.ts";
import type { Random } from "../../base/random.ts";
import type { Clock } from "../../io/clock.ts";
import type { Entry } from "../journal.ts";
import type { SharedStore } from "../stores/shared-store.ts";
import { decodeObject, encodeObject, type ObjectKind, type SharedObjectContent } from "./object.ts";

export type RetryLimits = {
  /** First retry delay; it doubles with each attempt. */
  readonly retryMinMs: number;
  readonly retryMaxMs: number;
};

export const defaultRetryLimits: RetryLimits = { retryMinMs: 10, retryMaxMs: 1000 };

export type SharedObjectsOptions = {
  readonly store: SharedStore;
  readonly clusterId: ClusterId;
  readonly clock: Clock;
  readonly random: Random;
  readonly limits: RetryLimits;
  /** A call failed and is repeated; once it works again, `undefined`. */
  readonly onStoreError: (error: HeadpondError | undefined) => void;
};

/** Whether the name now has the object that was to be created, or another master's. */
export type Created = { readonly own: true } | { readonly own: false; readonly found: SharedObjectContent };

export class SharedObjects {
  readonly store: SharedStore;
  readonly clusterId: ClusterId;
  readonly #options: SharedObjectsOptions;
  #isFailing = false;

  constructor(options: SharedObjectsOptions) {
    this.#options = options;
    this.store = options.store;
    this.clusterId = options.clusterId;
  }

  encode(
    kind: ObjectKind,
    name: string,
    mark: string,
    fields: Readonly<Record<string, string | number | boolean>>,
    entries?: readonly Entry[],
  ): Buffer {
    return encodeObject(kind, { cluster: this.clusterId, name, mark, ...fields }, entries);
  }

  decode(name: string, bytes: Uint8Array): SharedObjectContent {
    return decodeObject(name, bytes, this.clusterId);
  }

  /** One attempt. Throws what the store throws, and `corrupt`. */
  async readOnce(name: string, signal: AbortSignal): Promise<SharedObjectContent | undefined> {
    const bytes = await this.store.read(name, signal);
    return bytes === undefined ? undefined : this.decode(name, bytes);
  }

  /** Until it is known. Throws `corrupt`, `cancelled`. */
  read(name: string, signal: AbortSignal): Promise<SharedObjectContent | undefined> {
    return this.repeat(() => this.readOnce(name, signal), signal);
  }

  /**
   * Retries until the object's writer is known. Throws `denied`, `corrupt`, `cancelled` (outcome unknown), or
   * `no-space` if no attempt wrote anything and the caller does not wait for space.
   */
  async create(
    name: string,
    bytes: Uint8Array,
    mark: string,
    signal: AbortSignal,
    options: { readonly waitsForSpace: boolean } = { waitsForSpace: true },
  ): Promise<Created> {
    let isUnknown = false;
    return this.repeat(async () => {
      let answer: "created" | "exists";
      try {
        answer = await this.store.create(name, bytes, signal);
      } catch (error) {
        const isRefused = isHeadpondError(error, "no-space", "denied") && error.outcome === "none";
        const mayWait = options.waitsForSpace && isHeadpondError(error, "no-space");
        if (isRefused && !isUnknown && !mayWait) throw error;
        if (!isRefused) isUnknown = true;
        if (signal.aborted) throw error;
        const found = await this.readOnce(name, signal);
        if (found !== undefined) return outcomeOfMark(found, mark);
        throw new HeadpondError("unavailable", `${name}: ${toHeadpondError(error).message}`, { cause: error });
      }
      if (answer === "created") return { own: true };
      // It may be this very attempt's object, so a later refusal no longer proves that nothing was written.
      isUnknown = true;
      const found = await this.readOnce(name, signal);
      if (found !== undefined) return outcomeOfMark(found, mark);
      // The object was removed meanwhile, so the next attempt decides.
      throw new HeadpondError("unavailable", `the store reports that ${name} exists, but it cannot be read`);
    }, signal);
  }

  /** Retries transient failures. */
  async repeat<T>(attempt: () => Promise<T>, signal: AbortSignal): Promise<T> {
    const { clock, random } = this.#options;
    const { retryMinMs, retryMaxMs } = this.#options.limits;
    for (let failures = 0; ; failures++) {
      signal.throwIfAborted();
      try {
        const result = await attempt();
        this.#failing(undefined);
        return result;
      } catch (cause) {
        const error = toHeadpondError(cause);
        if (signal.aborted || !error.retryable || error.code === "no-space") throw error;
        this.#failing(error);
      }
      await clock.sleep(exponentialMs(failures, retryMinMs, retryMaxMs) * (0.5 + random.float()), signal);
    }
  }

  #failing(error: HeadpondError | undefined): void {
    if (error === undefined && !this.#isFailing) return;
    this.#isFailing = error !== undefined;
    this.#options.onStoreError(error);
  }
}

function outcomeOfMark(found: SharedObjectContent, mark: string): Created {
  return found.head.mark === mark ? { own: true } : { own: false, found };
}
