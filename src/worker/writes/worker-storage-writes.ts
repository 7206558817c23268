/**
 * Writes of files that are nowhere but on workers (base/worker-storage.ts). The writer is answered when as many workers as the mount says have the whole file
 * durably, this one included, and the masters have heard of it: whoever then completes the file can lose all of them but one. Until a master says that the
 * version is dead, none of them lets go of it, even if its writer never comes back.
 */

import { HeadpondError, toHeadpondError } from "../../base/errors.ts";
import { type FileVersionId, type MountId, parseFileVersionId } from "../../base/ids.ts";
import type { Path } from "../../base/path.ts";
import type { Clock } from "../../io/clock.ts";
import { Digest, digestHex } from "../../io/hash/hash.ts";
import type { ObjectInfo } from "../../under-store/under-store.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { WrittenFile } from "../cache/written-file.ts";
import type { Keepers } from "../masters/master-link.ts";
import { keptDescriptor } from "./copy-wire.ts";
import { KeptOffer, type KeptOfferDependencies } from "./replica-offer.ts";

export type KeptWritesDependencies = KeptOfferDependencies & {
  readonly cache: Pick<BlockCache, "staging">;
  /** Who may keep a file beside this worker, as the leading master says. Throws `unavailable` when there are too few. */
  readonly ask: (id: FileVersionId, sizeBytes: number) => Promise<Keepers>;
  /** Resolves when the masters have heard that it is here, or cannot be waited for. */
  readonly tell: (id: FileVersionId) => Promise<void>;
  readonly clock: Clock;
};

export type KeptWrite = {
  readonly id: FileVersionId;
  readonly mountId: MountId;
  readonly key: string;
  readonly path: Path;
  readonly body: AsyncIterable<Uint8Array>;
  /** Undefined: nobody knows it before the body has ended. */
  readonly sizeBytes: number | undefined;
  /** That the writer expects. */
  readonly sha256: string | undefined;
  readonly signal: AbortSignal;
};

export type KeptObject = ObjectInfo & { readonly digest: { readonly algorithm: "sha256"; readonly value: string } };

export class WorkerStorageWrites {
  readonly #deps: KeptWritesDependencies;

  constructor(dependencies: KeptWritesDependencies) {
    this.#deps = dependencies;
  }

  /** Whatever it throws: nobody will ever read anything of it, because only its writer could have completed the file. */
  async write(write: KeptWrite): Promise<KeptObject> {
    try {
      return await this.#take(write);
    } catch (thrown) {
      const { code, message, retryable, details } = toHeadpondError(thrown);
      throw new HeadpondError(code, message, { cause: thrown, retryable, details: { ...details, isUnwritten: true } });
    }
  }

  async #take(write: KeptWrite): Promise<KeptObject> {
    const { cache, ask } = this.#deps;
    const { id, path, sizeBytes } = write;
    // Before anything is taken: who cannot be served hears of it at once.
    const keepers = sizeBytes === 0 ? undefined : await ask(id, sizeBytes ?? 0);
    if (sizeBytes !== undefined) return this.#write({ ...write, sizeBytes }, keepers);
    const spool = await cache.staging.spool(id, path, write.body);
    try {
      const whole = { ...write, sizeBytes: spool.sizeBytes, body: spool.read() };
      return await this.#write(whole, spool.sizeBytes === 0 ? undefined : await ask(id, spool.sizeBytes));
    } finally {
      await spool.drop();
    }
  }

  async #write(write: KeptWrite & { readonly sizeBytes: number }, keepers: Keepers | undefined): Promise<KeptObject> {
    const { cache, clock } = this.#deps;
    const { id, path, sizeBytes, signal } = write;
    if (keepers === undefined) {
      // Of an empty file there is nothing to keep; its body ends all the same.
      for await (const _ of write.body);
      return this.#object(write, digestHex("sha256", ""), Math.floor(clock.wallMs()));
    }
    const file = await cache.staging.receiveToKeep(id, path, sizeBytes, "here", signal);
    const offer = new KeptOffer(this.#deps, file, path, keepers);
    try {
      const sha256 = await takeBody(write, file, offer);
      return await this.#settle(write, file, offer, sha256);
    } catch (error) {
      offer.cancel();
      await cache.staging.discard(file);
      throw error;
    }
  }

  /** All of it is here. */
  async #settle(write: KeptWrite, file: WrittenFile, offer: KeptOffer, sha256: string): Promise<KeptObject> {
    const { cache, clock, tell } = this.#deps;
    const { id, path, mountId, key } = write;
    const modifiedMs = Math.floor(clock.wallMs());
    // The name of the content is its digest.
    const content = { mountId, key, etag: sha256, sha256 };
    file.confirm(content);
    if (!(await file.end()) || !file.isWhole) throw notStored(path, file);
    const checksums = Buffer.from(file.checksums).toString("base64");
    await offer.confirm({ ...content, modifiedMs, checksums });
    await cache.staging.keep(keptDescriptor(file, path, { ...content, modifiedMs })).catch((error: unknown) => {
      // As in replica-offer.ts: others have it.
      throw new HeadpondError("under-store", toHeadpondError(error).message, { cause: error });
    });
    await tell(id);
    return this.#object(write, sha256, modifiedMs, file.sizeBytes);
  }

  #object({ key }: KeptWrite, sha256: string, modifiedMs: number, sizeBytes = 0): KeptObject {
    return { key, sizeBytes, etag: sha256, modifiedMs, digest: { algorithm: "sha256", value: sha256 } };
  }
}

/** Returns the SHA-256 of the body. Throws as soon as it cannot be kept. */
async function takeBody(write: KeptWrite, file: WrittenFile, offer: KeptOffer): Promise<string> {
  const { path, sha256: expected } = write;
  const digest = new Digest("sha256");
  let count = 0;
  for await (const bytes of write.body) {
    digest.update(bytes);
    count += bytes.length;
    await file.add(bytes);
    if (file.isOver) throw notStored(path, file);
    if (offer.failure !== undefined) throw offer.failure;
  }
  if (count !== file.sizeBytes) {
    throw new HeadpondError("invalid", `${path}: the body has ${count} bytes, not ${file.sizeBytes}`);
  }
  const sha256 = digest.hex();
  if (expected === undefined || expected === sha256) return sha256;
  throw new HeadpondError("invalid", `${path}: the body has the SHA-256 ${sha256}, not ${expected}`);
}

function notStored(path: string, { id, directory }: WrittenFile): HeadpondError {
  const { inodeId } = parseFileVersionId(id);
  const why = directory.problem ?? "the worker is stopping, or the file was written anew";
  const code = directory.state === "full" ? "no-space" : "unavailable";
  return new HeadpondError(code, `${path} (inode ${inodeId}) could not be stored: ${why}`);
}
