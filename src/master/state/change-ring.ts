/**
 * Ring buffer of recent namespace changes, for watchers that resume. Few changes are ever read, so numbers are stored
 * in typed arrays, and events are built on demand. As objects they were a fifth of what the garbage collector had to
 * copy during file creation.
 */

import type { InodeId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { ChangeEvent } from "../../rpc/master/namespace-reads.ts";

export class ChangeRing {
  readonly #keptMax: number;
  readonly #indexes: Float64Array;
  readonly #times: Float64Array;
  /** 0 means no inode. */
  readonly #inodeIds: Float64Array;
  readonly #kinds: string[] = [];
  readonly #paths: Path[] = [];
  readonly #toPaths: (Path | undefined)[] = [];
  #next = 0;

  constructor(keptMax: number) {
    this.#keptMax = keptMax;
    this.#indexes = new Float64Array(keptMax);
    this.#times = new Float64Array(keptMax);
    this.#inodeIds = new Float64Array(keptMax);
  }

  /** Returns the index of the evicted change, or 0. */
  push(index: number, timeMs: number, kind: string, path: Path, to: Path | undefined, inodeId: number): number {
    const at = this.#next;
    this.#next = at + 1 === this.#keptMax ? 0 : at + 1;
    const gone = this.#indexes[at] as number;
    this.#indexes[at] = index;
    this.#times[at] = timeMs;
    this.#inodeIds[at] = inodeId;
    this.#kinds[at] = kind;
    this.#paths[at] = path;
    this.#toPaths[at] = to;
    return gone;
  }

  /** Visits the changes from `fromIndex` on, newest first. */
  forEachSince(fromIndex: number, visit: (path: Path, kind: string, index: number) => void): void {
    for (let back = 1; back <= this.#paths.length; back++) {
      const at = (this.#next - back + this.#keptMax) % this.#keptMax;
      const index = this.#indexes[at] as number;
      if (index < fromIndex) return;
      visit(this.#paths[at] as Path, this.#kinds[at] as string, index);
    }
  }

  /** The changes from `fromIndex` on, in order. */
  since(fromIndex: number): ChangeEvent[] {
    const events: ChangeEvent[] = [];
    for (let at = 0; at < this.#paths.length; at++) {
      if ((this.#indexes[at] as number) >= fromIndex) events.push(this.#eventAt(at));
    }
    return events.sort((a, b) => a.index - b.index);
  }

  newest(): ChangeEvent {
    return this.#eventAt((this.#next - 1 + this.#keptMax) % this.#keptMax);
  }

  #eventAt(at: number): ChangeEvent {
    const index = this.#indexes[at] as number;
    const timeMs = this.#times[at] as number;
    const event: ChangeEvent = { index, timeMs, kind: this.#kinds[at] as string, path: this.#paths[at] as Path };
    const to = this.#toPaths[at];
    const inodeId = this.#inodeIds[at] as number;
    if (to !== undefined) event.to = to;
    if (inodeId !== 0) event.inodeId = inodeId as InodeId;
    return event;
  }
}
