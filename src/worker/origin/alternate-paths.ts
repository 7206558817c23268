/**
 * Files with the same bytes are one content in the cache, which is read where one of them lies. When it is not there any more, the rest comes
 * from where another one lies: the masters know.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { FileVersionId } from "../../base/ids.ts";
import type { CachedFile } from "../cache/cached-file.ts";

/** Files that have a content. Rejects when no master answers. */
export type FindPlaces = (id: FileVersionId) => Promise<readonly FileDescriptor[]>;

export class AlternatePaths {
  readonly #find: FindPlaces;
  /** Where the bytes of a file were looked for in vain. */
  readonly #tried = new WeakMap<CachedFile, Set<string>>();

  constructor(find: FindPlaces) {
    this.#find = find;
  }

  /** After a read at `place` has failed. Resolves with whether the file is to be read elsewhere from now on. */
  async move(file: CachedFile, place: FileDescriptor, error: unknown): Promise<boolean> {
    if (!isHeadpondError(error, "version-mismatch", "not-found", "no-mount", "denied", "unauthenticated")) return false;
    const tried = this.#tried.get(file) ?? new Set<string>();
    this.#tried.set(file, tried.add(nameOf(place)));
    const places = await this.#find(file.id).catch(() => []);
    // Another block of the file may have found it first.
    const isMoved = nameOf(file.descriptor) !== nameOf(place);
    const next = isMoved ? file.descriptor : places.find((other) => !tried.has(nameOf(other)));
    if (next === undefined) {
      // Whoever asks again later looks everywhere again.
      this.#tried.delete(file);
      return false;
    }
    file.descriptor = next;
    file.setStale(false);
    return true;
  }
}

function nameOf({ mountId, key, etag }: FileDescriptor): string {
  return JSON.stringify([mountId, key, etag]);
}
