/**
 * Decides what follows when an origin sends a block without its known checksum. Damage in transfer differs each time,
 * so the same wrong bytes again and again show that a published file has been replaced in its store.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { describeReplaced } from "../../base/models/published-files.ts";
import { withOriginFailures } from "../../base/origin-failures.ts";
import type { ProblemCode } from "../../base/status/problem-codes.ts";
import { BlockDiffers } from "../cache/block-differs.ts";
import type { DamageRecords } from "../cache/damage-records.ts";
import type { Fill } from "../fill/fill.ts";

const equalTransfersMax = 3;
const wrongTransfersMax = 8;

/** The wrong transfers of one run. */
export class DifferingBlocks {
  readonly #damage: DamageRecords;
  readonly #wrong: { readonly block: number; readonly checksum: string }[] = [];

  constructor(damage: DamageRecords) {
    this.#damage = damage;
  }

  /** Throws if the block should not be requested again. */
  note({ file, block, ring, ringBlock }: Fill): void {
    const checksum = ring?.checksumOf(ringBlock).join() ?? "";
    this.#wrong.push({ block, checksum });
    const ofBlock = this.#wrong.filter((each) => each.block === block);
    const isRepeated = ofBlock.filter((each) => each.checksum === checksum).length >= equalTransfersMax;
    // The second note for a block refuses the origin.
    if (file.published === undefined || isRepeated || !this.#damage.hasDiffered(file.id, block))
      this.#damage.note(file.id, { kind: "origin-differs", block });
    if (ofBlock.length >= wrongTransfersMax) throw withOriginFailures(new BlockDiffers(file, block), 1);
  }

  throwIfRefused({ file, block }: Fill): void {
    if (this.#damage.nextSource(file.id).kind !== "peers") return;
    if (file.published === undefined) throw new BlockDiffers(file, block);
    const evidence = `${equalTransfersMax} transfers of a block had the same bytes, but not those in the manifest`;
    throw notAsPublished(
      describeReplaced(file.descriptor.path, file.published.version, evidence),
      "file-replaced" satisfies ProblemCode,
    );
  }
}

/** Every worker would fail alike, so loads do not retry, and clients do not continue elsewhere. */
export function notAsPublished(message: string, problem: string | undefined): HeadpondError {
  return new HeadpondError("corrupt", message, {
    retryable: false,
    details: { digestMismatch: true, originFailures: 1, ...defined({ problem }) },
  });
}
