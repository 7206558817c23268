/**
 * The placeholder under store of `workers://` mounts (base/worker-storage.ts). It stores nothing: names live in the
 * namespace and bytes on the workers (`worker/writes/worker-storage-writes.ts`). Every change succeeds immediately,
 * listings are partial so that sync never deletes a name, and a read arrives here only if no worker has the data.
 */

import { HeadpondError } from "../base/errors.ts";
import { workersUri } from "../base/worker-storage.ts";
import type { Clock } from "../io/clock.ts";
import { digestHex } from "../io/hash/hash.ts";
import type { ListEntry, ListPage, ObjectInfo, UnderStore, UnderStoreTraits, WriteOptions } from "./under-store.ts";

export class WorkersUnderStore implements UnderStore {
  readonly uri = workersUri;
  readonly traits: UnderStoreTraits = {
    writable: true,
    rename: "atomic",
    listsAllMetadata: true,
  };
  readonly #clock: Pick<Clock, "wallMs">;

  constructor(dependencies: { readonly clock: Pick<Clock, "wallMs"> }) {
    this.#clock = dependencies.clock;
  }

  async list(): Promise<ListPage> {
    return { entries: [], skipped: 0, partial: true };
  }

  async head(key: string): Promise<ListEntry | undefined> {
    return key === "" ? { kind: "directory", key } : undefined;
  }

  async read(key: string): Promise<void> {
    throw new HeadpondError(
      "unavailable",
      `${key} is stored only on workers that are offline: start the workers again (\`headpond doctor\` names them)`,
      { details: { storeSilent: true, hasNoReplica: true } },
    );
  }

  /** Accepts only empty files, which need no replicas. */
  async write(key: string, { body }: WriteOptions): Promise<ObjectInfo> {
    for await (const bytes of body) {
      if (bytes.length > 0) {
        throw new HeadpondError("unsupported", `${key}: files of ${workersUri} are written through a worker`);
      }
    }
    const sha256 = digestHex("sha256", "");
    const modifiedMs = Math.floor(this.#clock.wallMs());
    return { key, sizeBytes: 0, etag: sha256, modifiedMs, digest: { algorithm: "sha256", value: sha256 } };
  }

  async makeDirectory(): Promise<void> {}
  async remove(): Promise<void> {}
  async removeDirectory(): Promise<void> {}
  async rename(): Promise<void> {}
  async close(): Promise<void> {}
}
