/**
 * Egress recorded since this master started, for Prometheus. The number of series is bounded, regardless of the number
 * of mounts and regions.
 */

import { type EgressRow, otherSubjects } from "../../base/egress/egress.ts";

export const totalsMax = 200;

type Labels = { readonly mount: string; readonly from: string; readonly to: string; readonly way: string };
/** `saved…`: by compression and deltas. */
export type EgressTotal = {
  readonly labels: Labels;
  bytes: number;
  microDollars: number;
  savedBytes: number;
  savedMicroDollars: number;
};

export class EgressTotals {
  readonly #totals = new Map<string, EgressTotal>();

  add(rows: readonly EgressRow[]): void {
    for (const { mount, from, to, way, bytes, microDollars, encodingSavedBytes, encodingSavedMicroDollars } of rows) {
      const total = this.#totalOf({ mount, from, to, way });
      total.bytes += bytes;
      total.microDollars += microDollars;
      total.savedBytes += encodingSavedBytes ?? 0;
      total.savedMicroDollars += encodingSavedMicroDollars ?? 0;
    }
  }

  all(): readonly EgressTotal[] {
    return [...this.#totals.values()];
  }

  #totalOf(labels: Labels): EgressTotal {
    const known = this.#totals.get(JSON.stringify(labels));
    if (known !== undefined) return known;
    const isFull = this.#totals.size >= totalsMax;
    const shown = isFull ? { ...labels, mount: otherSubjects, from: otherSubjects, to: otherSubjects } : labels;
    const key = JSON.stringify(shown);
    const total = this.#totals.get(key) ?? {
      labels: shown,
      bytes: 0,
      microDollars: 0,
      savedBytes: 0,
      savedMicroDollars: 0,
    };
    this.#totals.set(key, total);
    return total;
  }
}
