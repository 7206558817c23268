/** Reads manifests for the leader, in time slices, and caches their parts in memory. Nothing of them is journaled. */

import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import { KiB, MiB } from "../../base/units.ts";
import {
  type ManifestEntry,
  manifestEntries,
  parseBlockChecksums,
  parseManifestHeader,
} from "../../io/hash/version-manifest.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import type { TimeSlices } from "../state/time-slices.ts";
import type { FileReader } from "./file-reader.ts";

/** `entries` is undefined for a later version of the format. `start` has the first bytes, including the index. */
type Index = { readonly entries: ReadonlyMap<string, ManifestEntry> | undefined; readonly start: Uint8Array };

type Dependencies = {
  readonly reader: Pick<FileReader, "read">;
  readonly namespace: Pick<Namespace, "isUsed">;
  readonly slices: Pick<TimeSlices, "forEach">;
  readonly logger: Logger;
  readonly closing: AbortSignal;
};

/** One request reads the whole manifest of a model of up to 30 GB. */
const firstReadBytes = 128 * KiB;
const cachedBytesMax = 64 * MiB;
const cachedPartsMax = 20_000;
/** The manifest's own transfer may be damaged. */
const readsMax = 3;

export class ManifestReader {
  readonly #deps: Dependencies;
  readonly #indexes: PartCache<Index>;
  readonly #checksums: PartCache<Uint8Array>;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    this.#indexes = new PartCache(dependencies.namespace, ({ start }) => start.length);
    this.#checksums = new PartCache(dependencies.namespace, ({ length }) => length);
  }

  /** By name. Undefined if the manifest is of a later release. */
  async entriesOf(manifest: FileDescriptor): Promise<Index["entries"]> {
    return (await this.#indexOf(manifest)).entries;
  }

  async checksumsOf(manifest: FileDescriptor, entry: ManifestEntry): Promise<Uint8Array> {
    const { start } = await this.#indexOf(manifest);
    const end = entry.position + entry.length;
    return this.#checksums.get(manifest, entry.name, async (isFirst) => {
      const isRead = isFirst && end <= start.length;
      const digits = isRead ? start.subarray(entry.position, end) : await this.#read(manifest, entry.position, end);
      return unpooled(parseBlockChecksums(digits, entry));
    });
  }

  #indexOf(manifest: FileDescriptor): Promise<Index> {
    const { slices, logger, closing } = this.#deps;
    const { path, sizeBytes } = manifest;
    return this.#indexes.get(manifest, "", async () => {
      const first = await this.#read(manifest, 0, Math.min(sizeBytes, firstReadBytes));
      const header = parseManifestHeader(first, sizeBytes);
      if (header === undefined) {
        logger.warn("a manifest of a later release is ignored: upgrade this cluster", { path });
        return { entries: undefined, start: unpooled(first) };
      }
      const start = Buffer.concat([first, await this.#read(manifest, first.length, header.indexEnd)]);
      const entries = new Map<string, ManifestEntry>();
      await slices.forEach(
        manifestEntries(start, header, sizeBytes),
        (entry) => entries.set(entry.name, entry),
        closing,
      );
      return { entries, start: unpooled(start) };
    });
  }

  async #read(manifest: FileDescriptor, from: number, to: number): Promise<Uint8Array> {
    return to <= from ? new Uint8Array() : this.#deps.reader.read(manifest, from, to - from, this.#deps.closing);
  }
}

/** Tells a manifest that is not valid from a store that has failed. */
export function isDamagedManifest(error: unknown): error is HeadpondError {
  return isHeadpondError(error) && error.details?.["problem"] === "damaged-manifest";
}

/** A small buffer keeps a whole slab of Node's pool alive, which the cache's limit would not count. */
function unpooled(bytes: Uint8Array): Uint8Array {
  return Buffer.from(new Uint8Array(bytes).buffer);
}

/** Reads each part once for all callers. Failures are not remembered. */
class PartCache<Part> {
  readonly #parts: BoundedMap<string, Part>;
  readonly #reading = new SingleFlight<string, Part>();

  constructor(namespace: Dependencies["namespace"], bytesOf: (part: Part) => number) {
    this.#parts = new BoundedMap({
      entriesMax: cachedPartsMax,
      weight: { max: cachedBytesMax, of: bytesOf },
      isObsolete: (key) => !namespace.isUsed(key.slice(0, key.indexOf(" ")) as FileVersionId),
    });
  }

  async get({ id, path }: FileDescriptor, name: string, read: (isFirst: boolean) => Promise<Part>): Promise<Part> {
    const key = `${id} ${name}`;
    const load = async (): Promise<Part> => {
      for (let reads = 1; ; reads++) {
        try {
          const part = await read(reads === 1);
          this.#parts.set(key, part);
          return part;
        } catch (error) {
          if (!isDamagedManifest(error)) throw error;
          if (reads < readsMax) continue;
          const message = `${path} is damaged (${error.message}): copy it again, or remove it to use the version unverified`;
          throw new HeadpondError("corrupt", message, { details: error.details });
        }
      }
    };
    // Equal manifests may share an id, but not a store that fails.
    return this.#parts.touch(key) ?? this.#reading.run(`${key} ${path}`, load);
  }
}
