/** Admits reads from an under store or another region: first to the egress budgets, then to the meter. */

import type { PriceLocation } from "../../base/egress/prices.ts";
import type { Allowances, Entry } from "./allowances.ts";
import type { EgressMeter, Movement } from "./meter.ts";

export type EgressDependencies = {
  readonly egress: Pick<EgressMeter, "begin" | "moved">;
  readonly allowances: Pick<Allowances, "enter">;
};

type Read = Pick<Entry, "file" | "from" | "priority" | "signal"> &
  Pick<Movement, "store"> & {
    /** What it has yet to receive. */
    readonly bytes: () => number;
    /** For a read whose bytes are counted elsewhere, under this identity. */
    readonly read?: object;
  };

/** Rejects if a budget forbids the read, or the meter's disk hangs. */
export async function admitRead(dependencies: EgressDependencies, read: Read): Promise<ReadAdmission> {
  using stack = new DisposableStack();
  const admission = stack.use(new ReadAdmission(dependencies, read));
  await admission.reserve();
  await admission.announce();
  stack.move();
  return admission;
}

/** The steps of `admitRead`, for a read that waits for something between them. */
export class ReadAdmission implements Disposable {
  readonly #deps: EgressDependencies;
  readonly #read: Read;
  #link: { readonly from: PriceLocation; readonly leave: (() => void) | undefined } | undefined;
  #endCount: (() => void) | undefined;
  #hasEnded = false;

  constructor(dependencies: EgressDependencies, read: Read) {
    this.#deps = dependencies;
    this.#read = read;
  }

  get isAnnounced(): boolean {
    return this.#endCount !== undefined;
  }

  /** Reserves the rest of the read in the budgets. A further call moves the reservation to a relay's link, or back. */
  async reserve(from = this.#read.from): Promise<void> {
    if (this.#link?.from === from) return;
    const { file, bytes, read = this, priority, signal } = this.#read;
    this.#leave();
    const leave = await this.#deps.allowances.enter({ file, from, bytes: bytes(), read, priority, signal });
    // An attempt that was abandoned may have entered meanwhile.
    this.#leave();
    this.#link = { from, leave };
    if (this.#hasEnded) this.#leave();
  }

  async announce(): Promise<void> {
    const { file, from, store, bytes, read = this } = this.#read;
    this.#endCount?.();
    this.#endCount = await this.#deps.egress.begin({ file, from, store, bytes: bytes(), read });
    if (this.#hasEnded) this.#endCount();
  }

  moved(bytes: number): void {
    const { file, from, store, read = this } = this.#read;
    this.#deps.egress.moved({ file, from, store, bytes, read });
  }

  [Symbol.dispose](): void {
    this.#hasEnded = true;
    this.#endCount?.();
    this.#leave();
  }

  #leave(): void {
    this.#link?.leave?.();
    this.#link = undefined;
  }
}
