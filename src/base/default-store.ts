/**
 * The local stores that `headpond up` mounts for models and compile caches. Any other mount at the same path replaces
 * one. They are ordinary mounts, recognized by their directory.
 */

/** The directory of the default store for the mount point `path`. */
export function defaultStoreDirectory(dataDirectory: string, path: string): string {
  return `${dataDirectory}/.default-stores${path}`;
}

export function isDefaultStore({ path, uri }: { readonly path: string; readonly uri: string }): boolean {
  return uri.startsWith("file://") && uri.endsWith(defaultStoreDirectory("", path));
}
