/**
 * Ring buffer of recent namespace changes, for watchers that resume. Few changes are ever read, so numbers are stored
 * in typed arrays, new files' paths as bytes, and events are built on demand. As objects they were a fifth of what the
 * garbage collector had to copy during file creation.
 */

import type { InodeId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { ChangeEvent } from "../../rpc/master/namespace-reads.ts";

const firstTextBytes = 64 * 1024;

export class ChangeRing {
  readonly #keptMax: number;
  readonly #indexes: Float64Array;
  readonly #times: Float64Array;
  /** 0 means no inode. */
  readonly #inodeIds: Float64Array;
  readonly #kinds: string[] = [];
  /** Undefined while the path is only in `#text`. */
  readonly #paths: (Path | undefined)[] = [];
  readonly #toPaths: (Path | undefined)[] = [];
  /** A second ring of concatenated ASCII paths. Positions only grow. */
  #text = Buffer.allocUnsafeSlow(firstTextBytes);
  #textEnd = 0;
  /** Start of each path; it ends where the next one starts. */
  readonly #textStarts: Float64Array;
  #next = 0;

  constructor(keptMax: number) {
    this.#keptMax = keptMax;
    this.#indexes = new Float64Array(keptMax);
    this.#times = new Float64Array(keptMax);
    this.#inodeIds = new Float64Array(keptMax);
    this.#textStarts = new Float64Array(keptMax);
  }

  /** Returns the index of the evicted change, or 0. */
  push(
    index: number,
    timeMs: number,
    kind: string,
    path: Path | undefined,
    to: Path | undefined,
    inodeId: number,
  ): number {
    const at = this.#next;
    this.#next = at + 1 === this.#keptMax ? 0 : at + 1;
    const gone = this.#indexes[at] as number;
    this.#indexes[at] = index;
    this.#times[at] = timeMs;
    this.#inodeIds[at] = inodeId;
    this.#kinds[at] = kind;
    this.#paths[at] = path;
    this.#toPaths[at] = to;
    this.#textStarts[at] = this.#textEnd;
    return gone;
  }

  /** Like `push`, for an ASCII path in `bytes[from, end)`. */
  pushAscii(
    index: number,
    timeMs: number,
    kind: string,
    inodeId: number,
    bytes: Uint8Array,
    from: number,
    end: number,
  ): number {
    const gone = this.push(index, timeMs, kind, undefined, undefined, inodeId);
    const oldest = this.#indexes[this.#next] === 0 ? 0 : (this.#textStarts[this.#next] as number);
    while (this.#textEnd + end - from - oldest > this.#text.length) this.#growText(oldest);
    const text = this.#text;
    let at = this.#textEnd % text.length;
    for (let i = from; i < end; i++) {
      text[at++] = bytes[i] as number;
      if (at === text.length) at = 0;
    }
    this.#textEnd += end - from;
    return gone;
  }

  /** Visits the changes from `fromIndex` on, newest first. */
  forEachSince(fromIndex: number, visit: (path: Path, kind: string, index: number) => void): void {
    for (let back = 1; back <= this.#paths.length; back++) {
      const at = (this.#next - back + this.#keptMax) % this.#keptMax;
      const index = this.#indexes[at] as number;
      if (index < fromIndex) return;
      visit(this.#pathAt(at), this.#kinds[at] as string, index);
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
    const event: ChangeEvent = { index, timeMs, kind: this.#kinds[at] as string, path: this.#pathAt(at) };
    const to = this.#toPaths[at];
    const inodeId = this.#inodeIds[at] as number;
    if (to !== undefined) event.to = to;
    if (inodeId !== 0) event.inodeId = inodeId as InodeId;
    return event;
  }

  #pathAt(at: number): Path {
    const known = this.#paths[at];
    if (known !== undefined) return known;
    const next = at + 1 === this.#keptMax ? 0 : at + 1;
    const end = next === this.#next ? this.#textEnd : (this.#textStarts[next] as number);
    const path = this.#textBetween(this.#textStarts[at] as number, end) as Path;
    this.#paths[at] = path;
    return path;
  }

  #textBetween(start: number, end: number): string {
    const { length } = this.#text;
    const from = start % length;
    const to = end % length;
    if (from <= to) return this.#text.toString("latin1", from, to);
    return this.#text.toString("latin1", from, length) + this.#text.toString("latin1", 0, to);
  }

  #growText(oldest: number): void {
    const old = this.#text;
    const text = Buffer.allocUnsafeSlow(2 * old.length);
    for (let at = oldest; at < this.#textEnd; at++) text[at % text.length] = old[at % old.length] as number;
    this.#text = text;
  }
}
