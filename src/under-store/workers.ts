/**
 * The place of an under store in mounts that have none (`workers://`, base/worker-storage.ts). It holds nothing: names are those of the namespace, and
 * bytes are on workers, which keep what is written (`worker/writes/worker-storage-writes.ts`). So every change succeeds at once, listings tell nothing that
 * could take a name away, and whoever comes here for bytes has found no worker that has them.
 */

import { HeadpondError } from "../base/errors.ts";
import { MiB } from "../base/units.ts";
import { workersUri } from "../base/worker-storage.ts";
import type { Clock } from "../io/clock.ts";
import { digestHex } from "../io/hash/hash.ts";
import type { ListEntry, ListPage, ObjectInfo, UnderStore, UnderStoreTraits, WriteOptions } from "./under-store.ts";

export class WorkersUnderStore implements UnderStore {
  readonly uri = workersUri;
  readonly traits: UnderStoreTraits = {
    writable: true,
    exclusiveWrites: true,
    rename: "atomic",
    digestsByHead: false,
    listPageMax: 1000,
    readBytesPreferred: 4 * MiB,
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
      `no live worker gives ${key}, and it is nowhere else: start the workers again that kept it (\`headpond doctor\` names them)`,
      { details: { storeSilent: true } },
    );
  }

  /** Of an empty file there is nothing to keep. */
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
