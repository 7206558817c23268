/**
 * One record of damage per file version or layer, which decides where its blocks may come from next. No I/O.
 *
 *     event             record before            record after
 *     peer-mismatch     any                      has failed
 *     copy-differs      any                      origin only
 *     digest-mismatch   first in a row           has failed, origin only
 *                       second in a row          also: no source for `refusedMs`; then any, and the count starts again
 *     origin-differs    first for this block     the block is remembered
 *                       second for this block    peers only for `refusedMs`; then the blocks are forgotten
 *     dropped           any                      only what the digest has shown remains, and peers are trusted
 *     moved             of another path          no source is refused, and the counts start again
 *     intact            any                      no record
 *
 * Damage in transfer differs each time. So a run counts the transfers of a block that differ from a manifest:
 *
 *     2 with equal bytes    suspect: the leader checks whether the file has changed
 *     3 with equal bytes    repeated: they are the store's own, and count as the second `origin-differs`
 *     8 of any kind         exhausted: the run fails
 *
 * A repair knows the checksums of its blocks, so a wrong block from the origin never keeps it from asking peers. A
 * digest does not say which block is wrong, and peers may have copied that block, so it rules them out.
 */

import { assert } from "../../base/assert.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";

export const damageLimits = {
  /** How long a source is not asked after it has been wrong twice. */
  refusedMs: 60_000,
  /** Versions with a record. The one that was noted longest ago is forgotten. */
  filesMax: 10_000,
};

export const wrongTransferLimits = { equalMax: 3, anyMax: 8 } as const;

export type DamageEvent =
  /** The whole file has failed its digest here, or on a peer. */
  | { readonly kind: "digest-mismatch" | "peer-mismatch"; readonly path?: string }
  /** A block from any source differs from the one that has matched the digest, and could not be checked on arrival. */
  | { readonly kind: "copy-differs" }
  /** The under store has sent a block for a repair that does not have its known checksum. */
  | { readonly kind: "origin-differs"; readonly block: BlockIndex; readonly path?: string }
  /** The content now comes from the under store of this path. */
  | { readonly kind: "moved"; readonly path: string }
  /** The file has left the cache, with its checksums. */
  | { readonly kind: "dropped" }
  /** The file is complete and verified. */
  | { readonly kind: "intact" };

export type NextSource =
  | { readonly kind: "any" | "origin" }
  /** `isRepeated`: the origin has been refused before, so its own copy is wrong. */
  | { readonly kind: "peers"; readonly untilMs: number; readonly isRepeated: boolean }
  | { readonly kind: "none"; readonly untilMs: number };

type DamageRecord = {
  /** The path whose under store was wrong last. */
  path?: string | undefined;
  hasFailed: boolean;
  distrustsPeers: boolean;
  /** Transfers in a row that have failed the digest. */
  mismatches: number;
  /** Set if and only if `mismatches` is 2. */
  refusedUntilMs: number | undefined;
  readonly differing: Set<BlockIndex>;
  originRefusals: number;
  originRefusedUntilMs: number | undefined;
};

const anySource: NextSource = { kind: "any" };

export class DamageRecords<Id extends string = FileVersionId> {
  readonly #nowMs: () => number;
  readonly #refusedMs: number;
  readonly #records: BoundedMap<Id, DamageRecord>;

  /** `nowMs` must be monotonic. */
  constructor(nowMs: () => number, { refusedMs, filesMax } = damageLimits) {
    this.#nowMs = nowMs;
    this.#refusedMs = refusedMs;
    this.#records = new BoundedMap({ entriesMax: filesMax });
  }

