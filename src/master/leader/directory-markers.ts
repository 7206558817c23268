/**
 * Keeps directories with settings in an object store. There a prefix disappears with its last object, and the next sync
 * would remove the directory together with its settings. So the directory is created in the store before anything
 * below it is removed.
 */

import { BoundedMap } from "../../base/bounded-map.ts";
import type { InodeId } from "../../base/ids.ts";
import type { Clock } from "../../io/clock.ts";
import type { Logger } from "../../io/logger.ts";
import type { Namespace } from "../../namespace/namespace.ts";
import { type Intent, keyOf } from "../../namespace/registry.ts";
import type { UnderStore } from "../../under-store/under-store.ts";

/** A batch of removals creates the marker once. */
const rememberedMs = 60_000;
const rememberedMax = 1000;

type Dependencies = {
  readonly namespace: Pick<Namespace, "configuredAbove" | "mountWithSecrets">;
  readonly clock: Clock;
  readonly logger: Logger;
};

export class DirectoryMarkers {
  readonly #deps: Dependencies;
  readonly #created: BoundedMap<InodeId, Promise<void>>;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
    const expiry = { afterMs: rememberedMs, nowMs: () => dependencies.clock.monotonicMs() };
    this.#created = new BoundedMap({ entriesMax: rememberedMax, expiry });
  }

  /** Never rejects: a store that allows deletes but no writes must not fail the removal. */
  async beforeRemoval(store: UnderStore, { path, mountId }: Intent, signal: AbortSignal): Promise<void> {
    const { namespace, logger } = this.#deps;
    const mount = namespace.mountWithSecrets(mountId);
    const directory = mount === undefined ? undefined : namespace.configuredAbove(path, mount.path);
    if (mount === undefined || directory === undefined) return;
    await this.#created.getOrInsertComputed(directory.inodeId, () =>
      store.makeDirectory(keyOf(mount, directory.path), { signal }).catch((error: unknown) => {
        logger.warn("failed to create a directory marker in the under store", { path: directory.path, error });
      }),
    );
  }
}
