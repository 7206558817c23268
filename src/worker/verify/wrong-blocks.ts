/**
 * Acts on another cluster's report that a block from this one was wrong (docs/formats/blocks.md). A file that is cached
 * in part has not met its digest, so a block that arrived damaged would be served for ever. A copy that has matched its
 * digest is never dropped on a report.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { BlockIndex, FileVersionId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import { expectedParameter } from "../../rpc/worker-service.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import { damageLimits } from "../cache/damage-records.ts";
import type { Fetcher } from "../fetch/fetcher.ts";
import type { FileDigests } from "./file-digest.ts";

/** `expected` is the right xxh64, in hexadecimal. */
export type WrongBlock = { readonly id: FileVersionId; readonly block: BlockIndex; readonly expected: string };

type Dependencies = {
  readonly cache: Pick<BlockCache, "get" | "passThrough">;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly digests: Pick<FileDigests, "isPending">;
  readonly fetcher: Pick<Fetcher, "current" | "discard">;
  /** Must not reject. */
  readonly notifyPeers: (report: WrongBlock) => Promise<void>;
};

export class WrongBlocks {
  readonly #deps: Dependencies;
  /** Each report costs a request to every peer and a block from the origin, so it is acted on once in a while. */
  readonly #recent: BoundedMap<string, Promise<void>>;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    const expiry = { afterMs: damageLimits.refusedMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#recent = new BoundedMap({ entriesMax: damageLimits.filesMax, expiry });
  }

  /** Resolves when the workers of the region have dropped their wrong copies. */
  async report(report: WrongBlock): Promise<void> {
    const key = `${report.id} ${report.block}`;
    if (!this.#recent.has(key)) {
      this.drop(report);
      this.#recent.set(key, this.#deps.notifyPeers(report));
    }
    await this.#recent.get(key);
  }

  /** Drops this worker's copy, if it differs and nothing vouches for it. */
  drop({ id, block, expected }: WrongBlock): void {
    const { cache, digests, fetcher, logger } = this.#deps;
    for (const file of [cache.get(id), cache.passThrough(id)]) {
      if (file === undefined || block >= file.blockCount || !digests.isPending(file) || file.knownChecksum(block))
        continue;
      const checksum = file.has(block) ? file.checksum(block) : fetcher.current(file, block)?.checksum;
      if (checksum === undefined || Buffer.from(checksum).toString("hex") === expected) continue;
      logger.warn("another cluster reports a block as wrong: dropped", { id, path: file.descriptor.path, block });
      fetcher.discard(file, block);
    }
  }
}

/** Undefined unless the request reports a wrong block. Throws `invalid`. */
export function expectedChecksumIn(query: URLSearchParams): string | undefined {
  const text = query.get(expectedParameter);
  if (text === null || /^[0-9a-f]{16}$/.test(text)) return text ?? undefined;
  throw new HeadpondError("invalid", `the ${expectedParameter} parameter is not an xxh64 in hexadecimal`);
}
