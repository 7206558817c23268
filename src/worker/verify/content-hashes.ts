/** Computes the SHA-256 of complete files on request, once each. A file that has matched a manifest was never hashed. */

import { HeadpondError } from "../../base/errors.ts";
import { parseFileVersionId } from "../../base/ids.ts";
import type { HttpResponse } from "../../io/http/response.ts";
import type { BlockCache } from "../cache/block-cache.ts";
import type { CachedFile } from "../cache/cached-file.ts";
import { LocalDigest, type LocalDigestDependencies } from "./local-digest.ts";

type Dependencies = Pick<LocalDigestDependencies, "threads" | "fetcher" | "onReadBack"> & {
  readonly cache: Pick<BlockCache, "get">;
};

export class ContentHashes {
  readonly #deps: Dependencies;
  readonly #hashes = new WeakMap<CachedFile, Promise<string | undefined>>();
  #isClosed = false;

  constructor(dependencies: Dependencies) {
    this.#deps = dependencies;
  }

  /** Undefined if the file is incomplete or cannot be read. Never rejects. */
  async of(file: CachedFile): Promise<string | undefined> {
    const hash = await this.#hashes.getOrInsertComputed(file, () => this.#compute(file).catch(() => undefined));
    if (hash === undefined) this.#hashes.delete(file);
    return hash;
  }

  /** `GET /v1/sha256/<fileVersionId>`. */
  async serve(response: HttpResponse, idText: string): Promise<void> {
    const file = this.#deps.cache.get(parseFileVersionId(idText).id);
    const sha256 = file && (await this.of(file));
    if (sha256 === undefined) throw new HeadpondError("not-found", `${idText} is not cached here completely`);
    response.json(200, { sha256 });
  }

  close(): void {
    this.#isClosed = true;
  }

  async #compute(file: CachedFile): Promise<string | undefined> {
    const parts = { ...this.#deps, crcOf: () => undefined, readsThroughCache: () => false };
    const digest = new LocalDigest(file, parts, { algorithm: "sha256", value: "" });
    file.protect();
    try {
      while (digest.nextBlock < file.blockCount)
        if (this.#isClosed || !file.isFull || !(await digest.advance(file.blockCount))) return undefined;
      return await digest.finish();
    } finally {
      file.unprotect();
      await digest.close();
    }
  }
}
