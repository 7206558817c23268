/** The one definition of "clearly slower", for handovers in both journals and for `doctor`. */

/** Group commit alone can make one of two equal disks take twice as long for an entry. */
const ratio = 3;

/** `marginMs`: a difference that is too small to act on, whatever the ratio. */
export function isClearlySlower(durationMs: number, otherMs: number, marginMs: number): boolean {
  return durationMs >= ratio * otherMs && durationMs - otherMs >= marginMs;
}
