/** Gets evidence about the bytes that workers have cached, where a stated digest is not enough. Nothing here rejects. */

import { type FileDescriptor, sha256Of } from "../../base/file.ts";
import { isWithin, type Path, parentPath } from "../../base/path.ts";
import { KiB } from "../../base/units.ts";
import { untilAborted } from "../../base/until-aborted.ts";
import type { Clock } from "../../io/clock.ts";
import { timeoutSignal } from "../../io/timeout-signal.ts";
import type { Located } from "../state/sharing-rule.ts";
import type { StorePauses } from "../state/silent-stores.ts";
import type { BlockMap } from "../workers/block-map.ts";
import type { Sample } from "./separation-plan.ts";

type Read = (file: FileDescriptor, position: number, length: number, signal: AbortSignal) => Promise<Uint8Array>;

export type ContentProofsDependencies = {
  readonly reader: {
    readonly read: Read;
    readonly readReplica: Read;
    hashReplica(file: FileDescriptor, signal: AbortSignal): Promise<string>;
  };
  readonly manifests: {
    /** The directory with the manifest that may name the file. */
    versionOf(file: Located): Path | undefined;
    checksumsOf(file: Located): Promise<Uint8Array | undefined>;
  };
  readonly blockMap: Pick<BlockMap, "holders" | "isComplete">;
  readonly silence: StorePauses;
  readonly clock: Clock;
  readonly timeoutMs: number;
};

const samples = { count: 4, bytes: 4 * KiB, timeoutMs: 10_000 };

export class ContentProofs {
  readonly #deps: ContentProofsDependencies;

  constructor(dependencies: ContentProofsDependencies) {
    this.#deps = dependencies;
  }

  hasManifest(file: Located): boolean {
    return this.#deps.manifests.versionOf(file) !== undefined;
  }

  /**
   * Whether `file` gets what its own verification would give it, if it takes the id of a content with these `names`.
   * Workers do not hash a file that has a manifest, and another model's manifest must not stand in for this digest.
   */
  async isVerifiedFor(file: FileDescriptor, names: readonly Located[]): Promise<boolean> {
    const { manifests } = this.#deps;
    const foreign = names.findLast((name) => {
      const version = manifests.versionOf(name);
      return version !== undefined && !isWithin(file.path, parentPath(version) ?? version);
    });
    if (foreign === undefined) return true;
    const hasEqualChecksums = await this.#briefly(async () => {
      const own = await manifests.checksumsOf(file);
      return own !== undefined && Buffer.compare(own, (await manifests.checksumsOf(foreign)) ?? new Uint8Array()) === 0;
    });
    return hasEqualChecksums === true || (await this.hasDigest(file)) === true;
  }

  /** Has a worker hash its copy. Undefined if none does so in time; it then continues, for the next request. */
  hasDigest(file: FileDescriptor): Promise<boolean | undefined> {
    return this.#briefly(async (signal) => (await this.#deps.reader.hashReplica(file, signal)) === sha256Of(file));
  }

  /** Compares a worker's copy with the file's own store, at random positions. */
  async sample(file: FileDescriptor): Promise<Sample> {
    const { blockMap, reader, silence } = this.#deps;
    const { inodeId, contentVersion, sizeBytes } = file;
    const holders = blockMap.holders(inodeId, contentVersion);
    if (!holders.some((worker) => blockMap.isComplete(worker, inodeId, contentVersion)))
      return holders.length === 0 ? "uncached" : "partial";
    if (silence.isPaused(file.mountId, "samples")) return "unknown";
    const length = Math.min(sizeBytes, samples.bytes);
    const draws = crypto.getRandomValues(new BigUint64Array(length === 0 ? 0 : samples.count));
    const positions = new Set(Array.from(draws, (draw) => Number(draw % BigInt(sizeBytes - length + 1))));
    using deadline = timeoutSignal(this.#deps.clock, samples.timeoutMs);
    const { signal } = deadline;
    const compare = async (position: number): Promise<boolean> => {
      const range = [file, position, length, signal] as const;
      return (
        Buffer.compare(
          ...(await untilAborted(Promise.all([reader.read(...range), reader.readReplica(...range)]), signal)),
        ) === 0
      );
    };
    const results = await Promise.all(Array.from(positions, (position) => compare(position).catch(() => undefined)));
    if (signal.aborted) silence.pause(file.mountId, "samples");
    if (results.includes(false)) return "differs";
    return results.includes(undefined) ? "unknown" : "equal";
  }

  async #briefly<T>(ask: (signal: AbortSignal) => Promise<T>): Promise<T | undefined> {
    using deadline = timeoutSignal(this.#deps.clock, this.#deps.timeoutMs);
    return await untilAborted(ask(deadline.signal), deadline.signal).catch(() => undefined);
  }
}
