/** The under stores of the mount table, opened when they are first needed, except one S3 bucket. */

import { internet, type PriceLocation } from "../../base/egress/prices.ts";
import { HeadpondError } from "../../base/errors.ts";
import type { MountInfo } from "../../base/file.ts";
import type { MountId } from "../../base/ids.ts";
import { getOrRequest } from "../../base/maps.ts";
import { isWorkerStorage } from "../../base/worker-storage.ts";
import type { Logger } from "../../io/logger.ts";
import { locationOfStore } from "../../under-store/location.ts";
import type { UnderStore } from "../../under-store/under-store.ts";
import type { CachedFile } from "../cache/cached-file.ts";

/** `options` with their secrets. */
export type OpenUnderStore = (mount: MountInfo) => Promise<UnderStore>;

type WorkerMount = MountInfo & { readonly verifiesBeforeRead?: boolean };

export class UnderStores {
  readonly #open: OpenUnderStore;
  readonly #logger: Logger;
  readonly #mounts = new Map<MountId, WorkerMount>();
  readonly #stores = new Map<MountId, Promise<UnderStore>>();
  #known = false;

  constructor(options: { readonly open: OpenUnderStore; readonly logger: Logger }) {
    this.#open = options.open;
    this.#logger = options.logger;
  }

  /** Replaces the mount table. Stores of changed or removed mounts are closed when their running work ends. */
  setMounts(mounts: readonly WorkerMount[]): void {
    this.#known = true;
    const next = new Map(mounts.map((mount) => [mount.id, mount]));
    for (const [id, mount] of this.#mounts) {
      if (JSON.stringify(next.get(id)) === JSON.stringify(mount)) continue;
      this.#mounts.delete(id);
      this.#drop(id);
    }
    for (const [id, mount] of next) this.#mounts.set(id, mount);
    // Importing the AWS SDK takes longer than a small start. Opening a store sends no request.
    const bucket = mounts.find(({ uri }) => uri.startsWith("s3://"));
    if (bucket !== undefined) this.get(bucket.id).catch(() => {});
  }

  /** Throws `no-mount`, or `unavailable` until a master has sent the mounts. */
  get(id: MountId): Promise<UnderStore> {
    return getOrRequest(this.#stores, id, () => Promise.resolve().then(() => this.#open(this.#mount(id))));
  }

  /** As `get`; also throws `read-only`. */
  async writable(id: MountId): Promise<UnderStore> {
    const mount = this.#mount(id);
    if (mount.readOnly) throw new HeadpondError("read-only", `${mount.path} is mounted read-only`);
    const store = await this.get(id);
    if (!store.traits.writable) throw new HeadpondError("read-only", `${store.uri} cannot be written`);
    return store;
  }

  /** Undefined if the mount is unknown or removed. */
  mount(id: MountId): Pick<MountInfo, "path" | "uri"> | undefined {
    return this.#mounts.get(id);
  }

  /** Until a master has sent the mounts, any pinned file may be one without an under store. */
  hasNoUnderStore({ isPinned, descriptor }: Pick<CachedFile, "isPinned" | "descriptor">): boolean {
    const mount = this.mount(descriptor.mountId);
    return mount === undefined ? isPinned : isWorkerStorage(mount);
  }

  /** Whether the mount has `verify=before-read`. Until a master has sent the mounts, any mount may have it. */
  verifiesBeforeRead(id: MountId): boolean {
    return !this.#known || this.#mounts.get(id)?.verifiesBeforeRead === true;
  }

  /** For metrics. */
  path(id: MountId): string {
    return this.#mounts.get(id)?.path ?? String(id);
  }

  /** The store's location for pricing: from the masters, or else derived from its URI. */
  locationOf(id: MountId): PriceLocation {
    const mount = this.#mounts.get(id);
    return mount === undefined ? internet : ((mount.spot as PriceLocation | undefined) ?? locationOfStore(mount));
  }

  async close(): Promise<void> {
    const stores = [...this.#stores.values()];
    this.#stores.clear();
    await Promise.all(stores.map(closeStore));
  }

  #mount(id: MountId): MountInfo {
    const mount = this.#mounts.get(id);
    if (mount !== undefined) return mount;
    if (!this.#known) {
      throw new HeadpondError(
        "unavailable",
        "this worker has not received the mounts from a master yet: try again soon",
      );
    }
    throw new HeadpondError("no-mount", `there is no mount ${id} any more`);
  }

  #drop(id: MountId): void {
    const store = this.#stores.get(id);
    if (store === undefined) return;
    this.#stores.delete(id);
    closeStore(store).catch((error: unknown) => {
      this.#logger.warn("an under store could not be closed", { mount: id, error: String(error) });
    });
  }
}

async function closeStore(opening: Promise<UnderStore>): Promise<void> {
  const store = await opening.catch(() => undefined);
  await store?.close();
}
