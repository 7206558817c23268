/**
 * The leases on what one engine has downloaded. They last as long as the engine, except those of replaced adapters.
 *
 * An engine does not say when it unloads an adapter, but it asks its mirror before each read of one. So the versions of
 * an adapter are ranked by their last request. The first few are leased. The next have evictable leases: the cache may
 * take their space, but they cannot be pruned, so a request can bring them back. The rest are released.
 */

import { splitSpelledRevision } from "../../base/models/name.ts";
import { KeyedMutex } from "../../base/mutex.ts";
import type { ResolvedModel } from "../../client/connect.ts";
import { within } from "../../client/within.ts";
import type { Clock } from "../../io/clock.ts";
import { digestHex } from "../../io/hash/hash.ts";
import type { EngineAccess } from "./engine-repositories.ts";

/** Weights that the engine is about to download. */
export type FetchedModel = ResolvedModel & { readonly name: string; readonly commit: string };

/** Owns the leases. Calls with one `id` do not overlap. */
export type LeaseHost = {
  /** Loads the files onto this machine and leases them. It replaces an evictable lease with this `id`. */
  acquire(id: string, model: FetchedModel, access: EngineAccess): Promise<void>;
  makeEvictable(id: string): Promise<void>;
  release(id: string): Promise<void>;
};

type Entry = {
  /** Set while the files are leased or being loaded. Never rejects. */
  acquired?: Promise<void> | undefined;
  /** The last one that this process has leased. */
  model?: FetchedModel;
  isEvictable?: boolean;
};

/** Models that one engine leases by downloading them. It gets copies of further ones. */
const fetchedLeasesMax = 2048;
/** The version that serves, and the one that it replaces. */
const leasedVersionsMax = 2;
const evictableVersionsMax = 32;
/** A load waits this long for the space of the versions that it replaces. */
const retireWaitMs = 1000;

export class FetchedLeases {
  readonly #host: LeaseHost;
  readonly #clock: Clock;
  /** Least recently requested first. The id of a replaceable version is `ADAPTER.COMMIT.FILES`, and any other `FILES`. */
  readonly #entries: Map<string, Entry>;
  readonly #calls = new KeyedMutex<string>();

  /** `earlier`: the ids that a previous process has acquired for this engine, oldest first. */
  constructor(parts: {
    readonly host: LeaseHost;
    readonly clock: Clock;
    readonly earlier?: readonly string[] | undefined;
  }) {
    this.#host = parts.host;
    this.#clock = parts.clock;
    this.#entries = new Map(parts.earlier?.map((id) => [id, {}]));
  }

  /** Never rejects. After a failure, the next download tries again. */
  async lease(model: FetchedModel, isReplaceable: boolean, access: EngineAccess): Promise<void> {
    const files = shortHash([model.name, model.commit, model.selection]);
    const id = isReplaceable ? versionPrefix(model) + files : files;
    if (this.#entries.size >= fetchedLeasesMax && !this.#entries.has(id)) return;
    const entry = this.#touch(id);
    if (entry.acquired !== undefined) return entry.acquired;
    const retired = within(this.#retire(model), this.#clock, { timeoutMs: retireWaitMs }, "leases").catch(() => {});
    const acquired: Promise<void> = this.#calls
      .run(id, async () => {
        await retired;
        await this.#host.acquire(id, model, access);
        entry.model = model;
      })
      .catch(() => {
        if (entry.acquired === acquired) entry.acquired = undefined;
        // The engine's copy of a replaceable version is still to be removed in its turn.
        if (!isReplaceable) this.#entries.delete(id);
      });
    entry.isEvictable = false;
    entry.acquired = acquired;
    return acquired;
  }

  /** The engine has looked a version up, and will read the files that it has without another request. Never rejects. */
  async noteRequested(version: FetchedModel, access: EngineAccess): Promise<void> {
    const restoring = this.#idsOf(versionPrefix(version)).map(async (id) => {
      const { model, acquired } = this.#touch(id);
      if (model?.name !== version.name || acquired !== undefined) return;
      await this.lease({ ...version, ...(model.selection && { selection: model.selection }) }, true, access);
    });
    await Promise.all(restoring);
  }

  #touch(id: string): Entry {
    const entry = this.#entries.get(id) ?? {};
    this.#entries.delete(id);
    this.#entries.set(id, entry);
    return entry;
  }

  #idsOf(prefix: string): string[] {
    return [...this.#entries.keys()].filter((id) => id.startsWith(prefix));
  }

  /** Gives each version of this adapter the lease of its rank. */
  async #retire(model: FetchedModel): Promise<void> {
    const versions = [...Map.groupBy(this.#idsOf(adapterPrefix(model)).reverse(), (id) => id.split(".")[1]).values()];
    const replaced = versions.slice(leasedVersionsMax);
    const released = replaced.splice(evictableVersionsMax).flat();
    for (const id of released) this.#entries.delete(id);
    await Promise.allSettled([
      ...replaced.flat().map((id) => this.#makeEvictable(id)),
      ...released.map((id) => this.#calls.run(id, () => this.#host.release(id))),
    ]);
  }

  /** After a failure, the next version tries again. */
  async #makeEvictable(id: string): Promise<void> {
    const entry = this.#entries.get(id);
    if (entry === undefined || entry.isEvictable) return;
    entry.isEvictable = true;
    entry.acquired = undefined;
    await this.#calls.run(id, () => this.#host.makeEvictable(id)).catch(() => (entry.isEvictable = false));
  }
}

/** Equal for `acme/sql` and `acme/sql.at.v2`. */
function adapterPrefix({ name }: FetchedModel): string {
  return `${shortHash(splitSpelledRevision({ kind: "model", name })?.repository.name ?? name)}.`;
}

function versionPrefix(model: FetchedModel): string {
  return `${adapterPrefix(model)}${model.commit}.`;
}

function shortHash(value: unknown): string {
  return digestHex("sha256", JSON.stringify(value)).slice(0, 16);
}
