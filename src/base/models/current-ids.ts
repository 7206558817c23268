/** A commit never changes, but the ids of its files do (io/hash/ids-digest.ts). */

import type { Revision } from "./model-status.ts";

type Files = Readonly<Revision["files"]>;

/** The `kept` files of a commit with the ids of a later listing, which may lack some. Undefined if no id has changed. */
export function withCurrentIds(kept: Files, listed: Files): Revision["files"] | undefined {
  if (kept.every(({ file }, at) => file.id === listed[at]?.file.id)) return undefined;
  const byPath = new Map(listed.map(({ path, file }) => [path, file]));
  const files = kept.map(({ path, file }) => {
    const now = byPath.get(path) ?? file;
    return { path, file: now.id !== file.id && now.path === file.path ? now : file };
  });
  return files.some(({ file }, at) => file !== kept[at]?.file) ? files : undefined;
}
