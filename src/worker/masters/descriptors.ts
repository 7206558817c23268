/**
 * Resolves file version ids to descriptors: from the cache, from load orders, or by asking a master. While no master is
 * reachable, a peer's descriptor is trusted for versions that are otherwise unknown. A content may have many paths, and
 * a request that may need its origin gets the descriptor of its own.
 */

import { Compile } from "typebox/schema";
import { blockCount, blockCountMax } from "../../base/blocks.ts";
import { BoundedMap } from "../../base/bounded-map.ts";
import { HeadpondError, isHeadpondError, isOutage } from "../../base/errors.ts";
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
  readonly #describe: (id: FileVersionId, path?: string) => Promise<FileDescriptor>;
  readonly #known = new BoundedMap<FileVersionId, FileDescriptor>({ entriesMax: knownMax });
  readonly #gone = new BoundedMap<FileVersionId, true>({
    entriesMax: goneMax,
    onEvict: (_, id) => this.#known.delete(id),
  });
  /** By id and path, for the contents that are known here under another path. */
  readonly #atPaths = new BoundedMap<string, FileDescriptor>({ entriesMax: knownMax });
  readonly #asking = new SingleFlight<string, FileDescriptor>();

  /** `describe` asks the masters: throws `not-found`, or `unavailable` when none answers. */
  constructor(options: {
    readonly cache: BlockCache;
    readonly describe: (id: FileVersionId, path?: string) => Promise<FileDescriptor>;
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

  /** Call when ids may have changed their meaning, as in another cluster. */
  forgetAll(): void {
    this.#known.clear();
    this.#atPaths.clear();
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
  async findForReader(id: FileVersionId, hasDigest: boolean, path?: string): Promise<FileDescriptor> {
    const known = await this.#findAt(id, path);
    return hasDigest && known.digest === undefined ? this.#ask(id, path) : known;
  }

  /** Like `find`, at the path that the peer reads. */
  async findForPeer(id: FileVersionId, claimed: string | undefined): Promise<FileDescriptor> {
    let own: FileDescriptor;
    try {
      own = parseClaim(id, claimed ?? "");
    } catch {
      return this.find(id, claimed);
    }
    return this.#findAt(id, own.path, own);
  }

  async #findAt(id: FileVersionId, path: string | undefined, claimed?: FileDescriptor): Promise<FileDescriptor> {
    const cached = this.#cache.get(id);
    if (path === undefined) return this.find(id);
    const known = [cached?.descriptor, this.#known.get(id)];
    const own = known.find((each) => each?.path === path) ?? this.#atPaths.get(`${id} ${path}`);
    if (own !== undefined) return own;
    if (cached?.isFull === true) return cached.descriptor;
    try {
      return await this.#ask(id, path);
    } catch (error) {
      // Cached blocks stay readable without a master, and after the last of their paths is gone.
      const other = known.find(Boolean);
      const isGone = isHeadpondError(error, "not-found");
      const fallback = isOutage(error) ? (other ?? claimed) : isGone ? other : undefined;
      if (fallback === undefined) throw error;
      return fallback;
    }
  }

  #ask(id: FileVersionId, path?: string): Promise<FileDescriptor> {
    return this.#asking.run(`${id} ${path}`, async () => {
      const descriptor = await this.#describe(id, path);
      const former = this.#cache.get(id)?.descriptor ?? this.#known.get(id) ?? descriptor;
      if (path !== undefined && former.path !== path) this.#atPaths.set(`${id} ${path}`, descriptor);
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
