/**
 * Tracks refused writes to the store. A full store affects all masters, whereas a denied write may succeed on another.
 */

import type { HeadpondError } from "../../base/errors.ts";
import type { Clock } from "../../io/clock.ts";
import { asRefusal } from "./writer.ts";

export type WriteRefusalsOptions = {
  readonly clock: Clock;
  readonly limits: {
    /** Retry delay after a refusal. */
    readonly noSpaceRetryMs: number;
    /** How long a primary tolerates denied writes, and how long a full store is reported. */
    readonly storeTimeoutMs: number;
  };
};

export class WriteRefusals {
  readonly #options: WriteRefusalsOptions;
  #refused: { readonly error: HeadpondError; readonly untilMs: number } | undefined;
  #deniedAtMs: number | undefined;
  #full: { readonly message: string; readonly atMs: number } | undefined;

  constructor(options: WriteRefusalsOptions) {
    this.#options = options;
  }

  /** Why nothing is to be tried now. */
  get refusal(): HeadpondError | undefined {
    if (this.#refused === undefined || this.#options.clock.monotonicMs() >= this.#refused.untilMs) return undefined;
    return asRefusal(this.#refused.error);
  }

  /** The error message, if the store was recently found full. */
  get noSpace(): string | undefined {
    const { clock, limits } = this.#options;
    if (this.#full === undefined || clock.monotonicMs() - this.#full.atMs >= limits.storeTimeoutMs) return undefined;
    return `nothing can be changed: ${this.#full.message}`;
  }

  /** Records that a create has found the store full. */
  foundFull({ message }: HeadpondError): void {
    this.#full = { message, atMs: this.#options.clock.monotonicMs() };
  }

  /** Called when a write has succeeded, or another master is now the writer. */
  clear(): void {
    this.#refused = undefined;
    this.#deniedAtMs = undefined;
    this.#full = undefined;
  }

  /** Something was not written. Whether another master should try. */
  refused(error: HeadpondError): boolean {
    const { clock, limits } = this.#options;
    const nowMs = clock.monotonicMs();
    this.#refused = { error, untilMs: nowMs + limits.noSpaceRetryMs };
    if (error.code === "no-space") this.foundFull(error);
    if (error.code !== "denied") return false;
    this.#deniedAtMs ??= nowMs;
    return nowMs - this.#deniedAtMs >= limits.storeTimeoutMs;
  }
}
