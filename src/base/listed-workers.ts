/**
 * The worker list as an immutable, versioned set. Two nodes compare lists by checksum, locate differences by the
 * checksums of its partitions (`parts`), and exchange only those.
 *
 * The checksums detect accidents, not forgery: a node that may send the list is trusted.
 */

import { hashText } from "./rendezvous.ts";
import type { ListedWorker, WorkerListChanges } from "./worker-messages.ts";

/**
 * Workers are hashed into this many partitions. The count and the seeds are part of the format
 * (docs/formats/worker-lists.md).
 */
const partCount = 1024;
const partSeed = 1;
const sumSeeds = [2, 3] as const;
const partSumBytes = 4;

type Entry = { readonly worker: ListedWorker; readonly part: number; readonly sums: readonly [number, number] };

export class ListedWorkers {
  readonly version: number;
  /** Sorted by id. */
  readonly #entries: readonly Entry[];
  #workers: readonly ListedWorker[] | undefined;
  #sum: string | undefined;
  #partSums: Uint8Array | undefined;

  private constructor(version: number, entries: readonly Entry[]) {
    this.version = version;
    this.#entries = entries;
  }

  /** The list of a worker that has not received one yet. */
  static readonly none = new ListedWorkers(0, []);

  static of(version: number, workers: readonly ListedWorker[]): ListedWorkers {
    return new ListedWorkers(version, workers.map(entryOf).sort(byId));
  }

  get workers(): readonly ListedWorker[] {
    this.#workers ??= this.#entries.map(({ worker }) => worker);
    return this.#workers;
  }

  /** Checksum of the workers, independent of the version. */
  get sum(): string {
    this.#sum ??= this.#checksum();
    return this.#sum;
  }

  /** The 4-byte checksum of each partition. */
  get partSums(): Uint8Array {
    this.#partSums ??= this.#partChecksums();
    return this.#partSums;
  }

  #partChecksums(): Uint8Array {
    const sums = new Uint32Array(partCount);
    for (const { part, sums: own } of this.#entries) sums[part] = (sums[part] as number) + own[0];
    const bytes = new DataView(new ArrayBuffer(partCount * partSumBytes));
    for (const [part, sum] of sums.entries()) bytes.setUint32(part * partSumBytes, sum);
    return new Uint8Array(bytes.buffer);
  }

  /** The same workers under another version. */
  as(version: number): ListedWorkers {
    if (version === this.version) return this;
    const list = new ListedWorkers(version, this.#entries);
    list.#workers = this.#workers;
    list.#sum = this.#sum;
    return list;
  }

  /** The changes from `before` to this list. */
  changesSince(before: ListedWorkers): WorkerListChanges {
    const known = new Map(before.#entries.map((entry) => [entry.worker.id, entry]));
    const changed: ListedWorker[] = [];
    for (const entry of this.#entries) {
      const old = known.get(entry.worker.id);
      known.delete(entry.worker.id);
      if (old === undefined || !isSame(old, entry)) changed.push(entry.worker);
    }
    return { parts: [], gone: [...known.keys()], changed };
  }

  /** The partitions in which a list with these `partSums` differs. Undefined if they are malformed. */
  partsUnlike(partSums: Uint8Array): readonly number[] | undefined {
    if (partSums.length !== partCount * partSumBytes) return undefined;
    const own = this.partSums;
    const unlike: number[] = [];
    for (let part = 0; part < partCount; part++) {
      const at = part * partSumBytes;
      for (let byte = at; byte < at + partSumBytes; byte++) {
        if (own[byte] === partSums[byte]) continue;
        unlike.push(part);
        break;
      }
    }
    return unlike;
  }

  /** Changes that replace these partitions, or the whole list if `parts` is absent. */
  contents(parts?: readonly number[]): WorkerListChanges {
    if (parts === undefined) return { whole: true, parts: [], gone: [], changed: [...this.workers] };
    const wanted = new Set(parts);
    const changed = this.#entries.filter(({ part }) => wanted.has(part)).map(({ worker }) => worker);
    return { parts: [...parts], gone: [], changed };
  }

  /** Applies changes, and returns the list with the given `version`. */
  with(changes: WorkerListChanges, version: number): ListedWorkers {
    if (changes.whole === true) return ListedWorkers.of(version, changes.changed);
    const added = changes.changed.map(entryOf);
    const parts = new Set(changes.parts);
    const replaced = new Set([...changes.gone, ...changes.changed.map(({ id }) => id)]);
    const kept = this.#entries.filter(({ worker, part }) => !parts.has(part) && !replaced.has(worker.id));
    return new ListedWorkers(version, [...kept, ...added].sort(byId));
  }

  #checksum(): string {
    const sums = new Uint32Array(2);
    for (const { sums: own } of this.#entries) {
      sums[0] = (sums[0] as number) + own[0];
      sums[1] = (sums[1] as number) + own[1];
    }
    return [this.#entries.length, ...sums].map((sum) => sum.toString(16)).join("-");
  }
}

/** Keeps only the listed fields; a `WorkerAddress` has more. */
function entryOf({ id, place, data, draining, cards, zoned }: ListedWorker): Entry {
  const isDraining = draining === true;
  const more = { ...(isDraining ? { draining } : {}), ...(cards === undefined ? {} : { cards }) };
  const worker = { id, place, data, ...more, ...(zoned === true ? { zoned } : {}) };
  const fields = [
    id,
    place,
    data,
    isDraining ? "draining" : "",
    ...(cards ?? []),
    ...(zoned === true ? ["zoned"] : []),
  ];
  // Strings that collide under one seed tend to collide under others, so the second hash uses another string.
  const sums = [hashText(fields.join("\n"), sumSeeds[0]), hashText(fields.reverse().join("\n"), sumSeeds[1])] as const;
  return { worker, part: hashText(id, partSeed) % partCount, sums };
}

function byId(a: Entry, b: Entry): number {
  return a.worker.id < b.worker.id ? -1 : 1;
}

function isSame(a: Entry, b: Entry): boolean {
  return a.sums[0] === b.sums[0] && a.sums[1] === b.sums[1];
}
