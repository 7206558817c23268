/**
 * Fails over between files with identical content, which share one cache entry. If the file being read disappears from
 * its under store, the rest is read from another path of the same team. So is a `workers://` file without a
 * replica, from its archive.
 */

import { isHeadpondError } from "../../base/errors.ts";
import type { FileDescriptor } from "../../base/file.ts";
import type { CachedFile } from "../cache/cached-file.ts";

/** The files that may stand in for this one. Rejects if no master answers. */
export type FindPlaces = (file: FileDescriptor) => Promise<readonly FileDescriptor[]>;

export class AlternatePaths {
  readonly #find: FindPlaces;
  /** Paths that have already failed. */
  readonly #tried = new WeakMap<CachedFile, Set<string>>();

  constructor(find: FindPlaces) {
    this.#find = find;
  }

  /** Call after a read at `place` failed. Resolves with whether the file has switched to another path. */
  async move(file: CachedFile, place: FileDescriptor, error: unknown): Promise<boolean> {
    if (file.descriptor.path !== place.path) return true;
    const hasNoReplica = isHeadpondError(error) && error.details?.["hasNoReplica"] === true;
    if (
      !hasNoReplica &&
      !isHeadpondError(error, "version-mismatch", "not-found", "no-mount", "denied", "unauthenticated")
    )
      return false;
    const tried = this.#tried.get(file) ?? new Set<string>();
    this.#tried.set(file, tried.add(nameOf(place)));
    const places = await this.#find(place).catch(() => []);
    // Another block of the file may have found it first.
    const isMoved = nameOf(file.descriptor) !== nameOf(place);
    const next = isMoved ? file.descriptor : places.find((other) => !tried.has(nameOf(other)));
    if (next === undefined) {
      // A later read tries all paths again.
      this.#tried.delete(file);
      return false;
    }
    file.readFrom(next);
    return true;
  }
}

function nameOf({ mountId, key, etag }: FileDescriptor): string {
  return JSON.stringify([mountId, key, etag]);
}
