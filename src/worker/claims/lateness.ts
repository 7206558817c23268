/** A decaying estimate of how late reports arrive from starved machines or over saturated links; pure. */

const halvesMs = 5000;

export class ClaimLateness {
  #lateMs = 0;
  #sinceMs = 0;

  note(lateMs: number, nowMs: number): void {
    if (lateMs <= this.at(nowMs)) return;
    this.#lateMs = lateMs;
    this.#sinceMs = nowMs;
  }

  at(nowMs: number): number {
    return this.#lateMs === 0 ? 0 : this.#lateMs * 0.5 ** ((nowMs - this.#sinceMs) / halvesMs);
  }
}