  note(id: Id, event: DamageEvent): void {
    const known = this.#current(id);
    if (event.kind === "intact" || (event.kind === "dropped" && known?.hasFailed !== true)) {
      this.#records.delete(id);
      return;
    }
    if (event.kind === "moved" && (known?.path ?? event.path) === event.path) return;
    const record = known ?? emptyRecord();
    const untilMs = this.#nowMs() + this.#refusedMs;
    switch (event.kind) {
      case "peer-mismatch":
        record.hasFailed = true;
        break;
      case "copy-differs":
        record.distrustsPeers = true;
        break;
      case "moved":
        record.mismatches = 0;
        record.refusedUntilMs = undefined;
        forgetOrigin(record);
        break;
      case "digest-mismatch":
        record.path = event.path;
        record.hasFailed = true;
        record.distrustsPeers = true;
        record.mismatches = Math.min(2, record.mismatches + 1);
        if (record.mismatches === 2) record.refusedUntilMs = untilMs;
        forgetOrigin(record);
        break;
      case "origin-differs":
        record.path = event.path;
        if (record.differing.has(event.block) && record.originRefusedUntilMs === undefined) {
          record.originRefusals++;
          record.originRefusedUntilMs = untilMs;
        }
        record.differing.add(event.block);
        break;
      case "dropped":
        record.distrustsPeers = false;
        forgetOrigin(record);
        break;
      default:
        event satisfies never;
    }
    assert((record.mismatches === 2) === (record.refusedUntilMs !== undefined), `${id}: refused without a cause`);
    assert(record.hasFailed || record.mismatches === 0, `${id}: a mismatch did not count as a failure`);
    this.#records.set(id, record);
  }

  nextSource(id: Id): NextSource {
    const record = this.#current(id);
    if (record === undefined) return anySource;
    const { refusedUntilMs, originRefusedUntilMs, originRefusals } = record;
    if (refusedUntilMs !== undefined) return { kind: "none", untilMs: refusedUntilMs };
    if (originRefusedUntilMs !== undefined) {
      return { kind: "peers", untilMs: originRefusedUntilMs, isRepeated: originRefusals > 1 };
    }
    return record.distrustsPeers ? { kind: "origin" } : anySource;
  }

  /** Whether the last check of the file's digest has failed, here or on a peer. */
  hasFailed(id: Id): boolean {
    return this.#records.get(id)?.hasFailed === true;
  }

  /** The path from which the content last came wrong, unless it has been intact since. */
  failedPath(id: Id): string | undefined {
    return this.#records.get(id)?.path;
  }

  /** Whether the origin has recently sent this block wrong. */
  hasDiffered(id: Id, block: BlockIndex): boolean {
    return this.#current(id)?.differing.has(block) === true;
  }

  /** With the refusals ended that are over. */
  #current(id: Id): DamageRecord | undefined {
    const record = this.#records.get(id);
    if (record === undefined) return undefined;
    const nowMs = this.#nowMs();
    if (nowMs >= (record.refusedUntilMs ?? Number.POSITIVE_INFINITY)) {
      record.refusedUntilMs = undefined;
      record.mismatches = 0;
      // The origin's copy has failed too, and a peer may have a verified one by now.
      record.distrustsPeers = false;
    }
    if (nowMs >= (record.originRefusedUntilMs ?? Number.POSITIVE_INFINITY)) {
      record.originRefusedUntilMs = undefined;
      record.differing.clear();
    }
    return record;
  }
}

/** `checksums`: of the wrong transfers of one block, the latest last. */
export function judgeWrongTransfers(checksums: readonly string[]) {
  const equal = checksums.filter((each) => each === checksums.at(-1)).length;
  return {
    isSuspect: equal > 1,
    isRepeated: equal >= wrongTransferLimits.equalMax,
    isExhausted: checksums.length >= wrongTransferLimits.anyMax,
  };
}

function emptyRecord(): DamageRecord {
  return {
    hasFailed: false,
    distrustsPeers: false,
    mismatches: 0,
    refusedUntilMs: undefined,
    differing: new Set(),
    originRefusals: 0,
    originRefusedUntilMs: undefined,
  };
}

/** What the origin has differed from is no longer known to be right. */
function forgetOrigin(record: DamageRecord): void {
  record.differing.clear();
  record.originRefusals = 0;
  record.originRefusedUntilMs = undefined;
}
