/** Conditions of removals and renames, which keep a late or repeated request from acting on a newer file. */

import { HeadpondError } from "../base/errors.ts";

export type RemoveOptions = {
  readonly signal?: AbortSignal | undefined;
  /**
   * The version to act on. Throws `version-mismatch` if the file has another. Where the store can check it, the request
   * carries the condition too, so that it leaves a file alone that was written while it was in flight.
   */
  readonly ifEtag?: string | undefined;
};

export type RenameOptions = RemoveOptions & {
  /**
   * For a directory that is moved object by object: awaited after each page is listed and before it is moved. It throws
   * if the caller has lost the right to the rename, and so might have listed files that were written after it.
   */
  readonly fence?: () => Promise<void>;
};

export function requireEtag(name: string, found: string | undefined, { ifEtag }: RemoveOptions): void {
  if (ifEtag === undefined || found === ifEtag) return;
  throw new HeadpondError("version-mismatch", `${name} is ${found ?? "a directory"} in its store, not ${ifEtag}`);
}
