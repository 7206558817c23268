/**
 * Resolves file version ids to descriptors: from the cache, from load orders, or by asking a master. While no master is
 * reachable, a peer's descriptor is trusted for versions that are otherwise unknown.
 */

import { Compile } from "typebox/schema";
import { blockCount, blockCountMax } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError } from "../../base/errors.ts";
import { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import { SingleFlight } from "../../base/single-flight.ts";
import type { BlockCache } from "../cache/block-cache.ts";

const knownMax = 20_000;
/** A reader may return to an evicted file while no master responds. Most files that have left are never read again. */
const goneMax = 1000;
const descriptorBytesMax = 16 * 1024;
const checkDescriptor = Compile(FileDescriptor);

export class Descriptors {
  readonly #cache: BlockCache;
  readonly #describe: (id: FileVersionId) => Promise<FileDescriptor>;
  readonly #known = new BoundedMap<FileVersionId, FileDescriptor>({ entriesMax: knownMax });
  readonly #gone = new BoundedMap<FileVersionId, true>({
    entriesMax: goneMax,
    onEvict: (_, id) => this.#known.delete(id),
  });
  #separationTag: string | undefined;
  readonly #asking = new SingleFlight<FileVersionId, FileDescriptor>();

  /** `describe` asks the masters: throws `not-found`, or `unavailable` when none answers. */
  constructor(options: {
    readonly cache: BlockCache;
    readonly describe: (id: FileVersionId) => Promise<FileDescriptor>;
  }) {
    this.#cache = options.cache;
    this.#describe = options.describe;
  }

  learn(descriptor: FileDescriptor): void {
    this.#known.set(descriptor.id, descriptor);
    this.#gone.delete(descriptor.id);
  }

  /** The file has left the cache. */
  noteGone(id: FileVersionId): void {
    this.#gone.set(id, true);
  }

  /** After a separation, a remembered descriptor may name a path that no longer has its id. */
  noteSeparation(tag: string): void {
    if (tag !== this.#separationTag) this.forgetAll();
    this.#separationTag = tag;
  }

  /** Call when the cluster changes, because version ids are per cluster. */
  forgetAll(): void {
    this.#known.clear();
  }

  /** Throws `not-found`, or `unavailable` when it is not known here and no master answers. */
  async find(id: FileVersionId, claimed?: string): Promise<FileDescriptor> {
    const known = this.#cache.get(id)?.descriptor ?? this.#known.get(id);
    if (known !== undefined) return known;
    try {
      return await this.#ask(id);
    } catch (error) {
      if (claimed === undefined || !isHeadpondError(error, "unavailable", "timeout", "not-leader")) throw error;
      return parseClaim(id, claimed);
    }
  }

  /** Like `find`, for a client that may know a digest which the descriptor here predates. */
  async findForReader(id: FileVersionId, hasDigest: boolean): Promise<FileDescriptor> {
    const known = await this.find(id);
    return hasDigest && known.digest === undefined ? this.#ask(id) : known;
  }

  #ask(id: FileVersionId): Promise<FileDescriptor> {
    return this.#asking.run(id, async () => {
      const descriptor = await this.#describe(id);
      this.learn(descriptor);
      return descriptor;
    });
  }
}

function parseClaim(id: FileVersionId, claimed: string): FileDescriptor {
  try {
    if (claimed.length > descriptorBytesMax) throw new Error(`it has ${claimed.length} characters`);
    const descriptor: unknown = JSON.parse(Buffer.from(claimed, "base64url").toString("utf8"));
    if (!checkDescriptor.Check(descriptor)) throw new Error("it has the wrong form");
    if (descriptor.id !== id) throw new Error(`it describes ${descriptor.id}`);
    const blocks = blockCount(descriptor.sizeBytes, descriptor.blockSizeBytes);
    if (!(blocks <= blockCountMax)) throw new Error(`it has ${blocks} blocks, more than ${blockCountMax}`);
    return descriptor;
  } catch (error) {
    throw new HeadpondError("invalid", `the descriptor that came with ${id} cannot be used`, { cause: error });
  }
}
