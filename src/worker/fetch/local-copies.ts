/**
 * Fills a block without a request: from the disk, where it only needs verifying, from a pass-through read, or from the
 * content that its file has shared until now.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { BlockIndex } from "../../base/ids.ts";
import { hashOnThread } from "../../io/ring/writer.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import type { Fill } from "../fill/fill.ts";
import type { FillResources } from "../fill/resources.ts";

export type FormerContents = {
  formerOf(file: CachedFile): CachedFile | undefined;
  /** May hash all of `former`. Never rejects. */
  isRightFor(file: CachedFile, former: CachedFile): Promise<boolean>;
};

export class LocalCopies {
  readonly #separated: FormerContents;
  readonly #passThroughOf: (file: CachedFile, block: BlockIndex) => Fill | undefined;
  /** Fills of pass-through files whose bytes were copied to the cache. */
  readonly #copied = new WeakSet<Fill>();

  /** `passThroughOf`: the fill of a pass-through read of the same version, if its bytes may be trusted. */
  constructor(passThroughOf: (file: CachedFile, block: BlockIndex) => Fill | undefined, separated: FormerContents) {
    this.#separated = separated;
    this.#passThroughOf = passThroughOf;
  }

  has(fill: Fill): boolean {
    return (
      fill.file.has(fill.block) ||
      this.#passThrough(fill) !== undefined ||
      this.#separated.formerOf(fill.file) !== undefined
    );
  }

  /** False if the block must be fetched after all. */
  async read(resources: FillResources): Promise<boolean> {
    const { file, block } = resources.fill;
    if (file.has(block) && (await this.#fromDisk(resources))) return true;
    return (await this.#fromPassThrough(resources)) || this.#fromFormer(resources);
  }

  async #fromFormer(resources: FillResources): Promise<boolean> {
    const { file, block } = resources.fill;
    const former = this.#separated.formerOf(file);
    if (former === undefined || !(await this.#separated.isRightFor(file, former))) return false;
    if (former.isGone || !former.has(block) || !file.accepts(block, former.checksum(block))) return false;
    const checksum = Uint8Array.from(former.checksum(block));
    await resources.takeSlot(resources.capacity.driveOf(former).reads);
    const buffer = await resources.takeBuffer();
    try {
      await former.readBlock(block, buffer, (bytes) => hashOnThread(resources.capacity.threads, bytes));
    } catch {
      resources.giveUp();
      return false;
    }
    resources.fill.setFilled(checksum);
    await resources.store(checksum);
    return true;
  }

  /** False if it was damaged, and is no longer present. */
  async #fromDisk(resources: FillResources): Promise<boolean> {
    const { file, block } = resources.fill;
    const { threads } = resources.capacity;
    await resources.takeSlot(resources.capacity.driveOf(file).reads);
    const buffer = await resources.takeBuffer();
    try {
      await file.readBlock(block, buffer, (bytes) => hashOnThread(threads, bytes));
    } catch (error) {
      if (!isHeadpondError(error, "corrupt")) throw error;
      resources.giveUp();
      return false;
    }
    resources.keep(Uint8Array.from(file.checksum(block)));
    return true;
  }

  #passThrough({ file, block }: Fill): Fill | undefined {
    const passed = file.isPassThrough ? undefined : this.#passThroughOf(file, block);
    // One that waits for a peer is not awaited: the peer may be waiting for this fill.
    if (passed === undefined || !(passed.isReadable || passed.readsOrigin)) return undefined;
    // A block that is needed a second time may have failed its file's digest.
    return this.#copied.has(passed) ? undefined : passed;
  }

  async #fromPassThrough(resources: FillResources): Promise<boolean> {
    const passed = this.#passThrough(resources.fill);
    if (passed === undefined) return false;
    this.#copied.add(passed);
    await passed.verified.catch(() => {});
    if (!passed.isReadable) return false;
    const isCopied = passed.copyTo(await resources.takeBuffer(), 0) !== undefined;
    if (!isCopied || passed.checksum === undefined) return false;
    resources.fill.setFilled(passed.checksum);
    await resources.store(passed.checksum);
    return true;
  }
}
