/**
 * Decides what follows when an origin sends a block without its known checksum. Damage in transfer differs each time,
 * so the same wrong bytes twice are the store's own. The leader then says whether the file has changed or is damaged.
 */

import { defined } from "../../base/defined.ts";
import { HeadpondError } from "../../base/errors.ts";
import { describeReplaced, type ManifestAnswer } from "../../base/models/published-files.ts";
import { withOriginFailures } from "../../base/origin-failures.ts";
import type { ProblemCode } from "../../base/status/problem-codes.ts";
import { BlockDiffers } from "../cache/block-differs.ts";
import { type DamageRecords, judgeWrongTransfers, wrongTransferLimits } from "../cache/damage-records.ts";
import type { Fill } from "../fill/fill.ts";

/** See fetch/manifest-entries.ts. */
export type ManifestChecks = {
  require(file: Fill["file"], signal: AbortSignal): Promise<void> | undefined;
  noteMoved(file: Fill["file"]): void;
  learn(files: Fill["file"][]): Promise<void> | undefined;
  recheck(file: Fill["file"], suspect?: Fill["block"]): Promise<ManifestAnswer | undefined>;
};

/** The leader's description of a file's damage, for later runs. */
const damageOf = new WeakMap<Fill["file"]["descriptor"], ManifestAnswer>();

/** The wrong transfers of one run. */
export class DifferingBlocks {
  readonly #damage: DamageRecords;
  readonly #manifests: ManifestChecks | undefined;
  readonly #wrong = new Map<number, string[]>();

  constructor(damage: DamageRecords, manifests: ManifestChecks | undefined) {
    this.#manifests = manifests;
    this.#damage = damage;
  }

  /** Throws if the block should not be requested again. Calls `onDamage` unless the file has only changed. */
  async note({ file, block, ring, ringBlock }: Fill, onDamage: () => void): Promise<void> {
    const checksums = this.#wrong.getOrInsertComputed(block, () => []);
    checksums.push(ring?.checksumOf(ringBlock).join() ?? "");
    const { isSuspect, isRepeated, isExhausted } = judgeWrongTransfers(checksums);
    const { path } = file.descriptor;
    const answer = await this.#manifests?.recheck(file, isSuspect ? block : undefined);
    if (path !== file.descriptor.path) return this.#wrong.clear();
    if (file.knownChecksum(block) === undefined && !isExhausted) return;
    onDamage();
    if (answer?.problem !== undefined) damageOf.set(file.descriptor, answer);
    if (isRepeated && answer === undefined && file.published !== undefined) {
      const why = "no leader could check whether the file has changed or is damaged: try again";
      throw new HeadpondError("unavailable", `${file.descriptor.path} differs from its manifest, and ${why}`);
    }
    // The second note for a block refuses the origin.
    if (file.published === undefined || isRepeated || !this.#damage.hasDiffered(file.id, block))
      this.#damage.note(file.id, { kind: "origin-differs", block, path });
    if (isExhausted) throw withOriginFailures(new BlockDiffers(file, block), 1);
  }

  throwIfRefused({ file, block }: Fill): void {
    if (this.#damage.nextSource(file.id).kind !== "peers") return;
    if (file.published === undefined) throw new BlockDiffers(file, block);
    const { reason, problem } = damageOf.get(file.descriptor) ?? {};
    if (reason !== undefined) throw notAsPublished(reason, problem);
    const evidence = `${wrongTransferLimits.equalMax} transfers of a block had the same bytes, but not those in the manifest`;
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
